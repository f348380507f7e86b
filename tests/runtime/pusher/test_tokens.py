"""Tokens over real sockets: event streams, the Python client, `riverbus token`, and what a node writes down."""

from __future__ import annotations

import json
import time

import httpx2
import jwt
import pytest
from websockets.asyncio.client import connect

from riverbus import limits
from riverbus.contrib import pusher
from riverbus.core.pusher.signatures import sign
from riverbus.messages import NotAccepted, OutcomeUnknown
from riverbus.messages.pusher import App
from tests.core.state.shard import limit_table
from tests.kit import processes
from tests.kit.deadlines import within
from tests.kit.jwt_keys import hmac_key
from tests.kit.ports import free_ports
from tests.kit.processes import riverbus
from tests.kit.waiting import until
from tests.runtime.pusher import serving as cluster
from tests.runtime.pusher.edges import serving

APP = App(id="1", key="key", secret="0123456789abcdef" * 2, prefix=b"1:")
BACKEND = pusher.App(APP.key, APP.secret, prefix="1:")
PATH = "/sse/key/private-a"
CONFIG = f'[[app]]\nid = "1"\nkey = "key"\nsecret = "{APP.secret}"\nnative_clients = true\n'


@pytest.mark.full
@pytest.mark.uvloop
async def test_an_event_stream_takes_a_token_and_ends_when_that_is_revoked(monkeypatch) -> None:
    monkeypatch.setattr(limits, "WEB_POLL_S", 2)
    token = BACKEND.token("a/b ü", subscribe="private-a", history="private-a")
    async with within(30), serving(APP) as front:
        front.publish(b"1:private-a", b"old")
        async with (
            front.stream(f"{PATH}?since=-1&token={token}") as first,
            front.stream(f"{PATH}?since=-1&auth={token}") as second,
            front.stream(f"{PATH}?since=-1", authorization=f"bearer {token}") as third,
        ):
            for lines in (first, second, third):
                while await anext(lines) != "data: old":
                    pass
            await BACKEND.revoke_tokens(f"http://{front.address}/prefix/", "a/b ü")
            for lines in (first, second, third):
                assert "revoked" in [line async for line in lines][-1]
        assert (await front.client.get(f"{PATH}?token={token}")).status_code == 401


@pytest.mark.uvloop
async def test_a_refused_event_stream_names_the_cause_and_not_the_token() -> None:
    writer = BACKEND.token(subscribe=["private-a"], write=["runs/*"])
    async with serving(APP) as front:
        for path, token, status, cause in [
            (PATH, writer, 401, "must not be in a URL"),
            (PATH, writer[:-1], 401, "not signed"),
            (PATH, BACKEND.token(read="*", subscribe="private-b*"), 403, "rights.subscribe"),
            ("/up/", writer, 404, "slash"),
        ]:
            for name in ("token", "auth"):
                answer = await front.client.get(f"{path}?{name}={token}")
                assert (answer.status_code, cause in answer.text) == (status, True)
                assert token not in f"{answer.headers.raw}{answer.text}"
        assert (await front.client.head(PATH, headers={"authorization": f"Bearer {writer}"})).status_code == 200
        signed = f"expires={2**40}&auth=key:{sign(APP.secret, f'sse:{2**40}:private-a')}&token=of-a-proxy"
        assert (await front.client.head(f"{PATH}?{signed}", headers={"authorization": "Bearer x"})).status_code == 200


@pytest.mark.uvloop
async def test_a_revocation_at_one_node_holds_at_all_and_a_bad_one_is_refused(monkeypatch) -> None:
    limit_table(monkeypatch, "REVOCATIONS", 1)
    token = BACKEND.token(42, subscribe="private-a")
    async with within(30), cluster.serving(APP, nodes=3) as served:
        first, *_ = backends = served.backends
        url, path = str(first.client.base_url), "/apps/1/users/42/revoke_tokens"
        assert (await first.client.post(path)).status_code == 401
        assert (await first.client.head(f"{PATH}?token={token}")).status_code == 200
        assert (await first.client.post(path, params=first.signed("POST", path, {}, b""))).json() == {}

        async def is_refused_everywhere():
            answers = [await backend.client.head(f"{PATH}?token={token}") for backend in backends]
            return all(answer.status_code == 401 for answer in answers)

        await until(is_refused_everywhere, "every node refuses the token")
        with pytest.raises(NotAccepted, match="507"):
            await BACKEND.revoke_tokens(url, "one too many")
        with pytest.raises(ValueError, match="128 characters"):
            await BACKEND.revoke_tokens(url, "x" * 129)
        with pytest.raises(ValueError, match="401"):
            await pusher.App(APP.key, "wrong", prefix="").revoke_tokens(url, 42)
    with pytest.raises(OutcomeUnknown):
        await BACKEND.revoke_tokens(url, 42)


