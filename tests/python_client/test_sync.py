"""riverbus.sync: the same bus for programs without asyncio, in threads, after a fork, and at the end of a program."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any, assert_type

import pytest

from riverbus import Channel, Gap, HistoryLost, Message, MessageId, NotAccepted, Unreachable, sync
from riverbus.client import background
from tests.kit.deadlines import deadline
from tests.python_client.fake_server import Node, served, url_of

ORDERS: Channel[int] = Channel("orders", encode=str, decode=int)


def test_publish_history_and_iteration() -> None:
    with served() as nodes, sync.connect(url_of(nodes)) as bus:
        assert bus.publish("c", "1", key="k") == MessageId(1000, 1)
        assert bus.publish_many("c", ["2", "3"]) == [MessageId(1000, 2), MessageId(1000, 3)]
        assert [message.payload for message in bus.history("c", limit=2, reverse=True)] == [b"3", b"2"]
        assert (bus.length("c"), bus.execute("PING")) == (3, b"PONG")
        with bus.subscribe("c", since="0-0") as messages:
            assert [next(messages).payload for _ in range(3)] == [b"1", b"2", b"3"]
            assert messages.get(timeout=0.01) is None
            bus.publish("c", "4")
            message = messages.get(timeout=deadline(10))
            assert_type(message, Message | None)
            assert message is not None
            assert message.payload == b"4"
            assert messages.positions == {"c": MessageId(1000, 4)}
            assert messages.add("d") == MessageId(0, 0)
            messages.remove("c")
        assert list(messages) == []
        bus.publish(ORDERS, 7)
        with bus.subscribe(ORDERS, since="0-0") as orders:
            assert_type(next(orders).payload, int)
        assert bus.history(ORDERS)[0].payload == 7
        assert repr(bus).startswith("<Bus redis://127.0.0.1:")


def test_gaps_are_told_in_the_thread_that_iterates() -> None:
    told: list[tuple[Gap, int]] = []

    async def on_gap(gap: Gap) -> None:
        told.append((gap, threading.get_ident()))

    with served() as nodes, sync.connect(url_of(nodes)) as bus:
        bus.publish_many("c", ["1", "2", "3"])
        bus.execute("PING")
        nodes[0].cluster.trim(b"c", 1)
        gap = Gap("c", MessageId(0, 0), MessageId(1000, 2))
        with bus.subscribe("c", since="0-0", on_gap="yield") as items:
            assert [next(items), next(items)] == [gap, Message("c", MessageId(1000, 3), b"3")]
        with bus.subscribe("c", since="0-0", on_gap="raise") as messages:
            with pytest.raises(HistoryLost):
                next(messages)
            assert next(messages).payload == b"3"
        with bus.subscribe("c", since="0-0", on_gap=lambda gap: told.append((gap, threading.get_ident()))) as messages:
            assert next(messages).payload == b"3"
        assert told == [(gap, threading.get_ident())]
        with bus.subscribe("c", since="0-0", on_gap=on_gap) as messages:
            assert next(messages).payload == b"3"
        assert told[1][0] == gap


def test_errors_are_those_of_the_bus() -> None:
    with served() as nodes:
        with sync.connect(url_of(nodes), deadline=2) as bus:
            nodes[0].weather[b"BUS.PUBLISHRUN"] = ["CLUSTERDOWN no leader"] * 1000
            with pytest.raises(NotAccepted, match="no leader"):
                bus.publish("c", "x")
        with pytest.raises(Unreachable, match="the bus is closed"):
            bus.publish("c", "x")


def test_threads_share_a_bus_and_a_running_loop_is_no_hindrance() -> None:
    with served() as nodes, sync.connect(url_of(nodes)) as bus:
        threads = [threading.Thread(target=bus.publish_many, args=("c", ["x"] * 100)) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(deadline(20))
        assert bus.length("c") == 800

        async def in_a_loop() -> int:
            return bus.length("c")

        assert asyncio.run(in_a_loop()) == 800
        assert {node.connections for node in nodes} == {1}


PROGRAM = """
import logging, os, signal, sys, threading, warnings
from riverbus import sync

logging.getLogger("asyncio").setLevel(logging.ERROR)  # it warns of steps that took long, as on a busy machine
warnings.filterwarnings("ignore", ".*multi-threaded, use of fork")  # from Python 3.12 on, whatever the threads do
bus = sync.connect(sys.argv[1])
"""


def run(nodes: list[Node], text: str, code: int = 0) -> str:
    """A program of its own: what it says on standard output. It says nothing on standard error."""
    command = [sys.executable, "-X", "dev", "-W", "error", "-c", PROGRAM + text, url_of(nodes)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=deadline(30), check=False)
    assert (done.returncode, done.stderr) == (code, "")
    return done.stdout


def test_a_program_may_end_without_closing_anything() -> None:
    text = """
bus.publish("c", "x")
messages = bus.subscribe("c", since="0-0")
print(next(messages).payload)
threading.Thread(target=lambda: list(messages), daemon=True).start()
"""
    with served() as nodes:
        assert run(nodes, text) == "b'x'\n"


def test_a_thread_that_comes_too_late_ends_with_the_program_and_says_nothing() -> None:
    text = """
from riverbus.client import background

def late():
    background._end()
    begun.set()
    bus.publish("c", "x")

begun = threading.Event()
threading.Thread(target=late, daemon=True).start()
begun.wait()
"""
    with served() as nodes:
        assert run(nodes, text) == ""


def test_objects_that_outlive_the_program_may_close_their_bus_and_cannot_publish() -> None:
    """Python runs their `__del__` when it has stopped all threads, so nobody would answer."""
    text = """
