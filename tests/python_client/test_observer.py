"""What a program and its operators see of a client: hooks, log lines, names in CLIENT LIST, `repr`."""

from __future__ import annotations

import asyncio
import os
import time

import pytest

import riverbus
from riverbus import Failover, Gap, Message, NotAccepted, Observer
from tests.kit.deadlines import within
from tests.kit.virtual_time import advance
from tests.python_client.contract import take
from tests.python_client.fake_server import fake_cluster, push, until, url_of


class Recorder(Observer):
    def __init__(self) -> None:
        self.created_at = time.perf_counter()
        self.seen: list[object] = []
        self.failovers: list[Failover] = []

    def on_publish(self, channel: str, count: int, seconds: float, error: BaseException | None) -> None:
        assert 0 <= seconds <= time.perf_counter() - self.created_at
        self.seen.append((channel, count, type(error)))

    def on_message(self, message: Message) -> None:
        self.seen.append(message.payload)

    def on_gap(self, gap: Gap) -> None:
        self.seen.append(gap.until)

    def on_failover(self, failover: Failover) -> None:
        self.failovers.append(failover)


@pytest.mark.virtual_time
async def test_hooks_are_told_of_publishes_messages_and_gaps() -> None:
    async with asyncio.timeout(20), fake_cluster() as nodes:
        recorder = Recorder()
        async with riverbus.connect(url_of(nodes), observer=recorder, deadline=0.2) as bus:
            await bus.publish("c", "1")
            await bus.publish_many("c", ["2", "3"])
            nodes[0].weather[b"BUS.PUBLISHRUN"] = ["CLUSTERDOWN no leader"] * 1000
            with pytest.raises(NotAccepted):
                await bus.publish("c", "4")
            nodes[0].cluster.trim(b"c", 1)
            async with (
                bus.subscribe("c", since="0-0", on_gap=print) as messages,
                bus.hub().subscribe("c", since="0-0", on_gap=print) as reader,
            ):
                await take(messages, 1)
                await take(reader, 1)
        told = [(1000, 2), b"3"]
        none = type(None)
        assert recorder.seen == [("c", 1, none), ("c", 2, none), ("c", 1, NotAccepted), *told, *told]


async def test_a_hook_that_fails_changes_nothing_but_the_log(caplog: pytest.LogCaptureFixture) -> None:
    class Broken(Observer):
        def on_publish(self, channel: str, count: int, seconds: float, error: BaseException | None) -> None:
            raise ZeroDivisionError

    async with within(20), fake_cluster() as nodes:
        async with riverbus.connect(url_of(nodes), observer=Broken()) as bus:
            await bus.publish("c", "1")
        assert [record.message for record in caplog.records] == ["an observer callback raised an exception"]


@pytest.mark.virtual_time
async def test_failovers_are_logged_once_another_node_serves(caplog: pytest.LogCaptureFixture) -> None:
    recorder = Recorder()
    async with (
        fake_cluster(2) as nodes,
        riverbus.connect(url_of(nodes), observer=recorder) as bus,
        bus.subscribe("c"),
    ):
        await bus.publish("c", "1")
        for _ in range(2):
            before = next(each for each in nodes if f"connected to 127.0.0.1:{each.port}" in repr(bus))
            port = before.port
            await before.stop()
            await bus.publish("c", "2")
            await advance(5)
            await before.start(port)
    commands = [each for each in recorder.failovers if each.what == "commands"]
    assert [each.before == commands[at - 1].after for at, each in enumerate(commands)][1:] == [True]
    others = [each for each in recorder.failovers if each not in commands]
    assert {each.what for each in others} == {"subscription to c"}
    logged = [(record.levelname, record.message) for record in caplog.records]
    assert sorted(logged) == sorted(("WARNING", str(each)) for each in (*commands, *others))
    assert str(commands[0]).startswith(f"commands: switched from {commands[0].before} to {commands[0].after} (")


async def test_a_node_that_said_it_would_stop_is_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    async with within(20), fake_cluster(2) as nodes:
        async with riverbus.connect(url_of(nodes)) as bus:
            await bus.length("c")
            (session,) = nodes[0].cluster.sessions
            session.send(push(b"MOVING", b"1", b"15", b"127.0.0.1:1"))
            await until(lambda: session not in nodes[0].cluster.sessions)
            await bus.length("c")
        assert caplog.records == []


async def test_an_operator_sees_who_is_connected() -> None:
    async with fake_cluster() as nodes:
        for name in (None, "billing"):
            async with riverbus.connect(url_of(nodes), client_name=name) as bus:
                await bus.length("c")
        names = [each[-1].decode() for each in nodes[0].commands if each[0] == b"HELLO"]
        assert names[1] == "billing"
        assert names[0].endswith(f":{os.getpid()}")
        library = [each[2:] for each in nodes[0].commands if each[:2] == [b"CLIENT", b"SETINFO"]]
        assert library[:2] == [[b"LIB-NAME", b"riverbus"], [b"LIB-VER", riverbus.__version__.encode()]]


async def test_a_bus_and_its_subscriptions_say_where_they_are() -> None:
    async with within(20), fake_cluster() as nodes:
        place = f"127.0.0.1:{nodes[0].port}"
        nodes[0].cluster.password = b"secret"
        bus = riverbus.connect(f"redis://:secret@{place}")
        assert repr(bus) == f"<Bus redis://{place}: not connected>"
        async with bus.subscribe("c", "d") as messages:
            await bus.publish("c", "x")
            await until(lambda: "1 waiting" in repr(messages))
            assert repr(messages) == f"<Subscription to c, d: connected to {place}, 1 waiting>"
        assert repr(messages) == "<Subscription to c, d: closed, 1 waiting>"
        assert repr(bus) == f"<Bus redis://{place}: connected to {place}>"
        await bus.close()
        assert repr(bus) == f"<Bus redis://{place}: closed>"
