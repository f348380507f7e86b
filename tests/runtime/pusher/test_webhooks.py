"""Requests to webhooks over real sockets: what counts as taken."""

from __future__ import annotations

import asyncio
import socket
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from pydantic import ValidationError
from structlog.testing import capture_logs

from riverbus import limits
from riverbus.messages.pusher import Webhook
from riverbus.runtime.config.apps import AppSection
from riverbus.runtime.pusher import webhooks
from riverbus.runtime.pusher.http_client import client_factory
from riverbus.runtime.pusher.webhooks import HttpPoster
from riverbus.runtime.turn import Turn
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.runtime.certificates import Authority


@asynccontextmanager
async def answering(
    answer: bytes,
    requests: list[bytes],
    writers: list[asyncio.StreamWriter] | None = None,
    tls: ssl.SSLContext | None = None,
) -> AsyncIterator[str]:
    """A server that answers each request so, and keeps connections. It hangs if there is nothing to say."""

    writers = [] if writers is None else writers

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                requests.append(head + await reader.readexactly(4))
                writer.write(answer)

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls)
    async with server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/hook"
        for writer in writers:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()


@pytest.fixture(scope="module")
def make_client():
    return client_factory()


@pytest.mark.parametrize(
    ("answer", "is_taken"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", True),
        (b"HTTP/1.1 204 No Content\r\n\r\n", True),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 10000000\r\n\r\n" + bytes(200_000), True),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok", True),
        (b"HTTP/1.1 302 Found\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n", False),
        (b"HTTP/1.1 302 Found\r\nlocation: http://xn--n3h.example/\r\ncontent-length: 0\r\n\r\n", False),
        (b"HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n", False),
        (b"no HTTP at all\r\n\r\n", False),
        (b"", False),
    ],
    ids=("ok", "empty", "long", "unfinished", "redirect", "redirect to no name", "error", "garbage", "silence"),
)
@pytest.mark.virtual_time
async def test_only_an_answer_of_success_counts(
    make_client, answer: bytes, is_taken: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webhooks, "HOOK_ANSWER_S", 2.0 if answer else 0.1)
    monkeypatch.setattr(asyncio, "to_thread", AsyncMock(return_value=make_client))  # virtual time waits for no thread

    requests: list[bytes] = []
    poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
    async with answering(answer, requests) as url:
        done = asyncio.get_running_loop().create_future()
        poster.post(url, {"X-Pusher-Key": "key"}, b"body", done.set_result)
        outcome = await done
        assert (outcome.is_taken, bool(outcome.error)) == (is_taken, not answer.startswith(b"HTTP"))
        assert outcome.body == (answer.partition(b"\r\n\r\n")[2][: 2 * limits.DEBUG_HOOK_BODY_BYTES])
        await poster.close()
    [request] = requests
    assert request.startswith(b"POST /hook HTTP/1.1\r\n")
    assert b"x-pusher-key: key\r\n" in request.lower()
    assert request.endswith(b"\r\n\r\nbody")


async def test_connections_are_kept_and_cookies_are_not() -> None:
    requests: list[bytes] = []
    peers: list[asyncio.StreamWriter] = []
    poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
    async with answering(b"HTTP/1.1 204 No Content\r\nset-cookie: a=b; path=/\r\n\r\n", requests, peers) as url:
        for path in ("", "", "", "/of-another-app"):
            done = asyncio.get_running_loop().create_future()
            named = url.replace("127.0.0.1", "localhost")  # some clients never keep the cookies of an address
            poster.post(named + path, {}, b"body", done.set_result)
            assert (await done).is_taken
        await poster.close()
    assert len(requests) == 4
    assert len(peers) == 1
    assert b"cookie" not in b"".join(requests).lower()


async def test_a_request_has_the_urls_password_and_takes_the_proxy_of_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    requests: list[bytes] = []
    async with answering(b"HTTP/1.1 204 No Content\r\n\r\n", requests) as url:
        monkeypatch.setenv("http_proxy", url.removeprefix("http://").removesuffix("/hook"))
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
        for place in ("http://ann:p%40ss@shop.invalid/hook", url):
            done = asyncio.get_running_loop().create_future()
            poster.post(place, {}, b"body", done.set_result)
            assert (await done).is_taken
        await poster.close()
    by_proxy, direct = requests
    assert by_proxy.startswith(b"POST http://shop.invalid/hook HTTP/1.1\r\n")
    assert b"\r\nauthorization: basic " + b64encode(b"ann:p@ss").lower() + b"\r\n" in by_proxy.lower()
    assert direct.startswith(b"POST /hook HTTP/1.1\r\n")


