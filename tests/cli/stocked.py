"""A real cluster that holds something of every kind, with a worker, an edge, and clients that stay connected."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from typing import NamedTuple

from redis.asyncio import Redis

from riverbus.conformance.pusher.site import connected, site_of
from tests.kit.cluster import Cluster, Node, make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.edges import home_of, new_edge, take_edges
from tests.runtime.workers.servers import app, join

TOKEN = "the token of the operator"
ODD = b"odd\xff\x00\n\x1b[2J \\"  # no UTF-8, and what a terminal or a line would take for its own
TYPED = b"typed\xff\x1b[2J\t\\"  # the same, as far as an argument of a process can be
CONFIG = f"""
[admin]
operator_token = "{TOKEN}"
[[channel]]
match = "memory*"
storage = "memory"
[[channel]]
match = "disk*"
storage = "disk"
streams = "shared"
[[channel]]
match = "apart*"
streams = "apart"
{app(1)}
"""
STREAMS = (b"memory.jobs", b"disk.jobs", b"apart.jobs", ODD + b"stream")
CHANNELS = (b"chat", b"disk.chat", b"apart.chat", TYPED, ODD)


class Stocked(NamedTuple):
    cluster: Cluster
    edge: Node
    pusher_url: str


@asynccontextmanager
async def stocked(path, python):
    """`python` is that of the release which the nodes run."""
    cluster = make_cluster(path, 3, 2, CONFIG)
    cluster.node(1).arguments += ["--workers", "1"]
    for node in cluster.nodes:
        take_edges(node)
    edge = new_edge(path, 101, [home_of(cluster.node(2))])
    for node in (*cluster.nodes, edge):
        node.python = python
    pusher_url = f"http://key1:{'s' * 20}@127.0.0.1:{cluster.node(1).http_port}/apps/1"
    async with supervised(Cluster([*cluster.nodes, edge])), AsyncExitStack() as stack:

        async def client(node, **options):
            return await stack.enter_async_context(Redis(host="127.0.0.1", port=node.resp_port, **options))

        for node, name in ((cluster.node(1), "durable:billing"), (cluster.node(2), "reader"), (edge, "distant")):
            subscriber = await stack.enter_async_context((await client(node, client_name=name)).pubsub())
            await subscriber.subscribe(*CHANNELS)
            await subscriber.psubscribe(b"*\xff*")
            for _ in range(len(CHANNELS) + 1):
                assert await subscriber.get_message(timeout=deadline(30))
        for database in (0, 3):
            await _store(await client(cluster.node(2), db=database))
        await _publish_and_configure(await client(edge))
        await join(await stack.enter_async_context(connected(site_of(pusher_url))), "presence-room", "zoë\x1b")
        blocked = asyncio.create_task((await client(cluster.node(2), socket_timeout=None)).blpop([ODD + b"empty"]))
        stack.callback(blocked.cancel)
        yield Stocked(cluster, edge, pusher_url)


async def _store(redis):
    pipeline = redis.pipeline(transaction=False)
    for name in (b"plain", ODD):
        pipeline.set(name + b"string", ODD).set(name + b"expiring", ODD, ex=3600)
        pipeline.hset(name + b"hash", ODD, ODD).sadd(name + b"set", ODD)
        pipeline.zadd(name + b"sorted", {ODD: float("inf")}).rpush(name + b"list", ODD)
    for stream in STREAMS:
        for number in (1, 2, 3):
            pipeline.xadd(stream, {b"job": number, ODD: ODD}, id=f"{number}-0")
        for group, consumer in ((b"workers", b"ann"), (ODD, ODD)):
            pipeline.xgroup_create(stream, group, "0").xreadgroup(group, consumer, {stream: ">"}, count=2)
    await pipeline.execute()


async def _publish_and_configure(redis):
    for channel in CHANNELS:
        for message in (b"hello", ODD):
            await redis.publish(channel, message)
    await redis.evalsha(await redis.script_load("return redis.call('SET', KEYS[1], 1)"), 1, "scripted")
    await redis.execute_command("ACL", "SETUSER", "ann", "on", ">hers", "+@read", b"~odd\xff*", b"&odd\xff*")
    await redis.execute_command("ACL", "SETUSER", "zoë", "on", ">theirs", "+ping")
    await redis.execute_command("BUS.RULE", "SET", "orders.*", "AGE", "7d", "STORAGE", "disk")
