"""What a backend sees when its app reaches a limit: `App.trigger`, stream writers and the HTTP API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
from msgspec.structs import replace

import riverbus
from riverbus.client.connection import Connection, PushHandler
from riverbus.client.embedded import dial_node
from riverbus.contrib.pusher import App, SyncApp
from riverbus.limits import KIB
from riverbus.messages.pusher import App as Configured
from tests.kit.waiting import until
from tests.python_client.fake_server import fake_cluster, url_of
from tests.runtime.pusher.serving import Backend, Served, serving

SHOP = Configured(id="shop", key="shop-key", secret="the secret of the shop", prefix=b"shop:")
BLOG = Configured(id="blog", key="blog-key", secret="the secret of the blog", prefix=b"blog:")
APP = App(SHOP.key, SHOP.secret, prefix="shop:")
EVENT = {"name": "news", "channel": "chat", "data": "hello"}
TOO_FAST = "BUSY app shop may make 2 events and writes a second"


class NodeDialer:
    def __init__(self, served: Served) -> None:
        self._node = served.cluster.nodes[1]

    async def dial(self, on_push: PushHandler | None = None) -> Connection:
        return await dial_node(self._node, on_push)

    async def close(self) -> None:
        return None


@asynccontextmanager
async def shop(rules: Any = (), **settings: Any) -> AsyncIterator[tuple[Served, riverbus.Bus]]:
    apps = replace(SHOP, **settings), BLOG
    async with serving(*apps, settings={"channel": list(rules)}) as served, riverbus.Bus(NodeDialer(served), 10) as bus:
        yield served, bus


async def burst(bus: riverbus.Bus, count: int, **options: Any) -> list[Any]:
    triggers = [APP.trigger(bus, "chat", "news", number, **options) for number in range(count)]
    return await asyncio.gather(*triggers, return_exceptions=True)


@pytest.mark.virtual_time
@pytest.mark.parametrize("rules", [[], [{"match": "shop:*", "durability": "none"}]], ids=["stored", "ephemeral"])
async def test_triggers_and_the_http_api_share_one_rate(rules: Any) -> None:
    async with shop(rules, events_per_second=5) as (served, bus):
        assert (await served.backends[0].post("/events", EVENT)).status_code == 200
        assert list(map(type, await burst(bus, 50))) == [riverbus.MessageId] * 4 + [riverbus.RateLimited] * 46
        refused = await served.backends[0].post("/events", EVENT)
        assert (refused.status_code, "app shop may make 5 events" in refused.text) == (429, True)
        await bus.publish("shop:chat", "plain")
        await App(BLOG.key, BLOG.secret, prefix="blog:").trigger(bus, "chat", "news", 1)


async def test_the_blocking_client_is_refused_too() -> None:
    def trigger(url: str) -> None:
        with riverbus.sync.connect(url) as bus:
            for key in (None, "once"):
                with pytest.raises(riverbus.Refused, match="app shop: this app is disabled"):
                    SyncApp(SHOP.key, SHOP.secret, prefix="shop:").trigger(bus, "chat", "news", 1, key=key)

    async with shop(is_enabled=False) as (served, _):
        await asyncio.to_thread(trigger, f"redis://127.0.0.1:{await served.cluster.listen(1)}")


@pytest.mark.virtual_time
async def test_a_large_event_fails_alone_and_the_others_keep_their_order() -> None:
    async with shop(data_max=10) as (_, bus):
        sending = [APP.trigger(bus, "chat", "news", data) for data in ("a", "x" * 11, "b")]
        first, refused, last = await asyncio.gather(*sending, return_exceptions=True)
        assert isinstance(refused, riverbus.Refused)
        assert [message.id for message in await bus.history("shop:chat")] == [first, last]
        mixed = [bus.publish("shop:chat", "x" * 11) if n % 2 else APP.trigger(bus, "chat", "news", n) for n in range(6)]
        ids = await asyncio.gather(*mixed)
        assert ids == sorted(ids)


@pytest.mark.virtual_time
async def test_triggers_that_are_resent_wait_for_the_rate_and_are_published_once() -> None:
    async with shop(events_per_second=4) as (_, bus):
        await bus.publish("warm", "up")
        connection = bus._commander.usable
        assert connection is not None
        connection.data_received = lambda _: connection.close("the reply was lost")
        ids = await burst(bus, 10)
        assert [message.id for message in await bus.history("shop:chat")] == ids


@pytest.mark.virtual_time
@pytest.mark.parametrize("refusal", [TOO_FAST, "ERR app shop: this app is disabled"])
async def test_a_refusal_of_a_later_try_does_not_deny_the_first(refusal: str) -> None:
    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes[:1]), deadline=2) as bus:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["apply+drop", *[refusal] * 100]
        with pytest.raises(riverbus.OutcomeUnknown):
            await APP.trigger(bus, "chat", "news", 1)


@pytest.mark.virtual_time
async def test_a_refusal_for_the_rate_is_not_repeated_and_keeps_the_connection() -> None:
    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes[:1])) as bus:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = [TOO_FAST]
        with pytest.raises(riverbus.RateLimited, match="app shop"):
            await APP.trigger(bus, "chat", "news", 1)
        assert (await APP.trigger(bus, "chat", "news", 2)).seq == nodes[0].connections == 1


@pytest.mark.virtual_time
async def test_a_node_that_does_not_know_the_mark_is_asked_once() -> None:
    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes[:1])) as bus:
        nodes[0].weather[b"BUS.PUBLISH"] = ["ERR syntax error"]
        ids = [await APP.trigger(bus, "chat", "news", 1, key=key) for key in "ab"]
        assert [each.seq for each in ids] == [1, 2]
        assert [words[-1] for words in nodes[0].commands if words[0] == b"BUS.PUBLISH"] == [b"EVENT", b"a", b"b"]


@pytest.mark.virtual_time
async def test_a_writer_is_slowed_to_the_rate_and_loses_nothing() -> None:
    async with shop(events_per_second=2) as (_, bus):
        now, stream = asyncio.get_running_loop().time, APP.stream(bus, "answer")
        began = now()
        async with stream.writer() as writer:
            for number in range(7):
                await writer.write(number)
        assert now() - began >= 3
        assert [message.payload async for message in stream.read()] == list(range(7))


@pytest.mark.virtual_time
async def test_an_app_at_its_storage_limit_is_named_on_every_route_and_the_node_stays_healthy() -> None:
    in_stream = [{"match": "shop:chat", "streams": "shared"}]  # other channels would be trimmed instead
    async with shop(in_stream, storage=64 * KIB) as (served, bus):
        backend, engine = served.backends[0], served.cluster.nodes[1].engine
        assert engine is not None
        await until(lambda: "shop" in engine.shards[0].store.accounts.tenants.by_id, "the app is a tenant")
        with suppress(riverbus.OutOfMemory):
            for _ in range(100):
                await bus.execute("XADD", "shop:chat", "*", "f", "x" * KIB)
        with pytest.raises(riverbus.OutOfMemory, match="app shop"):
            await APP.trigger(bus, "chat", "news", "x" * 5 * KIB)
        large = {**EVENT, "data": "x" * 5 * KIB}
        headers = {"authorization": f"Bearer {SHOP.secret}", "content-type": "text/plain"}
        answers = [
            await backend.post("/events", large),
            await backend.post("/events", {**large, "idempotency_key": "once"}),
            await backend.post("/batch_events", {"batch": [large, large]}),
            await backend.client.put(f"/streams/{SHOP.key}/log", headers=headers, content=b"x" * 5 * KIB),
        ]
        for answer in answers:
            assert (answer.status_code, answer.headers["riverbus-error"]) == (507, "storage_full"), answer.text
            assert answer.text.startswith("not done: OOM app shop has reached its own limit for stored data (storage)")
            assert answer.headers.get("connection") != "close"
        partly = await backend.post("/events", {**large, "channel": None, "channels": ["chat", "trimmed"]})
        assert (partly.status_code, partly.headers["riverbus-error"]) == (507, "storage_full_midway")
        assert (await Backend(backend.client, BLOG).post("/events", large)).status_code == 200
        assert (await backend.client.get("/ready")).status_code == 200
