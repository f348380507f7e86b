"""The port for pages: who is let in, what ends a connection, event streams, and a node that stops."""

from __future__ import annotations

import asyncio
import json
import socket
import time
from typing import Any

import msgspec
import pytest
from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed, InvalidStatus

from riverbus import limits
from riverbus.core.pusher.signatures import sign
from riverbus.messages.pusher import App
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.descriptors import descriptor_budget
from riverbus.runtime.pusher.drain import Period
from tests.kit.deadlines import within
from tests.kit.waiting import until
from tests.runtime.pusher.edges import Front, serving

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]

CROWD = 1500
OWN = App(id="2", key="own", secret="a secret of this app", prefix=b"2:", origins=("https://*.example.com",))


async def end_of(front: Front, path: str, **more: Any) -> tuple[int, int]:
    """The codes of the error and of the end."""
    async with front.page(path=path, **more) as page:
        error = json.loads(await page.recv())
        with pytest.raises(ConnectionClosed) as closed:
            await page.recv()
        assert closed.value.rcvd is not None
        return error["data"]["code"], closed.value.rcvd.code


async def ask(front: Front, head: str) -> bytes:
    """The answer to a request in these words."""
    reader, writer = await asyncio.open_connection(*front.address)
    writer.write(head.replace("\n", "\r\n").encode())
    answer = await reader.read(10_000)
    writer.close()
    return answer


async def test_pages_learn_by_a_code_why_they_cannot_connect() -> None:
    async with within(30), serving(BUILT_IN, OWN, web_clients_max=1) as front:
        assert await end_of(front, "/app/nobody") == (4001, 4001)
        assert await end_of(front, "/") == (4001, 4001)
        assert await end_of(front, "/app/own", origin="https://evil.example.org") == (4009, 4009)
        assert await end_of(front, "/app/app-key", origin="https://evil.example.org") == (4009, 4009)
        async with front.page(path="/behind/a/proxy/app/own?protocol=7", origin="https://www.example.com") as page:
            assert json.loads(await page.recv())["event"] == "pusher:connection_established"
            assert await end_of(front, "/app/app-key") == (4100, 4100)


async def test_an_app_s_pages_and_how_fast_an_address_opens_them_are_limited_and_counted() -> None:
    full = App(id="3", key="full", secret="a secret of this app", prefix=b"3:", web_clients_max=1)
    fast = App(id="4", key="fast", secret="a secret of this app", prefix=b"4:", web_clients_per_second=1)

    def coming(client: str) -> dict[str, Any]:
        return {"path": "/app/fast", "additional_headers": {"x-forwarded-for": f"forged, {client}"}}

    async with within(30), serving(full, fast, proxies=("127.0.0.0/8",)) as front:
        async with front.page(path="/app/full"):
            assert await end_of(front, "/app/full") == (4100, 4100)
        await until(lambda: not front.server.pusher.sessions, "the first page is gone")
        async with front.page(path="/app/full") as page:
            assert json.loads(await page.recv())["event"] == "pusher:connection_established"
        codes = []
        for _ in range(20):
            async with front.page(**coming("10.0.0.1")) as page:
                codes.append(json.loads(await page.recv())["event"])
        assert 0 < codes.count("pusher:connection_established") < 20
        async with front.page(**coming("10.0.0.2")) as page:
            assert json.loads(await page.recv())["event"] == "pusher:connection_established"
        assert await end_of(front, "/app/nobody") == (4001, 4001)
        dropped = front.server.pusher.registry.counters.dropped
        assert dropped["pages_full"] == 1
        assert dropped["pages_fast"] == codes.count("pusher:error")
        assert dropped["page_refused"] == 1


