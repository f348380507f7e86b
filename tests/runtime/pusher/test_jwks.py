"""An identity provider's keys over real sockets: fetching them, and the settings that name them."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace
from pydantic import ValidationError

from riverbus import limits
from riverbus.messages.pusher import App
from riverbus.runtime.config.providers import TokensSection
from tests.core.access.signers import PROVIDER, Signer, jwks
from tests.docs.guides import block
from tests.kit.waiting import until
from tests.runtime.admin.test_apps import running
from tests.runtime.pusher.edges import serving

SIGNER = Signer("first")
TOKENS = {"jwks": "/keys.json", "issuer": PROVIDER.issuer, "audience": "bus", "rights": {"write": ["runs/{sub}/*"]}}
OK = b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n"
FAILURES = {
    "redirects are not followed": b"HTTP/1.1 302 Found\r\nlocation: /other\r\n\r\n",
    "status 500": b"HTTP/1.1 500 Error\r\n\r\n",
    "not a JWKS": OK + b"<html>",
    "more than 65536 bytes": OK + jwks(SIGNER) + b" " * limits.JWKS_BYTES_MAX,
    "did not answer": b"",
}


@pytest.fixture(autouse=True)
def _short_gap(monkeypatch) -> None:
    monkeypatch.setattr(limits, "JWKS_GAP_S", 0.01)


@pytest.mark.full
async def test_a_node_without_keys_says_why_and_recovers(monkeypatch) -> None:
    answer = OK

    async def provide(reader, writer) -> None:
        with closing(writer), suppress(OSError, EOFError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(answer)
            if not answer:
                await reader.read()

    async with await asyncio.start_server(provide, "127.0.0.1", 0) as server:
        provider = replace(PROVIDER, jwks=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/keys")
        token = SIGNER.token(time.time())
        stream = f"/streams/key/runs/ann/7?token={token}"
        app = App(id="1", key="key", secret="short", prefix=b"1:", provider=provider, open_history=("private-ann",))
        async with serving(app) as front:
            for cause, answer in FAILURES.items():
                monkeypatch.setattr(limits, "JWKS_ANSWER_S", 60 if answer else 0.05)
                refused = await front.client.get(stream)
                assert (refused.status_code, refused.headers["retry-after"]) == (503, "1")
                assert cause in refused.text
            event_source = {"accept": "text/event-stream", "cache-control": "no-cache"}
            for path in (f"{stream}&live=sse&offset=-1", f"/sse/key/private-ann?token={token}"):
                ended = await front.client.get(path, headers=event_source)
                assert (ended.status_code, "not available" in ended.text, "retry:" in ended.text) == (200, True, True)
            monkeypatch.setattr(limits, "JWKS_ANSWER_S", 60)
            answer = OK + jwks(SIGNER)
            front.publish(b"1:private-ann", b"hello")
            async with front.stream(f"/sse/key/private-ann?since=-1&token={token}") as lines:
                while await anext(lines) != "data: hello":
                    pass
            assert (await front.client.get(stream)).status_code == 404


@pytest.mark.full
async def test_an_added_app_gets_shows_and_loses_a_provider(tmp_path) -> None:
    file = tmp_path / "keys.json"
    headers = {"authorization": f"Bearer {SIGNER.token(time.time())}"}
    async with running(tmp_path) as site:

        async def put(name: str) -> int:
            return (await site.web.put(f"/streams/shop-key/{name}", headers=headers, content=b"text")).status_code

        await site.command("app", "add", "id=7", "key=shop-key", f"tokens={json.dumps(TOKENS | {'jwks': str(file)})}")
        assert await put("runs/ann/1") == 503
        assert "riverbus_node_jwks_failing 1" in (await site.admin.get("/metrics")).text
        assert "Every node must be able to reach" in (await site.admin.get("/api/apps/7/log")).text
        file.write_bytes(jwks(SIGNER))
        assert [await put("runs/ann/1"), await put("runs/bob/1")] == [201, 403]
        assert "has the claims that the setting uses" in (await site.admin.get("/api/apps/7/log")).text
        [shown] = [line for line in (await site.command("app", "show", "7")).splitlines() if "tokens=" in line]
        await site.command("app", "set", "7", "tokens=")
        assert await put("runs/ann/2") == 401
        await site.command("app", "set", "7", shown)
        assert await put("runs/ann/2") == 201


@pytest.mark.full
async def test_a_reload_takes_the_guides_settings_and_reads_the_keys_again(tmp_path) -> None:
    (file := tmp_path / "keys.json").write_bytes(jwks(SIGNER))
    settings = block("tokens", "[app.tokens]").replace("https://login.example.com/.well-known/jwks.json", str(file))
    token = SIGNER.token(time.time(), iss="https://login.example.com/")
    async with running(tmp_path, settings.partition("[app.tokens]")[0]) as site:

        async def is_refused() -> bool:
            answer = await site.web.get(f"/streams/KEY/runs/ann/7?token={token}")
            return {401: True, 404: False}[answer.status_code]

        assert await is_refused()
        (tmp_path / "riverbus.toml").write_text(settings)
        site.node.reload()
        assert not await is_refused()
        file.write_bytes(jwks(Signer("second")))
        site.node.reload()
        await until(is_refused, "the old key is gone")


async def test_a_file_of_keys_may_be_as_an_editor_saves_it(tmp_path) -> None:
    (file := tmp_path / "keys.json").write_text(f"{jwks(SIGNER).decode()}\r\n", encoding="utf-8-sig")
    settings = block("tokens", "[app.tokens]").replace("https://login.example.com/.well-known/jwks.json", str(file))
    token = SIGNER.token(time.time(), iss="https://login.example.com/")
    async with running(tmp_path, settings) as site:
        assert (await site.web.get(f"/streams/KEY/runs/ann/7?token={token}")).status_code == 404


@pytest.mark.parametrize(
    ("wrong", "cause"),
    [
        ({"jwks": "http://login.example/keys"}, "unless its host is loopback"),
        ({"jwks": "https://ann:password@login.example/keys"}, "must not contain credentials"),
        ({"jwks": "keys.json"}, "absolute path"),
        ({"audience": []}, "audience"),
        ({"issuer": ""}, "issuer"),
        ({"rights": {"read": "runs/{sub}*"}}, "must follow"),
        ({"rights": "runs/*"}, "JSON object"),
    ],
)
def test_a_wrong_setting_is_refused(wrong, cause) -> None:
    with pytest.raises(ValidationError, match=cause):
        TokensSection.model_validate(TOKENS | wrong)
