"""The HTTP API for backends: its answers, who gets none, and what a request may cost."""

from __future__ import annotations

import asyncio
import gc
import json
import time
from contextlib import asynccontextmanager
from itertools import cycle

import msgspec
import pytest

from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.messages import NotAccepted, OutcomeUnknown
from riverbus.messages.pusher import App
from tests.kit.deadlines import within
from tests.kit.virtual_time import advance
from tests.runtime.pusher.serving import Backend, serving

pytestmark = pytest.mark.uvloop

APP = App(id="7", key="seven", secret="a secret of seven", prefix=b"7:")
OTHER = App(id="8", key="eight", secret="a secret of eight", prefix=b"8:")
DISABLED = App(id="9", key="nine", secret="a secret of nine", prefix=b"9:", is_enabled=False)
EVENT = {"name": "news", "channel": "chat", "data": "hello"}


@asynccontextmanager
async def http_api(*apps, nodes=1, **settings):
    async with (
        within(40),
        serving(*apps or (APP, OTHER, DISABLED), nodes=nodes, settings=settings) as all_,
    ):
        yield all_, all_.backends[0]


async def test_an_event_reaches_pages_of_its_app_at_every_node_and_says_its_id() -> None:
    async with http_api(nodes=3) as (served, backend):
        far = served.backends[2]
        async with far.page("chat") as page, Backend(far.client, OTHER).page("chat") as stranger:
            answer = await backend.post("/events", EVENT)
            assert (answer.status_code, answer.json()) == (200, {})
            engine = served.cluster.nodes[1].engine
            assert engine is not None
            assert answer.headers["riverbus-ids"] == str(engine.machine(b"7:chat").last_id(b"7:chat"))
            assert json.loads(await page.recv()) == {"event": "news", "channel": "chat", "data": "hello"}
            await Backend(backend.client, OTHER).post("/events", {**EVENT, "data": "for eight"})
            assert json.loads(await stranger.recv())["data"] == "for eight"


async def test_pages_are_told_in_which_trace_an_event_was_sent() -> None:
    sent = f"00-{5:032x}-{7:016x}-01"
    async with http_api() as (_, backend), backend.page("chat") as page:
        await backend.post("/events", EVENT, {"traceparent": sent})
        await backend.post("/batch_events", {"batch": [EVENT]}, {"traceparent": sent})
        await backend.post("/events", EVENT, {"traceparent": "none"})
        told = [json.loads(await page.recv()) for _ in range(3)]
        assert [each.get("traceparent") for each in told] == [sent, sent, None]


async def test_a_repeated_request_with_a_key_has_one_effect_at_any_node() -> None:
    async with http_api(nodes=3) as (served, backend):
        batch = {"batch": [EVENT, {**EVENT, "name": "more"}, {**EVENT, "idempotency_key": "own"}]}
        async with backend.page("chat") as page:
            for path, body in (("/events", {**EVENT, "name": "first"}), ("/batch_events", batch)):
                answers = [await each.post(path, body, {"idempotency-key": path}) for each in served.backends]
                assert len({answer.headers["riverbus-ids"] for answer in answers}) == 1
            await backend.post("/events", {**EVENT, "idempotency_key": "own"})
            await backend.post("/events", {**EVENT, "name": "last"})
            names = [json.loads(await page.recv())["event"] for _ in range(5)]
            assert names == ["first", "news", "more", "news", "last"]


async def test_events_that_are_sent_until_they_are_taken_arrive_once_though_the_leader_dies() -> None:
    async with http_api(nodes=3) as (served, _):
        leader = served.cluster.leader(b"7:chat")
        nodes = zip(served.cluster.numbers, served.backends, strict=True)
        survivors = [each for number, each in nodes if number != leader]

        async def send(number: int) -> None:
            event = {**EVENT, "data": f"{number}", "idempotency_key": f"event {number}"}
            for each in cycle(survivors):
                status = (await each.post("/events", event)).status_code
                if status == 200:
                    return
                assert status in (503, 504)

        async with survivors[0].page("chat") as page:
            for number in range(20):
                await send(number)
            await asyncio.gather(served.cluster.kill(leader), send(20))
            for number in range(21, 40):
                await send(number)
            assert [json.loads(await page.recv())["data"] for _ in range(40)] == [f"{number}" for number in range(40)]


