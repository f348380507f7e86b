"""Random mixed pipelines get redis-server's replies from a cluster with one shard, where they travel as sequences.

They have errors, large replies, cold streams, transactions, SELECT and scripts that the leader sends back.
RIVERBUS_DIFFERENTIAL_SEED=<seed> draws other ones.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import closing
from functools import partial
from itertools import product

import pytest

from riverbus.conformance.redis.server import Wire
from tests.clients.random_commands import KEYS
from tests.clients.random_pipelines import RESTRICTED, PipelineGenerator, cold_streams, lines
from tests.clients.test_differential import Comparison, Pair
from tests.kit.cluster import Cluster, Node, running
from tests.kit.redis_server import redis_server
from tests.kit.waiting import until

pytestmark = pytest.mark.needs("redis-server")

ROUNDS = list(product(("leader", "follower"), (2, 3), ("default", "restricted")))
DEPENDENT_PAIRS = 30
FLUSH_SOON = '[limits]\nsnapshot_age = "1s"\n'
CLEARING = [*lines("SELECT 1; FLUSHDB; SELECT 0"), [b"DEL", *KEYS]]  # the cold streams stay


async def sent_back_scripts(node: Node) -> int:
    status = await node.status()
    return status["sessions"]["slow_path_scripts"].get("needs_node", 0)


async def applied_index(node: Node) -> int:
    status = await node.status()
    return status["shards"][0]["applied"]


async def fill_cold_streams(cluster: Cluster, redis_port: int) -> None:
    """Gives each round streams of its own, and restarts the nodes, which then have them only on disk."""

    async def has_disk_space() -> bool:
        status = await cluster.node(1).status()
        return status["history"]["stored_bytes_max"] > 0

    await until(has_disk_space, "new streams go to the disk")
    with closing(Pair(cluster.node(1).resp_port, redis_port, 2)) as pair:
        comparison = Comparison(pair, PipelineGenerator, 0)
        for number in range(len(ROUNDS)):
            await asyncio.to_thread(comparison.send, cold_streams(number))
        filled_at = await applied_index(cluster.node(1))
        await asyncio.to_thread(comparison.send, [[b"ACL", b"SETUSER", b"restricted", *RESTRICTED]])

    async def are_flushed() -> bool:
        return all(status["shards"][0]["snapshot"] >= filled_at for status in await cluster.statuses())

    await until(are_flushed, "all nodes have a snapshot with the streams")
    with closing(Wire(cluster.node(1).resp_port)) as wire:  # a start uses only a snapshot that its log on disk names
        for _ in range(2):
            wire.ask(b"DEL", b"missing")
            await cluster.wait_converged()
    await asyncio.gather(*[node.kill() for node in cluster.nodes])
    await cluster.start()
    await cluster.wait_ready()
    for status in await cluster.statuses():
        assert status["history"]["trees"] > 0


async def compare_at(node: Node, comparison: Comparison, count: int) -> None:
    """Compares the replies to so many commands, and asserts that they have taken the ways of a sequence."""
    sent_back_before = await sent_back_scripts(node)
    await asyncio.to_thread(comparison.run_epoch, count)
    assert comparison.listed.total() < count / 10
    assert await sent_back_scripts(node) > sent_back_before

    await asyncio.to_thread(comparison.send, lines("UNWATCH"))
    index_before = await applied_index(node)
    await asyncio.to_thread(comparison.send, lines("INCR {k}count; GET {k}count") * DEPENDENT_PAIRS)
    assert await applied_index(node) - index_before < DEPENDENT_PAIRS / 2


@pytest.mark.timeout(600)
async def test_random_mixed_pipelines_get_the_same_replies(tmp_path, is_long) -> None:
    seed = int(os.environ.get("RIVERBUS_DIFFERENTIAL_SEED", 0))
    with redis_server(tmp_path, "--hz", "500") as redis_port:  # it notices timeouts so often
        async with running(tmp_path, count=3, shards=1, config=FLUSH_SOON) as cluster:
            await fill_cold_streams(cluster, redis_port)
            for number, (role, protocol, user) in enumerate(ROUNDS):
                print(f"seed {seed}, at the {role}, in RESP{protocol}, as the {user} user")
                leader = await cluster.busiest_leader()
                node = leader if role == "leader" else next(each for each in cluster.nodes if each is not leader)
                generator = partial(PipelineGenerator, cold_set=number)
                with closing(Pair(node.resp_port, redis_port, protocol)) as pair:
                    comparison = Comparison(pair, generator, seed * len(ROUNDS) + number)
                    await asyncio.to_thread(comparison.send, [*CLEARING, *lines(f"AUTH {user} any")])
                    await compare_at(node, comparison, 5_000 if is_long else 700)
            await cluster.wait_converged()
