"""redis-py as a subscriber with a `durable:` name and no other change, cut off and moved from node to node under load.

It knows one host name with three addresses, as a DNS name has them, and goes to another node when one is dead. What it
got is compared with the history: nothing is missing, nothing is out of order but where it went back after a break, and
no connection repeats what the bus had saved before it began. How much does come twice depends on the machine's speed,
so it is only printed. tests/core/delivery/durable checks the time between saves on a fake clock.
"""

from __future__ import annotations

import asyncio
import random
import socket
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis
from redis.exceptions import RedisError

import riverbus
from riverbus.client.values import id_from_bytes
from riverbus.messages import ID_MIN, MessageId
from tests.kit.cluster import READY_S, Cluster, Node, make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.plugin import variation
from tests.kit.ports import free_ports
from tests.kit.waiting import keep_up, pace, until

pytestmark = pytest.mark.full

HOST = "riverbus.test"
CHANNELS = ("c", "d.1", "d.2")  # the first by name, the others by pattern
RATE = 2000
BURST = 20
UNANSWERED_MAX = 10 * RATE  # more than any failover keeps waiting

History = dict[str, dict[bytes, MessageId]]  # the ids by channel and payload, in order


class Plan(NamedTuple):
    disconnects: int
    kills: int
    pause_s: float


SHORT, LONG = Plan(10, 2, 0.5), Plan(100, 10, 1.0)


class Mark(NamedTuple):
    """How far the subscriber and the file of saving_node.py have come."""

    received: int
    saved_bytes: int


def saved_offsets(saves: bytes) -> dict[str, MessageId]:
    offsets = dict.fromkeys(CHANNELS, ID_MIN)
    *whole_lines, _ = saves.split(b"\n")
    for channel, id_ in map(bytes.split, whole_lines):
        offsets[channel.decode()] = max(offsets[channel.decode()], id_from_bytes(id_))
    return offsets


@contextmanager
def one_name_for(port: int, count: int, on_lookup: Callable[[], None]) -> Iterator[None]:
    """`riverbus.test` has the addresses 127.0.0.1 and up, in another order each time, as a name server gives them."""
    real = socket.getaddrinfo

    def resolve(host: Any, *rest: Any, **more: Any) -> Any:
        if host != HOST:
            return real(host, *rest, **more)
        on_lookup()
        addresses = [f"127.0.0.{number}" for number in range(1, count + 1)]
        random.shuffle(addresses)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port)) for address in addresses]

    socket.getaddrinfo = resolve
    try:
        yield
    finally:
        socket.getaddrinfo = real


class Subscriber(threading.Thread):
    """The program of a user. Everything but the client's name is as it would be with Redis."""

    def __init__(self, port: int, saves: Path) -> None:
        super().__init__(daemon=True)
        self.saves = saves
        self.marks: list[Mark] = []  # one before each connection, and one at the end
        self.client = redis.Redis(host=HOST, port=port, client_name="durable:billing")
        self.pubsub: Any = self.client.pubsub()
        self.got: list[tuple[str, bytes]] = []
        self.confirmations = 0
        self.is_stopping = False
        self.failure: Exception | None = None

    def run(self) -> None:
        try:
            self.pubsub.subscribe("c")
            self.pubsub.psubscribe("d.*")
            while not self.is_stopping:
                message = self.pubsub.get_message(timeout=0.2)
                if message is None:
                    continue
                if message["type"] in ("message", "pmessage"):
                    self.got.append((message["channel"].decode(), message["data"]))
                else:
                    self.confirmations += 1
        except (RedisError, OSError) as error:
            self.failure = error
        finally:
            self.mark()
            self.pubsub.close()
            self.client.close()

    def mark(self) -> None:
        self.marks.append(Mark(len(self.got), self.saves.stat().st_size))

    def cut(self) -> None:
        """From the client's side, in the middle of whatever it does."""
        connection: Any = self.pubsub.connection
        client_socket = connection._sock if connection is not None else None
        if client_socket is not None:
            try:
                client_socket.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass  # it is just away