async def test_channels_are_those_of_the_app_on_all_nodes() -> None:
    async with http_api(nodes=3) as (served, backend):
        second, third = served.backends[1:]
        assert await backend.get("/channels") == {"channels": {}}
        async with (
            backend.page("chat"),
            second.page("chat", "cache-x"),
            Backend(third.client, OTHER).page("eight"),
        ):
            assert await third.get("/channels") == {"channels": {"cache-x": {}, "chat": {}}}
            assert await third.get("/channels", filter_by_prefix="ch", info="subscription_count") == {
                "channels": {"chat": {"subscription_count": 2}}
            }
            assert await backend.get("/channels", filter_by_prefix="*") == {"channels": {}}
            assert await backend.get("/channels", filter_by_prefix="presence-", info="user_count") == {"channels": {}}
            assert await backend.get("/channels", info="user_count") == 400
            assert await backend.get("/channels/chat") == {"occupied": True}
            assert await backend.get("/channels/eight") == {"occupied": False}
            assert await backend.get("/channels/chat", info="user_count") == 400
            assert await backend.get("/channels/chat", info="colour") == 400
            assert await backend.get("/channels/a:b") == 400
            assert await backend.get("/channels/chat/users") == 400
            assert await backend.get("/channels/presence-nobody/users") == {"users": []}


async def test_answers_tell_what_was_asked_about_an_event_s_channels() -> None:
    async with http_api() as (_, backend):
        asked = {**EVENT, "info": "subscription_count,user_count"}
        async with backend.page("chat"):
            answer = await backend.post("/events", {**asked, "channel": None, "channels": ["chat", "presence-x"]})
            assert answer.json() == {
                "channels": {
                    "chat": {"subscription_count": 1},
                    "presence-x": {"subscription_count": 0, "user_count": 0},
                }
            }
            answer = await backend.post("/batch_events", {"batch": [EVENT, asked]})
            assert answer.json() == {"batch": [{}, {"subscription_count": 1}]}
        cached = await backend.get("/channels/chat", info="cache")
        assert cached["cache"]["data"] == "hello"
        assert 250 < cached["cache"]["ttl"] <= 300
        assert await backend.get("/channels/empty", info="cache") == {"occupied": False, "cache": None}


MISTAKES: tuple[tuple[str, object, int], ...] = (
    ("/events", [], 400),
    ("/events", {"name": "news", "channel": "chat"}, 400),
    ("/events", {**EVENT, "data": {"an": "object"}}, 400),
    ("/events", {**EVENT, "channel": "a b"}, 400),
    ("/events", {**EVENT, "info": "colour"}, 400),
    ("/events", {**EVENT, "data": "x" * 10_241}, 413),
    ("/batch_events", {"batch": []}, 400),
    ("/batch_events", {"batch": [EVENT] * 11}, 400),
    ("/batch_events", {"batch": [EVENT, {**EVENT, "name": ""}]}, 400),
    ("/nothing", {}, 404),
    ("/channels", {}, 405),
)


async def test_a_request_with_a_mistake_is_told_so_and_publishes_nothing() -> None:
    async with http_api() as (served, backend):
        for path, body, status in MISTAKES:
            answer = await backend.post(path, body)
            assert answer.status_code == status, (path, body)
            assert answer.headers["content-type"].startswith("text/plain")
        engine = served.cluster.nodes[1].engine
        assert engine is not None
        assert not list(engine.machine(b"7:chat").names())


async def test_who_does_not_know_the_secret_is_refused_before_the_body_is_read() -> None:
    async with http_api() as (served, backend):
        guess = Backend(backend.client, App(id="7", key="seven", secret="guessed", prefix=b""))
        assert await guess.post_a_part("/events", b"x") == 401
        assert await Backend(backend.client, DISABLED).post_a_part("/events", b"x") == 403
        unknown = Backend(backend.client, App(id="6", key="six", secret="six", prefix=b""))
        assert await unknown.get("/channels") == 404
        assert await unknown.get("/channels", auth_key="seven") == 404
        assert await backend.get("/channels", auth_timestamp=f"{time.time() - 700:.0f}") == 401
        path = "/apps/7/events"
        answer = await backend.client.post(path, params=backend.signed("POST", path, {}, b"x"), content=b"y")
        assert (answer.status_code, "body_md5" in answer.text) == (401, True)
        engine = served.cluster.nodes[1].engine
        assert engine is not None
        assert engine.status().sessions.api_answers == {"401": 3, "403": 1, "404": 2}
        assert engine.registry.counters.dropped["api_unsigned"] == 3


