"""Whatever the program waits for ends by the deadline, but for the next message of a subscription that holds."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import riverbus
from riverbus import BusError, NotAccepted, Unreachable
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.limits import CLIENT_BUFFER_HIGH_BYTES, HUB_READS_MAX
from tests.kit.deadlines import deadline, within
from tests.kit.virtual_time import advance
from tests.python_client.fake_server import Node, fake_cluster, served, until, url_of

DEADLINE_S = 3.0
COMMANDS = (b"BUS.PUBLISHRUN", b"BUS.PUBLISH", b"BUS.SUBSCRIBE", b"PSUBSCRIBE", b"XLEN", b"BUS.LEN", b"XRANGE", b"PING")


async def enter(subscription: riverbus.Subscription[riverbus.Message]) -> None:
    async with subscription:
        pass


CALLS: dict[str, Callable[[riverbus.Bus], Awaitable[object]]] = {
    "connect": lambda bus: bus.__aenter__(),
    "publish": lambda bus: bus.publish("c", "x"),
    "publish with a key": lambda bus: bus.publish("c", "x", key="k"),
    "publish more than may be in flight": lambda bus: asyncio.gather(*(bus.publish("c", bytes(300)) for _ in range(9))),
    "execute": lambda bus: bus.execute("BUS.PUBLISH", "c", "x"),
    "length": lambda bus: bus.length("c"),
    "history": lambda bus: bus.history("c"),
    "subscribe": lambda bus: enter(bus.subscribe("c")),
    "subscribe to a pattern": lambda bus: enter(bus.subscribe(pattern="c*")),
    "iterate": lambda bus: anext(bus.subscribe("c", since="0-0")),
}


async def nobody_listens(nodes: list[Node]) -> None:
    for node in nodes:
        await node.stop()


async def nobody_shakes_hands(nodes: list[Node]) -> None:
    for node in nodes:
        node.weather[b"HELLO"] = ["hang"] * 1000


async def nobody_answers(nodes: list[Node]) -> None:
    for node in nodes:
        node.weather |= {command: ["hang"] * 1000 for command in COMMANDS}


async def there_is_no_leader(nodes: list[Node]) -> None:
    for node in nodes:
        node.weather |= {command: ["CLUSTERDOWN no leader"] * 1000 for command in COMMANDS}


OUTAGES = (nobody_listens, nobody_shakes_hands, nobody_answers, there_is_no_leader)


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("outage", OUTAGES, ids=lambda outage: outage.__name__)
@pytest.mark.virtual_time
async def test_in_an_outage_every_call_ends_by_its_deadline(
    outage: Callable[[list[Node]], Awaitable[None]], call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("riverbus.client.commander.CLIENT_INFLIGHT_BYTES_MAX", 1000)

    loop = asyncio.get_running_loop()
    for is_connected in (False, True):
        async with asyncio.timeout(60), fake_cluster(2) as nodes:
            bus = riverbus.connect(url_of(nodes), deadline=DEADLINE_S)
            if is_connected:
                await bus.length("c")
            await outage(nodes)
            started_at = loop.time()
            (answer,) = await asyncio.gather(CALLS[call](bus), return_exceptions=True)
            assert isinstance(answer, BusError) or outage is nobody_shakes_hands or call == "connect", answer
            assert loop.time() - started_at < DEADLINE_S + 0.01
            await bus.close()
            assert loop.time() - started_at < DEADLINE_S + 0.01


@pytest.mark.sampled
@pytest.mark.parametrize("call", ["publish", "execute", "length"])
@pytest.mark.virtual_time
async def test_without_a_majority_a_call_is_refused_and_says_so(call: str) -> None:
    """Each try is answered just before its time is over: the last one was cut off, and reported as unknown."""

    async with EmbeddedCluster(3) as cluster:
        for node in (2, 3):
            await cluster.kill(node)
        await advance(5)  # until node 1 has noticed
        for ends_at in range(1, 16):
            bus = cluster.connect(1, deadline=ends_at)
            with pytest.raises(NotAccepted, match="the cluster has no majority"):
                await CALLS[call](bus)


@pytest.mark.virtual_time
async def test_a_subscription_that_holds_outlasts_any_outage_and_a_new_channel_does_not_wait_for_its_end(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with (
        fake_cluster() as nodes,
        riverbus.connect(url_of(nodes), deadline=DEADLINE_S) as bus,
        bus.subscribe("c") as messages,
    ):
        port = nodes[0].port
        await nodes[0].stop()
        next_message = asyncio.ensure_future(anext(messages))
        started_at = asyncio.get_running_loop().time()
        with pytest.raises(Unreachable, match="no node took the channel"):
            await messages.add("d")
        assert asyncio.get_running_loop().time() - started_at < DEADLINE_S + 0.01
        await advance(20 * DEADLINE_S)
        assert [record.message[:36] for record in caplog.records] == ["no node serves the subscription to c"]
        nodes[0].cluster.publish(b"c", b"while away")
        await nodes[0].start(port)
        assert (await next_message).payload == b"while away"
        await messages.add("d")


@pytest.mark.virtual_time
async def test_a_full_buffer_does_not_keep_answers_from_a_program_that_waits_for_them() -> None:
    async with asyncio.timeout(60), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        for _ in range(2 * CLIENT_BUFFER_HIGH_BYTES // 65_536):
            nodes[0].cluster.publish(b"c", bytes(65_536))
        async with bus.subscribe("c", "d", since="0-0") as messages:
            await until(lambda: messages._connection is not None and messages._connection.is_paused)
            await messages.add("e")
            await messages.remove("d")
            await messages.add("d")


@pytest.mark.virtual_time
async def test_publishes_to_a_channel_without_keys_find_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("riverbus.client.commander.CLIENT_INFLIGHT_BYTES_MAX", 1000)

    async with asyncio.timeout(60), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["NOKEYS durability none"] * 1000
        await asyncio.gather(*(bus.publish("c", bytes(100)) for _ in range(50)))


@pytest.mark.virtual_time
async def test_a_subscriber_whose_tasks_were_all_cancelled_is_told() -> None:
    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus, bus.subscribe("c") as messages:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        with pytest.raises(Unreachable, match="was cancelled"):
            await anext(messages)


@pytest.mark.virtual_time
async def test_readers_of_a_hub_do_not_wait_for_an_entry_that_no_subscriber_gets() -> None:
    async with asyncio.timeout(60), riverbus.embedded() as bus:
        hub = bus.hub()
        first = await bus.publish("c", "first")
        await bus.execute("XADD", "c", "*", "field", "value")
        waiting = [asyncio.ensure_future(anext(hub.subscribe("c", since=first))) for _ in range(HUB_READS_MAX)]
        async with hub.subscribe("c", since="0-0") as messages:
            assert (await anext(messages)).id == first
        second = await bus.publish("c", "second")
        assert {message.id for message in await asyncio.gather(*waiting)} == {second}


def test_a_silent_name_server_keeps_no_program_from_ending(monkeypatch: pytest.MonkeyPatch) -> None:
    answered = threading.Event()
    resolve = socket.getaddrinfo

    def getaddrinfo(host: str, *rest: Any, **options: Any) -> Any:
        answered.wait()
        return resolve("127.0.0.1", *rest, **options)

    async def publish() -> None:
        with pytest.raises(Unreachable, match="no node was reached"):
            await riverbus.connect("redis://bus.example", deadline=0.1).publish("c", "x")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    program = threading.Thread(target=lambda: asyncio.run(publish()))
    program.start()
    program.join(deadline(20))
    has_ended = not program.is_alive()
    answered.set()
    program.join()
    assert has_ended


async def test_a_host_is_reached_at_the_first_address_that_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    async with within(20), fake_cluster() as nodes:
        found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (place, 0)) for place in ("127.0.0.2", "127.0.0.1")]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        async with riverbus.connect(f"redis://bus.example:{nodes[0].port}") as bus:
            assert await bus.length("c") == 0


# --- several event loops ----------------------------------------------------------------------------------------------


def test_one_bus_serves_one_event_loop_after_the_other_and_several_at_once() -> None:
    async def use(bus: riverbus.Bus) -> None:
        async with within(20), bus.subscribe("c") as messages:
            id_ = await bus.publish("c", "x")
            while (await anext(messages)).id != id_:
                pass
            assert await bus.length("c")

    with served() as nodes:
        bus = riverbus.connect(url_of(nodes))
        for _ in range(3):
            asyncio.run(use(bus))
        assert bus._loop_states == {}
        threads = [threading.Thread(target=lambda: asyncio.run(use(bus))) for _ in range(3)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(deadline(20))
        assert not any(thread.is_alive() for thread in threads)
        loop = asyncio.new_event_loop()
        loop.run_until_complete(use(bus))
        asyncio.run(bus.close())  # of another loop, which is not told that it ends
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


def test_threads_that_begin_to_use_a_bus_at_the_same_moment_do_not_disturb_each_other() -> None:
    threads: list[threading.Thread] = []

    class Interrupted(asyncio.SelectorEventLoop):
        def is_closed(self) -> bool:
            """When another thread asks, it loses its turn to one more."""
            if threads:
                threads.pop().start()
                begun.wait(deadline(20))
            return super().is_closed()

    async def use(bus: riverbus.Bus) -> None:
        await bus.length("c")
        begun.set()

    begun = threading.Event()
    with served() as nodes:
        bus = riverbus.connect(url_of(nodes))
        loop = Interrupted()
        loop.run_until_complete(use(bus))
        begun.clear()
        third = threading.Thread(target=lambda: asyncio.run(use(bus)))
        threads.append(third)
        asyncio.run(use(bus))
        third.join(deadline(20))
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


def test_a_subscription_on_another_event_loop_says_so_at_once() -> None:
    async def take(subscription: riverbus.Subscription[riverbus.Message]) -> None:
        async with within(20):
            await anext(subscription)

    with served() as nodes:
        bus = riverbus.connect(url_of(nodes))
        subscription = bus.subscribe("c", since="0-0")
        asyncio.run(subscription.__aenter__())
        with pytest.raises(RuntimeError, match="belongs to another event loop"):
            asyncio.run(take(subscription))
        asyncio.run(subscription.close())


@pytest.mark.virtual_time
async def test_a_group_on_another_event_loop_says_so_at_once() -> None:
    async def take(group: riverbus.Group[riverbus.Message]) -> None:
        async with asyncio.timeout(60):
            await anext(group)

    async with riverbus.embedded() as bus, bus.group("c", "g") as group:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(group), 0.1)
        with ThreadPoolExecutor() as pool, pytest.raises(RuntimeError, match="belongs to another event loop"):
            pool.submit(lambda: asyncio.run(take(group))).result()


def test_an_embedded_bus_goes_on_in_the_next_event_loop_or_says_that_it_is_gone(tmp_path: Path) -> None:
    durable = riverbus.embedded(tmp_path / "data")
    first = asyncio.run(durable.publish("c", "1"))
    assert [message.id for message in asyncio.run(durable.history("c"))] == [first]
    in_memory = riverbus.embedded()
    asyncio.run(in_memory.publish("c", "1"))
    for _ in range(2):
        with pytest.raises(RuntimeError, match="ended with its event loop"):
            asyncio.run(in_memory.publish("c", "2"))