@asynccontextmanager
async def subscribing(port: int, saves: Path) -> AsyncIterator[Subscriber]:
    subscriber = Subscriber(port, saves)
    with one_name_for(port, 3, subscriber.mark):
        subscriber.start()
        try:
            await until(lambda: subscriber.confirmations >= 2, "the subscriber is confirmed")
            yield subscriber
        finally:
            subscriber.is_stopping = True
            await asyncio.to_thread(subscriber.join, deadline(READY_S))
            assert subscriber.failure is None, subscriber.failure


async def publish(url: str, is_over: asyncio.Event) -> int:
    """Offers RATE messages a second whether or not those before are answered, and catches up with what it could not
    offer in time. Numbered: one effect each, whatever dies. Returns how many, all of them answered."""
    loop = asyncio.get_running_loop()
    count = 0
    begun = loop.time()
    async with riverbus.connect(url, deadline=30.0) as bus, asyncio.TaskGroup() as bursts:
        unanswered: set[asyncio.Task[None]] = set()

        async def publish_burst(first: int) -> None:
            names = [CHANNELS[(first + at) % len(CHANNELS)] for at in range(BURST)]
            await asyncio.gather(*(bus.publish(name, b"%d" % (first + at)) for at, name in enumerate(names)))

        while not is_over.is_set():
            if len(unanswered) * BURST >= UNANSWERED_MAX:
                await asyncio.wait(unanswered, return_when=asyncio.FIRST_COMPLETED)
            burst = bursts.create_task(publish_burst(count))
            unanswered.add(burst)
            burst.add_done_callback(unanswered.discard)
            count += BURST
            await pace(max(0.0, begun + count / RATE - loop.time()))
    return count


async def kill_clients(node: Node, port: int) -> None:
    """As an operator would: CLIENT KILL."""
    client = redis.Redis(host=f"127.0.0.{node.id}", port=port)
    try:
        await asyncio.to_thread(client.execute_command, "CLIENT", "KILL", "TYPE", "pubsub")
    except RedisError:
        pass
    finally:
        client.close()


async def break_things(plan: Plan, cluster: Cluster, port: int, subscriber: Subscriber) -> None:
    draw = random.Random(1)
    every = plan.disconnects // plan.kills
    for number in range(plan.disconnects):
        await pace(plan.pause_s * draw.uniform(0.3, 1.0))
        if number % 2:
            subscriber.cut()
        else:
            await asyncio.gather(*(kill_clients(node, port) for node in cluster.nodes if node.process is not None))
        if number % every == every - 1:
            await pace(plan.pause_s)
            await until_saved(port, subscriber.saves)
            victim = await _node_of(cluster, subscriber)
            await pace(plan.pause_s * draw.random())  # so that the node dies at any time between two saves
            await victim.kill()
            await keep_up("the outage", 2 * plan.pause_s)
            await victim.start()
            await victim.wait_ready()
        assert subscriber.failure is None, subscriber.failure


async def until_saved(port: int, saves: Path) -> None:
    """Waits until the saved offsets have passed all that is published by now."""
    async with riverbus.connect(f"redis://127.0.0.1:{port}", deadline=deadline(READY_S)) as bus:

        async def last_id(channel: str) -> MessageId:
            newest = "XREVRANGE", channel, "+", "-", "COUNT", 1, "CHANNEL"
            [(id_, _)] = await until(lambda: bus.execute(*newest, is_read=True), f"{channel} has a message")
            return id_from_bytes(id_)

        ends = {channel: await last_id(channel) for channel in CHANNELS}

    def has_passed() -> bool:
        return all(offset >= ends[channel] for channel, offset in saved_offsets(saves.read_bytes()).items())

    await until(has_passed, "the saved offsets advance")