async def test_an_app_that_publishes_more_than_it_may_is_told_when_to_come_back() -> None:
    async with http_api(
        msgspec.structs.replace(APP, events_per_second=2), msgspec.structs.replace(OTHER, data_max=5)
    ) as (served, backend):
        asked = {**EVENT, "channel": None, "channels": ["a", "b"]}
        answers = await asyncio.gather(*[backend.post("/events", asked) for _ in range(20)])
        refused = [answer for answer in answers if answer.status_code != 200]
        assert 10 < len(refused) < 20
        assert {(answer.status_code, answer.headers["retry-after"]) for answer in refused} == {(429, "1")}
        assert (await Backend(backend.client, OTHER).post("/events", {**EVENT, "data": "x" * 6})).status_code == 413
        assert (await Backend(backend.client, OTHER).post("/events", {**EVENT, "data": "x" * 5})).status_code == 200
        engine = served.cluster.nodes[1].engine
        assert engine is not None
        dropped = engine.registry.counters.dropped
        assert (dropped["events_fast"], dropped["event_large"]) == (len(refused), 1)


@pytest.mark.virtual_time
async def test_bodies_that_are_slow_or_too_long_are_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "API_BODY_S", 0.5)
    monkeypatch.setattr(limits, "API_BODIES_BYTES_MAX", 1_500_000)
    async with http_api() as (_, backend):
        assert await backend.post_a_part("/events", b"x") == 408
        assert await backend.post_a_part("/events", b"x", limits.API_BODY_BYTES_MAX + 1) == 413
        two = [backend.post_a_part("/events", bytes(1_000_000)) for _ in range(2)]
        assert sorted(await asyncio.gather(*two)) == [408, 503]
        assert (await backend.post("/events", EVENT)).status_code == 200, "what they held is free again"


@pytest.mark.virtual_time
async def test_the_slow_bodies_of_one_app_leave_room_for_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "API_BODIES_BYTES_MAX", 100_000)
    event = {**EVENT, "data": "x" * 9000}
    async with http_api() as (_, backend):
        monkeypatch.setattr(limits, "API_BODY_S", 1.0)
        slow = asyncio.create_task(backend.post_a_part("/events", bytes(99_000)))
        await advance(0.2)
        assert (await backend.post("/events", event)).status_code == 503
        for _ in range(12):  # more than the budget, unless each gives its part back
            assert (await Backend(backend.client, OTHER).post("/events", event)).status_code == 200
        assert await slow == 408
        assert (await backend.post("/events", event)).status_code == 200


async def test_one_backend_cannot_keep_others_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "API_REQUESTS_MAX", 3)
    async with http_api() as (served, backend):
        url = backend.client.base_url
        crowd = [await asyncio.open_connection(url.host, url.port) for _ in range(4)]
        assert await crowd[0][0].read() == b"", "the oldest has made room"
        assert (await backend.post("/events", EVENT)).status_code == 200
        engine = served.cluster.nodes[1].engine
        assert engine is not None
        assert engine.registry.counters.dropped["api_crowded"] == 2
        for _, writer in crowd:
            writer.close()


async def test_requests_in_a_row_are_answered_in_order_however_their_bytes_arrive() -> None:
    async with http_api() as (_, backend):
        events = [{**EVENT, "data": f"{number}", "info": "cache" if number % 3 == 2 else ""} for number in range(8)]
        events[5]["name"] = "pusher:no"
        requests = b"".join(backend.request("/events", event) for event in events)
        async with backend.page("chat") as page:
            for size in (len(requests), 1000, 333):
                reader, writer = await asyncio.open_connection(
                    backend.client.base_url.host, backend.client.base_url.port
                )
                for at in range(0, len(requests), size):
                    writer.write(requests[at : at + size])
                    await writer.drain()
                    await asyncio.sleep(0)
                answers = [await _answer(reader) for _ in events]
                assert [status for status, _ in answers] == [200] * 5 + [400] + [200] * 2
                assert [b"chat" in body for _, body in answers] == [
                    number % 3 == 2 and number != 5 for number in range(8)
                ]
                heard = [json.loads(await page.recv())["data"] for _ in range(7)]
                assert heard == [f"{number}" for number in range(8) if number != 5]
                writer.close()


