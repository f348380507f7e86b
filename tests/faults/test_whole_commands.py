"""Long commands and transactions are atomic at real nodes, workers and edges, as they are on Redis."""

import asyncio
from contextlib import AsyncExitStack
from itertools import groupby

import pytest

from tests.faults.test_one_history import connected, exchange
from tests.kit.edges import with_edges
from tests.kit.redis_server import redis_server

pytestmark = pytest.mark.full

COUNT = 5000
READS_MAX = 10_000
NAMES = [f"k{number}" for number in range(COUNT)]
IDS = [f"1-{number + 1}" for number in range(COUNT)]
STRINGS = ("MSET", *[word for name in NAMES for word in (name, "v")])
SCORES = [("ZADD", "z", *[word for at in range(start, 40_000, 40) for word in (at, at)]) for start in range(40)]
STREAM = [("DEL", "s"), *[("XADD", "s", id_, "f", "v") for id_ in IDS], ("XGROUP", "CREATE", "s", "g", "0")]


async def seen_during(writer, reader, write, read):
    """Returns the different replies to a read that is repeated before, during and after a write."""
    seen = [(await exchange(reader, read))[-1]]
    writing = asyncio.ensure_future(exchange(writer, [write]))
    while not writing.done() and len(seen) < READS_MAX:
        seen.append((await exchange(reader, read))[-1])
    await writing
    seen.append((await exchange(reader, read))[-1])
    return [reply for reply, _ in groupby(seen)]


async def check_commands(ports):
    async with AsyncExitStack() as stack:
        writer, reader = await connected(stack, ports)
        both = [("EXISTS", NAMES[0], NAMES[-1])]
        assert await seen_during(writer, reader, STRINGS, both) == [0, 2]
        assert await seen_during(writer, reader, ("DEL", *NAMES), both) == [2, 0]
        each = [("MULTI",), *[("EXISTS", name) for name in NAMES], ("EXEC",)]
        assert await seen_during(writer, reader, STRINGS, each) == [[0] * COUNT, [1] * COUNT]

        await exchange(writer, [*SCORES, *STREAM])
        removal = "ZREMRANGEBYRANK", "z", 0, 19_999
        assert await seen_during(writer, reader, removal, [("ZCARD", "z")]) == [40_000, 20_000]
        for after in ">", "0":
            [[(_, entries)]] = await exchange(writer, [("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", after)])
            assert [id_.decode() for id_, _ in entries] == IDS
        seen = await seen_during(writer, reader, ("XACK", "s", "g", *IDS), [("XPENDING", "s", "g")])
        assert [count for count, *_ in seen] == [COUNT, 0]
        assert await seen_during(writer, reader, ("XDEL", "s", *IDS), [("XLEN", "s")]) == [COUNT, 0]
        await exchange(writer, [("FLUSHALL",)])


async def check_messages(ports):
    """Two clients publish a transaction each at the same time. A subscriber gets one after the other."""
    async with AsyncExitStack() as stack:
        *publishers, subscriber = await connected(stack, [*ports, ports[0]])
        await exchange(subscriber, [("PSUBSCRIBE", "news.*")])
        for number, publisher in enumerate(publishers):
            await exchange(publisher, [("MULTI",), *[("PUBLISH", f"news.{at % 7}", number) for at in range(COUNT)]])
        await asyncio.gather(*[exchange(publisher, [("EXEC",)]) for publisher in publishers])
        senders = [(await subscriber.read_response())[-1] for _ in range(2 * COUNT)]
        assert [len(list(run)) for _, run in groupby(senders)] == [COUNT, COUNT]


@pytest.mark.needs("redis-server")
async def test_they_are_atomic_on_redis(tmp_path):
    with redis_server(tmp_path) as port:
        await check_commands([port, port])
        await check_messages([port, port])


async def test_they_are_atomic_at_nodes_workers_and_edges(tmp_path):
    async with with_edges(tmp_path, config="[node]\nworkers = 1\n") as (cluster, [edge]):
        for ports in [edge.resp_port, cluster.nodes[0].resp_port], [node.resp_port for node in cluster.nodes[1:]]:
            await check_commands(ports)
            await check_messages(ports)