async def test_the_log_says_once_why_a_webhook_takes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def reasons(url: str) -> list[str]:
        poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
        with capture_logs() as lines:
            for _ in range(3):
                done = asyncio.get_running_loop().create_future()
                poster.post(url, {}, b"body", done.set_result)
                assert not (await done).is_taken
        await poster.close()
        assert {line["url"] for line in lines} == {url.partition("?")[0]}
        return [line["reason"] for line in lines]

    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(*Authority(tmp_path).issue("server"))
    async with answering(b"HTTP/1.1 410 Gone\r\ncontent-length: 0\r\n\r\n", []) as url:
        assert await reasons(f"{url}?key=secret") == ["it answered with status 410"]
    async with answering(b"", [], tls=tls) as url:
        [reason] = await reasons(url.replace("http:", "https:"))
        assert "certificate verify failed" in reason
    monkeypatch.setattr(webhooks, "HOOK_ANSWER_S", 0.1)
    async with answering(b"", []) as url:
        assert await reasons(url) == ["it did not answer within 0.1 s"]


async def test_a_webhook_that_nobody_serves_is_refused_and_a_stop_waits_for_none(monkeypatch) -> None:
    unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=unknown))
    monkeypatch.setenv("no_proxy", "*")
    poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
    for url in (
        f"http://127.0.0.1:{free_ports(1)[0]}/",
        "http://[",
        "https://nowhere.invalid/",
        "http://xn--n3h.example/",
        f"http://{'a' * 70}/",
    ):
        done = asyncio.get_running_loop().create_future()
        poster.post(url, {}, b"", done.set_result)
        assert (await done).error
    requests, answers = [], []
    async with answering(b"", requests) as url:
        poster.post(url, {}, b"body", answers.append)
        await until(lambda: requests, "the request has arrived")
        await poster.close()
    assert not answers


async def test_a_request_does_not_queue_behind_those_that_waited_for_the_client() -> None:
    client = webhooks.LazyClient()
    early = [asyncio.create_task(client.load()) for _ in range(64)]
    loaded = await early[0]
    passes = []
    asyncio.get_running_loop().call_soon(passes.append, "a pass of the loop")
    assert await client.load() is loaded
    waited_for = passes.copy()
    assert set(await asyncio.gather(*early)) == {loaded}
    await client.close()
    assert not waited_for


def test_the_configuration_says_where_hooks_go() -> None:
    url = "https://example.com/hook?a=1"
    given = {"url": url, "events": ["member_*"], "retry": "1m", "concurrency": 64}
    section = AppSection.model_validate({"id": "1", "key": "k", "secret": "s", "grace": "5s", "webhooks": [given]})
    app = section.app()
    assert app.webhooks == (Webhook(url=url, events=("member_*",), retry_s=60.0, concurrency=64),)
    assert app.grace_s == 5.0


@pytest.mark.parametrize(
    "unsound",
    [
        *[
            {"webhooks": [{"url": text}]}
            for text in ("ftp://example.com", "https://", "https://example.com:99999/", "example.com", "http://☃.net/")
        ],
        {"webhooks": [{"url": "https://example.com", "events": ["member_*", "member_add"]}]},
        *[{"webhooks": [{"url": "https://example.com", "concurrency": count}]} for count in (0, 257)],
        *[{"origins": [text]} for text in ("example.com", "https://a.example/page", "")],
    ],
    ids=str,
)
def test_what_could_never_work_is_refused(unsound: dict[str, object]) -> None:
    with pytest.raises(ValidationError):
        AppSection.model_validate({"id": "1", "key": "k", "secret": "s"} | unsound)


def test_origins_are_patterns() -> None:
    sound = ("*", "https://*.example.com", "http://localhost:*", "*.example.com", "null", "app://.")
    assert AppSection.model_validate({"id": "1", "key": "k", "secret": "s", "origins": sound}).app().origins == sound