async def _answer(reader: asyncio.StreamReader) -> tuple[int, bytes]:
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    size = int(head.partition(b"content-length: ")[2].partition(b"\r\n")[0])
    return int(head.split()[1]), await reader.readexactly(size)


async def test_a_client_that_offers_http_2_can_publish() -> None:
    """As Java's does by default, with the body in a packet of its own."""
    async with http_api() as (_, backend), backend.page("chat") as page:
        offer = {"connection": "Upgrade, HTTP2-Settings", "upgrade": "h2c", "http2-settings": "AAEAAEAAAAIAAAAB"}
        assert (await backend.post("/events", {**EVENT, "info": None, "idempotency_key": None}, offer)).json() == {}
        assert json.loads(await page.recv())["data"] == "hello"


@pytest.mark.virtual_time
async def test_a_node_without_a_majority_says_within_a_second_that_nothing_is_published() -> None:
    async with http_api(nodes=3) as (served, backend):
        served.cluster.cut_off([1])
        loop = asyncio.get_running_loop()
        began = loop.time()
        answer = await backend.post("/events", EVENT)
        assert loop.time() - began < 1.01
        assert answer.status_code in (503, 504)  # the old leader had taken it: then nobody knows
        assert await backend.get("/channels/chat", info="cache") == 503
        assert (await backend.post("/events", EVENT)).status_code in (503, 504)


async def test_a_refusal_says_whether_the_event_may_be_published(monkeypatch: pytest.MonkeyPatch) -> None:
    async with http_api() as (_, backend):
        for error, status, retry in ((NotAccepted("no"), 503, "1"), (OutcomeUnknown("?"), 504, None)):
            monkeypatch.setattr(Engine, "submit", lambda _, write, error=error: write.fail(error))
            answer = await backend.post("/events", EVENT)
            assert (answer.status_code, answer.headers.get("retry-after")) == (status, retry)


async def test_requests_leave_nothing_that_only_the_collector_frees(monkeypatch: pytest.MonkeyPatch) -> None:
    """It visits no old objects (runtime/collector.py). An error that its own traceback holds would stay for ever."""
    async with http_api() as (_, backend):

        async def ask(body: object, status: int) -> None:
            data = json.dumps(body).encode()
            assert await backend.post_a_part("/events", data, len(data)) == status

        async def ask_all() -> None:
            for _ in range(20):
                await ask(EVENT, 200)
                await ask({**EVENT, "info": "cache,subscription_count", "idempotency_key": "k"}, 200)
                await ask([], 400)
                with monkeypatch.context() as patched:
                    patched.setattr(Engine, "submit", lambda _, write: write.fail(NotAccepted("no")))
                    await ask(EVENT, 503)

        await ask_all()
        gc.collect()
        gc.disable()
        try:
            before = len(gc.get_objects())
            await ask_all()
            assert len(gc.get_objects()) - before < 40
        finally:
            gc.enable()


async def test_the_built_in_app_is_for_this_machine_alone() -> None:
    """Everybody knows its secret, and any page of the web can send requests to loopback."""
    async with within(20), serving() as all_:
        backend = all_.backends[0]
        assert (await backend.post("/events", EVENT)).status_code == 200
        assert (await backend.post("/events", EVENT, {"origin": "http://localhost:8000"})).status_code == 200
        for headers in (
            {"origin": "https://evil.example"},
            {"origin": "null"},
            {"host": "evil.example"},
            {"host": "["},
        ):
            assert (await backend.post("/events", EVENT, headers)).status_code == 403, headers


async def test_python_s_library_ends_a_user_s_connections_without_naming_the_app() -> None:
    async with http_api() as (_, backend):
        path = "/users/ann/terminate_connections"
        query = backend.signed("POST", path, {}, b"{}")
        answer = await backend.client.post(path, params=query, content=b"{}")
        assert (answer.status_code, answer.json()) == (200, {})
        assert (await backend.post("/users/ann/terminate_connections", {})).json() == {}
