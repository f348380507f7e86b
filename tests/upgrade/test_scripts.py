"""Scripts share keys across nodes of this release and of the one before. `make upgrade` runs it."""

import asyncio
from pathlib import Path

import pytest
import redis.asyncio

from tests.kit.cluster import make_cluster, operate, supervised, until
from tests.kit.programs import need
from tests.upgrade.test_rolling_upgrade import BEFORE, THIS, install

SCRIPT = "local ticket = redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], ticket) return ticket"
CALLERS, CALLS = 2, 10  # at each node; of each caller


def client_of(node):
    return redis.asyncio.Redis(host="127.0.0.1", port=node.resp_port)


async def take_tickets(cluster):
    async def caller(node):
        async with client_of(node) as client:
            return [await client.register_script(SCRIPT)(["count", "tickets"]) for _ in range(CALLS)]

    return [ticket for some in await asyncio.gather(*map(caller, cluster.nodes * CALLERS)) for ticket in some]


async def deletes_many(node):
    async with client_of(node) as client, client.pipeline() as transaction:
        for number in range(5000):
            transaction.delete(f"key:{number}")
        try:
            return await transaction.execute() == [0] * 5000
        except redis.ResponseError:
            return False


@pytest.mark.long
async def test_each_script_takes_effect_once_and_the_limits_rise_at_the_end(tmp_path):
    need(Path(BEFORE.python))
    cluster = make_cluster(tmp_path)
    for node in cluster.nodes:
        node.program, node.python = BEFORE
    async with supervised(cluster):
        first, tickets = cluster.nodes[0], await take_tickets(cluster)
        for node in cluster.nodes:
            await install(THIS, node)
            tickets += await take_tickets(cluster)
            assert not await deletes_many(first)
        await operate(first, "upgrade", "finalize")
        tickets += await take_tickets(cluster)
        await until(lambda: deletes_many(first), "a long transaction is taken")
        async with client_of(first) as client:
            stored = list(map(int, await client.lrange("tickets", 0, -1)))
        assert sorted(tickets) == stored == list(range(1, 5 * len(cluster.nodes) * CALLERS * CALLS + 1))
        await cluster.wait_converged()