async def _node_of(cluster: Cluster, subscriber: Subscriber) -> Node:
    """The node that the subscriber is connected to."""
    found: list[str] = []

    def is_connected() -> bool:
        connection: Any = subscriber.pubsub.connection
        try:
            found[:] = [connection._sock.getpeername()[0]]
        except OSError, AttributeError:
            return False
        return True

    await until(is_connected, "the subscriber is connected")
    return cluster.node(int(found[0].rpartition(".")[2]))


def compare(got: list[tuple[str, bytes]], history: History) -> int:
    """Asserts that nothing is missing and all is in order; returns how much came twice."""
    twice = 0
    for channel, payloads in history.items():
        places = {payload: at for at, payload in enumerate(payloads)}
        newest = -1
        last = -1
        for name, payload in got:
            if name != channel:
                continue
            at = places[payload]
            assert at == last + 1 or at <= newest, f"{channel}: after {last}, with {newest} known, came {at}"
            twice += at <= newest
            last = at
            newest = max(newest, at)
        assert newest == len(payloads) - 1, f"{channel}: the end is missing"
    return twice


def check_resumes(subscriber: Subscriber, history: History) -> None:
    saves = subscriber.saves.read_bytes()
    for begin, end in pairwise(subscriber.marks):
        offsets = saved_offsets(saves[: begin.saved_bytes])
        for channel, payload in subscriber.got[begin.received : end.received]:
            assert history[channel][payload] > offsets[channel], f"{channel} went back behind its saved offset"


async def read_history(url: str) -> History:
    found: History = {}
    async with riverbus.connect(url, deadline=deadline(READY_S)) as bus:
        for channel in CHANNELS:
            messages = await bus.history(channel)
            found[channel] = {message.payload: message.id for message in messages}
            assert len(found[channel]) == len(messages), "a publish had two effects"
    return found


@pytest.mark.timeout(600)
@pytest.mark.parametrize("shards", [variation(1), 4])
async def test_a_durable_subscriber_misses_nothing_over_disconnects_and_node_kills(
    shards: int, is_long: bool, tmp_path: Path
) -> None:
    cluster = make_cluster(tmp_path, shards=shards)
    [port] = free_ports(1)
    plan = LONG if is_long else SHORT
    saves = tmp_path / "saves"
    for node in cluster.nodes:
        node.program = "tests.faults.saving_node", str(saves), ",".join(CHANNELS)
        node.arguments[node.arguments.index("--resp") + 1] = f"127.0.0.{node.id}:{port}"
    async with supervised(cluster):
        async with subscribing(port, saves) as subscriber:
            history, rate = await follow(plan, cluster, port, subscriber)
        twice = compare(subscriber.got, history)
        check_resumes(subscriber, history)
    print(
        f"\n{len(subscriber.got) - twice} messages ({rate:.0f}/s; {RATE}/s were wanted),"
        f" {plan.disconnects} forced disconnects, {plan.kills} node kills,"
        f" {subscriber.confirmations // 2} subscriptions: no gap; {twice} came twice"
    )
    assert len(subscriber.marks) >= plan.kills + 2, "each kill makes the subscriber resume"
    assert rate >= 0.95 * RATE or plan is SHORT


async def follow(plan: Plan, cluster: Cluster, port: int, subscriber: Subscriber) -> tuple[History, float]:
    """Publishes during the faults, and waits for the subscriber. Returns the history, and the messages a second."""
    is_over = asyncio.Event()
    url = "redis://" + ",".join(f"127.0.0.{node.id}:{port}" for node in cluster.nodes)
    begun = asyncio.get_running_loop().time()
    async with asyncio.TaskGroup() as tasks:
        publishing = tasks.create_task(publish(url, is_over))
        await break_things(plan, cluster, port, subscriber)
        is_over.set()
    count = publishing.result()
    rate = count / (asyncio.get_running_loop().time() - begun)
    history = await read_history(url)
    assert sum(map(len, history.values())) == count
    ends = {(channel, next(reversed(payloads))) for channel, payloads in history.items()}
    await until(lambda: ends <= set(subscriber.got) or subscriber.failure is not None, "all arrived", READY_S)
    return history, rate
