"""redis-py as a subscriber with a `durable:` name and no other change, cut off and moved from node to node under load.

It knows one host name with three addresses, as a DNS name has them, and goes to another node when one is dead. What it
got is compared with the history: nothing is missing, nothing is out of order but where it went back after a break, and
what came twice is within the bound of docs/reference/durable-names.md, which is printed.
"""

from __future__ import annotations

import asyncio
import random
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis
from redis.exceptions import RedisError

import riverbus
from tests.kit.cluster import READY_S, Cluster, Node, make_cluster, supervised
from tests.kit.plugin import variation
from tests.kit.ports import free_ports
from tests.kit.waiting import keep_up, pace, until

pytestmark = pytest.mark.full

HOST = "riverbus.test"
CHANNELS = ("c", "d.1", "d.2")  # the first by name, the others by pattern
RATE = 2000
BURST = 20
UNANSWERED_MAX = 10 * RATE  # more than any failover keeps waiting
SAVE_S = 0.25  # the default of durable.save


class Plan(NamedTuple):
    disconnects: int
    kills: int
    pause_s: float


SHORT, LONG = Plan(10, 2, 0.5), Plan(100, 10, 1.0)


@contextmanager
def one_name_for(port: int, count: int) -> Iterator[None]:
    """`riverbus.test` has the addresses 127.0.0.1 and up, in another order each time, as a name server gives them."""
    real = socket.getaddrinfo

    def resolve(host: Any, *rest: Any, **more: Any) -> Any:
        if host != HOST:
            return real(host, *rest, **more)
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

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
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

    def cut(self) -> None:
        """From the client's side, in the middle of whatever it does."""
        connection: Any = self.pubsub.connection
        client_socket = connection._sock if connection is not None else None
        if client_socket is not None:
            try:
                client_socket.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass  # it is just away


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
            victim = await _node_of(cluster, subscriber)
            await pace(plan.pause_s)
            await victim.kill()
            await keep_up("the outage", 2 * plan.pause_s)
            await victim.start()
            await victim.wait_ready()
        assert subscriber.failure is None, subscriber.failure


async def _node_of(cluster: Cluster, subscriber: Subscriber) -> Node:
    """The node that the subscriber is connected to."""
    found: list[str] = []

    def is_connected() -> bool:
        connection: Any = subscriber.pubsub.connection
        try:
            found[:] = [connection._sock.getpeername()[0]]
        except (OSError, AttributeError):
            return False
        return True

    await until(is_connected, "the subscriber is connected")
    return cluster.node(int(found[0].rpartition(".")[2]))


def compare(got: list[tuple[str, bytes]], history: dict[str, list[bytes]]) -> int:
    """Asserts that nothing is missing and all is in order; returns how much came twice."""
    twice = 0
    for channel, payloads in history.items():
        places = {payload: at for at, payload in enumerate(payloads)}
        assert len(places) == len(payloads), "a publish had two effects"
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


async def read_history(port: int, node: Node) -> dict[str, list[bytes]]:
    client = redis.asyncio.Redis(host=f"127.0.0.{node.id}", port=port)
    found: dict[str, list[bytes]] = {}
    try:
        for channel in CHANNELS:
            rows: Any = await client.xrange(channel)
            found[channel] = [fields[b"message"] for _, fields in rows]
    finally:
        await client.aclose()
    return found


@pytest.mark.timeout(600)
@pytest.mark.parametrize("shards", [variation(1), 4])
async def test_a_durable_subscriber_misses_nothing_over_disconnects_and_node_kills(
    shards: int, is_long: bool, tmp_path: Path
) -> None:
    cluster = make_cluster(tmp_path, shards=shards)
    [port] = free_ports(1)
    for node in cluster.nodes:
        node.arguments[node.arguments.index("--resp") + 1] = f"127.0.0.{node.id}:{port}"
    async with supervised(cluster):
        with one_name_for(port, 3):
            await follow(LONG if is_long else SHORT, cluster, port)


async def follow(plan: Plan, cluster: Cluster, port: int) -> None:
    subscriber = Subscriber(port)
    subscriber.start()
    await until(lambda: subscriber.confirmations >= 2, "the subscriber is confirmed")
    is_over = asyncio.Event()
    url = "redis://" + ",".join(f"127.0.0.{node.id}:{port}" for node in cluster.nodes)
    begun = asyncio.get_running_loop().time()
    publishing = asyncio.create_task(publish(url, is_over))
    await break_things(plan, cluster, port, subscriber)
    is_over.set()
    count = await publishing
    rate = count / (asyncio.get_running_loop().time() - begun)
    history = await read_history(port, cluster.nodes[0])
    assert sum(map(len, history.values())) == count
    ends = {(channel, payloads[-1]) for channel, payloads in history.items()}
    await until(lambda: ends <= set(subscriber.got[-5000:]) or subscriber.failure is not None, "all arrived", READY_S)
    subscriber.is_stopping = True
    await asyncio.to_thread(subscriber.join, READY_S)
    assert subscriber.failure is None, subscriber.failure
    twice = compare(subscriber.got, history)
    bound = int(plan.kills * RATE * 2 * SAVE_S + (plan.disconnects + plan.kills) * RATE * 0.05)
    print(
        f"\n{count} messages ({rate:.0f}/s; {RATE}/s were wanted), {plan.disconnects} forced disconnects,"
        f" {plan.kills} node kills,"
        f" {subscriber.confirmations // 2} subscriptions: no gap; {twice} came twice, the bound is {bound}"
    )
    assert twice <= bound
    assert rate >= 0.95 * RATE or plan is SHORT