@pytest.mark.parametrize(
    ("wrong", "cause"),
    [
        ({"ttl": 86_401}, "24 hours"),
        ({"ttl": float("nan")}, "24 hours"),
        ({"user": ""}, "sub"),
        ({"info": "x" * 8192}, "8192 bytes"),
        ({"read": ["a*b"]}, "rights"),
        ({"read": ["x" * 100] * 100}, "8192 bytes"),
    ],
)
def test_the_client_makes_no_token_that_a_node_would_refuse(wrong, cause) -> None:
    with pytest.raises(ValueError, match=cause):
        BACKEND.token(**wrong)


@pytest.mark.full
def test_the_command_signs_with_the_secret_that_it_is_given(tmp_path) -> None:
    def claims(secret: str, *flags: object) -> dict:
        token = riverbus("token", *map(str, flags)).stdout.strip()
        return jwt.decode(token, hmac_key(secret.ljust(32, "\0")), ["HS256"])

    (config := tmp_path / "riverbus.toml").write_text(CONFIG + '[[app]]\nid = "2"\nkey = "k"\nsecret = "short"')
    (file := tmp_path / "secret").write_text(APP.secret + "\n")
    flags = "--read a --read b* --write c --subscribe private-d --user 7 --info [1] --ttl 5m"
    found = claims("app-secret", *flags.split())
    assert found.pop("exp") - found.pop("iat") == 300
    rights = {"read": ["a", "b*"], "write": ["c"], "subscribe": ["private-d"]}
    assert found == {"sub": "7", "info": [1], "rights": rights}
    assert claims(APP.secret, "--secret-file", file)["exp"] == pytest.approx(time.time() + 3600, abs=60)
    assert claims(APP.secret, "--config", config, "--app", 1)["rights"] == {}
    for flags, cause in [
        (("--config", config), b"1, 2"),
        (("--config", config, "--app", 2), b"32 bytes"),
        (("--info", "{"), b"--info"),
        (("--ttl", "25h"), b"24 hours"),
    ]:
        assert cause in riverbus("token", *map(str, flags), code=2).stderr


@pytest.mark.full
async def test_no_token_is_in_what_a_node_logs_stores_or_explains(tmp_path) -> None:
    (config := tmp_path / "riverbus.toml").write_text(CONFIG + '[log]\nlevel = "debug"\n')
    address, data = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "data"
    good = BACKEND.token("ann", subscribe=["private-a", "presence-a"])
    tokens = [good, BACKEND.token("bob"), BACKEND.token(write="*"), good[:-1], good + ":", good + "x" * 9000]
    with processes.serving(data, "--config", str(config), "--http", address) as (url, admin, process):
        async with within(60), connect(f"ws://{address}/app/key") as page, httpx2.AsyncClient() as client:
            written = []
            for token in tokens:
                for event, said in [
                    ("pusher:subscribe", {"channel": "private-a", "auth": token}),
                    ("pusher:subscribe", {"channel": "presence-a", "auth": token}),
                    ("pusher:signin", {"auth": token}),
                    ("riverbus:token", {"token": token}),
                    ("riverbus:token", {"token": [token]}),
                ]:
                    await page.send(json.dumps({"event": event, "data": said}))
                for path in ("/sse/key/private-b", "/sse/other/private-a", "/missing", "/apps/1/channels"):
                    answer = await client.get(
                        f"http://{address}{path}?token={token}", headers={"authorization": f"Bearer {token}"}
                    )
                    written.append(answer.text)
            await page.send(json.dumps({"event": "pusher:ping"}))
            while "pusher:pong" not in written[-1]:
                written.append(await page.recv())
            assert any("presence" in each and "succeeded" in each for each in written)
            riverbus("pub", "--url", url, "1:private-a", "hello")
            await BACKEND.revoke_tokens(f"http://{address}", "ann")
            written.append(explained := riverbus("explain", "1:private-a", "--data", str(data), "--json").stdout)
            written += [(await client.get(f"http://{admin}{path}")).text for path in ("/metrics", "/api/status")]
        process.terminate()
        written.append(log := process.stdout.read())
    assert b"hello" in explained
    assert log
    written += [file.read_bytes() for file in data.rglob("*") if file.is_file()]
    everything = b"".join(each.encode() if isinstance(each, str) else each for each in written)
    assert not [part for token in tokens for part in token.split(".")[1:] if part[:40].encode() in everything]