class Service:
    def __del__(self):
        try:
            bus.publish("c", "too late")
        except RuntimeError as error:
            print(error)
        messages.close()
        bus.close()
        print("closed")

service = Service()
bus.publish("c", "x")
messages = bus.subscribe("c", since="0-0")
next(messages)
"""
    with served() as nodes:
        said = "the program has ended, and its connections with it: use the bus before that\nclosed\n"
        assert run(nodes, text) == said


def test_on_its_own_thread_a_bus_can_be_closed_and_says_why_it_cannot_be_called() -> None:
    """Python's garbage collector runs `__del__` on any thread."""
    with served() as nodes, sync.connect(url_of(nodes)) as bus:

        async def collect() -> None:
            with pytest.raises(RuntimeError, match="own thread"):
                bus.publish("c", "x")
            bus.close()

        background.run(collect())
        with pytest.raises(Unreachable, match="the bus is closed"):
            bus.publish("c", "x")


def test_a_signal_handler_may_use_the_bus_wherever_it_interrupts_another_call() -> None:
    """A trace function is called at each line, as a signal handler may be."""
    text = """
def trace(modules):
    def interrupt(frame, *_):
        if frame.f_globals["__name__"] in modules:
            bus.length("c")
            calls.append(frame)
        return interrupt

    sys.settrace(interrupt)
    bus.length("c")
    sys.settrace(None)

calls = []
signal.alarm(20)
trace(["riverbus.client.background"])  # while the loop starts
trace(["riverbus.client.background", "concurrent.futures._base", "threading"])
print(len(calls) > 20)
"""
    with served() as nodes:
        assert run(nodes, text) == "True\n"


def test_after_a_fork_parent_and_child_go_on_with_connections_of_their_own() -> None:
    text = """
bus.publish("c", "parent")
messages = bus.subscribe("c", since="0-0")
next(messages)
child = os.fork()
for at in range(50):
    bus.publish("c", "child" if child == 0 else "parent")
if child == 0:
    try:
        messages.get(5)
    except RuntimeError as error:
        print(error, flush=True)
    sys.exit(0)
assert os.waitpid(child, 0)[1] == 0
print(bus.length("c"), sum(1 for _ in range(100) if next(messages)))
"""
    with served() as nodes:
        said = run(nodes, text).splitlines()
        assert said == [
            "the subscription belongs to the parent process: subscribe again, with its positions as `since`",
            "101 100",
        ]


@pytest.mark.full
def test_a_child_that_leaves_its_parents_bus_changes_nothing_for_the_parent(tmp_path: Path) -> None:
    text = f"""
from riverbus.client.background import run
from riverbus.client.embedded_cluster import EmbeddedCluster

with (
    sync.embedded({str(tmp_path)!r}) as embedded,
    sync.connect(run(EmbeddedCluster(1).listen())) as bus,
    bus.group("jobs", "workers") as jobs,
):
    bus.publish("jobs", "1")
    job = next(jobs)
    embedded.publish("c", "1")
    child = os.fork()
    if child == 0:
        signal.alarm(10)
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    embedded.publish("c", "2")
    print(embedded.length("c"), bus.execute("XPENDING", "jobs", "workers")[0])
    jobs.ack(job)
"""
    assert run([], text) == "2 1\n"


def test_an_interrupted_wait_loses_no_message() -> None:
    text = """
def interrupt(*_):
    raise KeyboardInterrupt

signal.signal(signal.SIGALRM, interrupt)
with bus.subscribe("c") as messages:
    for at in range(20):
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.005)
            next(messages)
        except KeyboardInterrupt:
            pass
        bus.publish("c", str(at))
        assert next(messages).payload == b"%d" % at
print("done")
"""
    with served() as nodes:
        assert run(nodes, text) == "done\n"


@pytest.mark.parametrize("kind", ["group", "subscription"])
def test_an_item_that_an_interrupted_call_has_asked_for_goes_to_the_next_call(kind: str) -> None:
    with sync.embedded() as bus:
        items = bus.group("c", "workers") if kind == "group" else bus.subscribe("c", since="0-0")
        with items, pytest.MonkeyPatch.context() as patch:
            start = background.start

            def interrupted(work: Coroutine[Any, Any, None]) -> None:
                start(work)
                raise KeyboardInterrupt

            bus.publish("c", "1")
            patch.setattr(background, "start", interrupted)
            with pytest.raises(KeyboardInterrupt):
                next(items)
            patch.undo()
            message = items.get(5)
            assert message is not None
            assert message.payload == b"1"


def test_an_interrupt_ends_a_program_that_waits() -> None:
    text = """
messages = bus.subscribe("c")
with messages:
    print("waits", flush=True)
    next(messages)
"""
    with served() as nodes:
        command = [sys.executable, "-c", PROGRAM + text, url_of(nodes)]
        heed = partial(signal.signal, signal.SIGINT, signal.SIG_DFL)  # a shell in the background ignores it for all
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, preexec_fn=heed) as program:
            assert program.stdout is not None
            program.stdout.readline()
            os.kill(program.pid, signal.SIGINT)
            _, errors = program.communicate(timeout=deadline(20))
        assert program.returncode == -signal.SIGINT
        assert errors.splitlines()[-1] == b"KeyboardInterrupt"


@pytest.mark.full
def test_a_cluster_of_which_only_the_url_is_kept_outlasts_the_garbage_collector() -> None:
    text = """
import gc
from riverbus.client.background import run
from riverbus.client.embedded_cluster import EmbeddedCluster

url = run(EmbeddedCluster(1).listen())
gc.collect()
with sync.connect(url) as bus:
    bus.publish("c", "1")
    print(bus.length("c"))
"""
    assert run([], text) == "1\n"