async def test_pages_that_all_come_at_once_are_let_in(monkeypatch) -> None:
    """As after the death of a node. Behind a proxy they have one address. All connect before one has said a word."""
    request = (
        b"GET /app/app-key HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: upgrade\r\nupgrade: websocket\r\n"
        b"sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )
    monkeypatch.setattr(limits, "WEB_NEWCOMER_WAIT_S", float("inf"))  # so that the machine's speed does not matter
    descriptor_budget(2 * CROWD)
    loop = asyncio.get_running_loop()
    async with within(30), serving(web_clients_max=CROWD) as front:
        pages = [socket.create_connection(front.address) for _ in range(CROWD)]
        for _ in pages:
            await asyncio.sleep(0)  # the node may accept one in each round of the event loop
        for page in pages:
            page.sendall(request)
            page.setblocking(False)
        for page in pages:
            answer = b""
            while b"connection_established" not in answer:
                answer += (part := await loop.sock_recv(page, 4096))
                assert part, answer
            page.close()


async def test_requests_that_are_none_get_an_answer_and_the_node_goes_on() -> None:
    upgrade = "GET /app/app-key HTTP/1.1\nhost: 127.0.0.1\nconnection: upgrade\nupgrade: websocket\n"
    async with within(30), serving() as front:
        assert (await ask(front, upgrade + "\n")).startswith(b"HTTP/1.1 426 ")
        key = "sec-websocket-version: 13\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\n"
        assert b'"code":4001' in await ask(front, upgrade.replace("/app/app-key", "//[") + key + "\n")
        assert (await ask(front, "nonsense\n\n")).startswith(b"HTTP/1.1 400 ")
        long = "x" * limits.HTTP_HEAD_BYTES_MAX
        assert (await ask(front, f"GET /{long} HTTP/1.1\n\n")).startswith(b"HTTP/1.1 414 ")
        assert (await ask(front, f"GET / HTTP/1.1\na: {long}\n\n")).startswith(b"HTTP/1.1 431 ")
        assert (await ask(front, f"GET / HTTP/1.1\na: {long}")).startswith(b"HTTP/1.1 431 ")
        twice = "GET /sse/app-key/a HTTP/1.1\nhost: 127.0.0.1\n\n" * 2
        assert b"retry: " in await ask(front, twice)
        assert (await ask(front, "GET /sse/app-key/a HTTP/1.1\nhost: [\n\n"))[:9] == b"HTTP/1.1 "
        async with front.page("news") as page:
            front.publish(b"news", b"still here")
            assert json.loads(await page.recv())["data"] == "still here"
        with pytest.raises(InvalidStatus):
            async with front.page(additional_headers={"sec-websocket-version": "8"}):
                pass


async def test_a_header_may_have_several_lines() -> None:
    """Each proxy may add one: https://www.rfc-editor.org/rfc/rfc9110#section-5.3"""
    async with within(30), serving(proxies=("127.0.0.0/8",)) as front:
        reader, writer = await asyncio.open_connection(*front.address)
        writer.write(
            b"GET /app/app-key HTTP/1.1\r\nhost: localhost\r\nupgrade: websocket\r\nconnection: upgrade\r\n"
            b"connection: keep-alive\r\nsec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            b"x-forwarded-for: 10.0.0.1\r\nX-Forwarded-For: 127.0.0.2\r\n\r\n"
        )
        assert (await reader.readline()).startswith(b"HTTP/1.1 101 ")
        [session] = front.server.pusher.sessions.values()
        assert session.address == "10.0.0.1:0"
        writer.close()


async def test_a_page_with_a_name_in_its_path_goes_on_where_it_was() -> None:
    async with within(30), serving() as front:
        path = "/behind/a/proxy/page/k3x9/app/app-key"
        async with front.page("news", path=path) as page:
            front.publish(b"news", b"one")
            assert json.loads(await page.recv())["data"] == "one"
        front.publish(b"news", b"missed")
        async with front.page("news", path=path) as page:
            heard = [json.loads(await page.recv())["data"]]
            while heard[-1] != "missed":
                heard.append(json.loads(await page.recv())["data"])
        assert heard in (["missed"], ["one", "missed"])
        async with front.page("news", path="/page/no.name/app/app-key") as page:
            front.publish(b"news", b"live")
            assert json.loads(await page.recv())["data"] == "live"


async def test_messages_may_come_in_parts_and_one_that_is_too_long_ends_the_connection() -> None:
    async with within(30):
        async with serving() as front, front.page() as page:
            await page.recv()
            await page.send(["", '{"event":"pus', 'her:ping"}', ""])
            assert json.loads(await page.recv())["event"] == "pusher:pong"
            await page.send(b'{"event":"pusher:ping"}')
            assert json.loads(await page.recv())["event"] == "pusher:pong"
            await page.send("x" * (limits.WEB_MESSAGE_BYTES_MAX + 1))
            with pytest.raises(ConnectionClosed) as closed:
                await page.recv()
            assert closed.value.rcvd is not None
            assert closed.value.rcvd.code == 1009
        assert not front.server.pusher.sessions


async def test_a_page_that_a_backend_knows_may_send_as_large_events_as_its_app_allows() -> None:
    app = msgspec.structs.replace(OWN, origins=(), data_max=100 * limits.KIB)

    async def let_in(page: ClientConnection) -> None:
        socket_id = json.loads(json.loads(await page.recv())["data"])["socket_id"]
        auth = f"{app.key}:{sign(app.secret, f'{socket_id}:private-room')}"
        await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": "private-room", "auth": auth}}))
        assert "succeeded" in str(await page.recv())

    def event(size: int) -> str:
        return json.dumps({"event": "client-x", "channel": "private-room", "data": "x" * (size - 2)})

    async with (
        within(30),
        serving(app) as front,
        front.page(path="/app/own") as ann,
        front.page(path="/app/own") as bob,
    ):
        await let_in(ann)
        await let_in(bob)
        await ann.send(event(app.data_max))
        assert len(json.loads(await bob.recv())["data"]) == app.data_max - 2
        await ann.send(event(app.data_max + 1))
        assert json.loads(await ann.recv())["data"]["code"] == 4301
        await ann.send(event(app.data_max + limits.WEB_MESSAGE_BYTES_MAX))
        with pytest.raises(ConnectionClosed, match="1009"):
            await ann.recv()


async def test_an_event_stream_goes_on_where_it_was() -> None:
    async def _some(lines: Any, count: int) -> Any:
        for _ in range(count):
            yield await anext(lines)

    async with within(30), serving() as front:
        async with front.stream("/sse/app-key/news") as lines:
            assert (await anext(lines)).startswith("retry: ")
            begin = await anext(lines)
            front.publish(b"news", b"one", b'{"event":"price","data":{"eur":2}}')
            assert begin.startswith("id: ")
            assert begin.endswith("-999999999")  # the start of the history
            first, data, second = [await anext(lines) for _ in range(3)]
            assert (first[:4], data, second[:4]) == ("id: ", "data: one", "id: ")
            assert [await anext(lines) for _ in range(2)] == ["event: price", 'data: {"eur":2}']
        front.publish(b"news", b"missed")
        last = second.removeprefix("id: ")
        async with front.stream("/sse/app-key/news?since=now", **{"Last-Event-ID": last}) as lines:
            assert [await anext(lines) for _ in range(4)][1::2] == [second, "data: missed"]
        async with front.stream("/sse/app-key/news?since=-2") as lines:
            assert [line async for line in _some(lines, 7)][-1] == "data: missed"


async def test_event_streams_of_private_channels_need_a_fresh_signature() -> None:
    def signed(expires: int) -> str:
        return f"{BUILT_IN.key}:{sign(BUILT_IN.secret, f'sse:{expires}:private-room')}"

    async with within(30), serving(BUILT_IN, OWN) as front:
        now = int(time.time())
        path = "/sse/app-key/private-room?expires={}&auth={}"
        async with front.stream(path.format(now + 60, signed(now + 60))) as lines:
            assert (await anext(lines)).startswith("retry: ")
        for refused, status in (
            ("/sse/app-key/private-room", 401),
            (path.format(now + 90, signed(now + 60)), 401),
            (path.format(now - 1, signed(now - 1)), 401),
            ("/sse/app-key/a%20b", 400),
            ("/sse/app-key/news?since=yesterday", 400),
            ("/sse/nobody/news", 403),
            ("/sse/own/news", 403),
        ):
            answer = await front.client.get(refused)
            assert answer.status_code == status, refused
            assert answer.text
        assert (await front.client.post("/sse/app-key/news")).status_code == 405


async def test_a_browser_with_an_event_stream_comes_back_to_a_node_that_is_full() -> None:
    """It never comes back behind another status than 200."""
    async with within(30), serving(web_clients_max=0) as front, front.stream("/sse/app-key/news") as lines:
        assert [line[:7] async for line in lines] == ["retry: "]


@pytest.mark.virtual_time
async def test_a_node_that_stops_sends_its_pages_away_one_after_the_other_and_takes_no_new_ones() -> None:
    async with asyncio.timeout(30), serving() as front:
        ends: list[float] = []
        loop = asyncio.get_running_loop()

        async def stay() -> None:
            async with front.page("news") as page:
                opened.release()
                with pytest.raises(ConnectionClosed) as closed:
                    [message async for message in page]
                assert closed.value.rcvd is not None
                assert closed.value.rcvd.code == 4200
                ends.append(loop.time())

        opened = asyncio.Semaphore(0)
        pages = [asyncio.create_task(stay()) for _ in range(20)]
        for _ in pages:
            await opened.acquire()
        began = loop.time()
        leaving = asyncio.create_task(front.server.send_away(Period(0.5, 0.5)))
        await asyncio.sleep(0)
        with pytest.raises(OSError):
            await asyncio.open_connection(*front.address)
        await leaving
        await asyncio.gather(*pages)
        assert len({round((end - began) / 0.1) for end in ends}) >= 3
        assert ends[-1] - began < 5


async def test_a_node_that_stops_answers_over_kept_connections_and_ends_them() -> None:
    """Pages are refused in a way that lets them come back: an `EventSource` gives up for good after a status of 503."""
    websocket = "upgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-version: 13\r\n"
    websocket += "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    async with within(30), serving() as front:
        request = f"GET {{}} HTTP/1.1\r\nhost: {front.address}\r\n{{}}\r\n"  # without the port, it would be a proxy
        kept = [await asyncio.open_connection(*front.address) for _ in range(4)]
        for reader, writer in kept:
            writer.write(request.format("/", "").encode())
            head = await reader.readuntil(b"\r\n\r\n")
            assert b"connection: close" not in head
            await reader.readexactly(int(head.partition(b"content-length: ")[2].split()[0]))
        await front.server.send_away(Period(0, 0))
        asked = (("/", ""), ("/app/app-key", websocket), ("/sse/app-key/news", ""))
        for (_, writer), (path, headers) in zip(kept, asked, strict=False):
            writer.write(request.format(path, headers).encode())
        other, page, stream, idle = [await reader.read() for reader, _ in kept]
        assert b"connection: close" in other
        assert b'"code":4200' in page
        assert stream.startswith(b"HTTP/1.1 200 ")
        assert b"retry: " in stream
        assert idle == b""
        for _, writer in kept:
            writer.close()
