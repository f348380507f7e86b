"""At real nodes, workers and edges, a plain subscriber either receives everything or is disconnected, as on Redis."""

import asyncio
from contextlib import AsyncExitStack
from time import monotonic

import pytest
from redis.asyncio import Connection
from redis.exceptions import ConnectionError as LostConnection

from riverbus import limits
from riverbus.sim.checkers import ChannelHistory, Event
from riverbus.sim.subscriber_checker import PLAIN, everything_or_disconnected
from tests.faults.test_one_history import connected, exchange
from tests.kit.cluster import make_cluster, running, supervised
from tests.kit.edges import with_edges
from tests.kit.redis_server import redis_server

pytestmark = pytest.mark.full

LAST = b"last"
BEYOND_BACKLOG = limits.SUBSCRIBER_BACKLOG_BYTES + 48 * limits.MIB  # and beyond the history and the kernel's buffers


class Run:
    """Subscribers that read nothing until all messages have been published."""

    def __init__(self, stack, channel="news"):
        self.stack, self.history = stack, ChannelHistory(channel)
        self.subscribers: list[Connection] = []

    def note(self, client, operation, value=None, invoked=None):
        now = monotonic()
        self.history.add(Event(invoked or now, now, str(client), operation, self.history.name, value))

    async def subscribe(self, ports):
        for connection in await connected(self.stack, ports):
            await exchange(connection, [("SUBSCRIBE", self.history.name)])
            connection._writer.transport.pause_reading()
            self.note(len(self.subscribers), "subscribe", PLAIN)
            self.subscribers.append(connection)

    async def send(self, port, count, size=0, command_of=None):
        """Publishes `count` numbered messages and then LAST, or sends the commands that cause those messages."""
        [connection] = await connected(self.stack, [port])
        command_of = command_of or (lambda value: ("PUBLISH", self.history.name, value.ljust(size)))
        values, step = [*(b"%d" % number for number in range(count)), LAST], min(2000, limits.MIB // max(size, 1))
        for some in [values[at : at + step] for at in range(0, len(values), step)]:
            invoked = monotonic()
            replies = await exchange(connection, [command_of(value) for value in some])
            assert not [reply for reply in replies if isinstance(reply, Exception)]
            for value in some:
                self.note("publisher", "publish", value, invoked)

    async def read(self, number):
        """Returns how many messages the subscriber receives before LAST, or None if it is disconnected."""
        connection, count = self.subscribers[number], 0
        connection._writer.transport.resume_reading()
        try:
            async with asyncio.timeout(120):
                while (value := (await connection.read_response())[-1].rstrip()) != LAST:
                    self.note(number, "deliver", value)
                    count += 1
        except LostConnection:
            self.note(number, "end")
            return None
        self.note(number, "deliver", LAST)
        return count

    def violations(self):
        return list(everything_or_disconnected(self.history))


async def late_readers(ports, count, size=0, channel="news", command_of=None):
    """Returns what `Run.read` returns for a subscriber at each port, and the violations of rule C35."""
    async with AsyncExitStack() as stack:
        run = Run(stack, channel)
        await run.subscribe(ports)
        await run.send(ports[0], count, size, command_of)
        return [await run.read(number) for number in range(len(ports))], run.violations()


async def check_late_readers(ports):
    everyone = len(ports)
    assert await late_readers(ports, 100_000, 100) == ([100_000] * everyone, [])
    async with AsyncExitStack() as stack:
        [admin] = await connected(stack, ports[:1])
        assert await exchange(admin, [("CONFIG", "SET", "notify-keyspace-events", "E$")]) == [b"OK"]
    events = await late_readers(ports, 40_000, 0, "__keyevent@0__:set", lambda key: ("SET", key.ljust(200), "v"))
    assert events == ([40_000] * everyone, [])
    assert await late_readers(ports, 310, 100 * limits.KIB) == ([310] * everyone, [])
    assert await late_readers(ports, BEYOND_BACKLOG // 100_000, 100_000) == ([None] * everyone, [])


@pytest.mark.needs("redis-server")
async def test_late_readers_of_redis(tmp_path):
    with redis_server(tmp_path) as port:
        await check_late_readers([port])


async def test_late_readers_of_nodes_workers_and_edges(tmp_path):
    async with with_edges(tmp_path, config="[node]\nworkers = 1\n") as (cluster, [edge]):
        await check_late_readers([cluster.nodes[0].resp_port, cluster.nodes[0].resp_port, edge.resp_port])


async def test_stalled_subscribers_share_one_backlog(tmp_path):
    async with running(tmp_path, 1, config="") as cluster, AsyncExitStack() as stack:
        [node] = cluster.nodes
        run = Run(stack)
        await run.subscribe([node.resp_port] * 300)
        before = node.rss_bytes()
        await run.send(node.resp_port, 30_000, 1000)
        assert node.rss_bytes() - before < 300 * limits.MIB  # private copies would take 9 GB
        assert [await run.read(number) for number in (0, 299)] == [30_000] * 2


async def test_a_subscriber_that_stays_connected_after_a_loss_is_found(tmp_path):
    cluster = make_cluster(tmp_path, 1, config="")
    [node] = cluster.nodes
    node.program = "tests.faults.planted_node", "a subscriber that missed messages stays connected"
    async with supervised(cluster):
        _, [violation] = await late_readers([node.resp_port], BEYOND_BACKLOG // 100_000, 100_000)
        assert "stayed connected, and missed" in violation
