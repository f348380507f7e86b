"""Scripts share keys and stay loaded across nodes of this release and of the one before. `make upgrade` runs it."""

import asyncio
from pathlib import Path

import pytest
import redis.asyncio

from riverbus.core.state.backup import BackupReader, states
from tests.kit.cluster import make_cluster, operate, supervised
from tests.kit.programs import need
from tests.kit.waiting import until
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


def cluster_before(tmp_path, **settings):
    need(Path(BEFORE.python))
    cluster = make_cluster(tmp_path, **settings)
    for node in cluster.nodes:
        node.program, node.python = BEFORE
    return cluster


@pytest.mark.long
async def test_each_script_takes_effect_once(tmp_path):
    async with supervised(cluster_before(tmp_path)) as cluster:
        first, tickets = cluster.nodes[0], await take_tickets(cluster)
        for node in cluster.nodes:
            await install(THIS, node)
            tickets += await take_tickets(cluster)
        await operate(first, "upgrade", "finalize")
        tickets += await take_tickets(cluster)
        async with client_of(first) as client:
            stored = list(map(int, await client.lrange("tickets", 0, -1)))
        assert sorted(tickets) == stored == list(range(1, 5 * len(cluster.nodes) * CALLERS * CALLS + 1))
        await cluster.wait_converged()


async def load(node, number):
    async with client_of(node) as client:
        return await client.script_load(f"return {number}")


async def call(node, digests):
    async with client_of(node) as client:
        return [await client.evalsha(digest, 0) for digest in digests]


async def is_backed_up(node, digests, path):
    path.unlink(missing_ok=True)
    await operate(node, "backup", "save", str(path))
    with path.open("rb") as file:
        _, machine = next(states(BackupReader(file)))
    return set(map(bytes.decode, machine.keyspace.tables.scripts.sources)) == set(digests)


@pytest.mark.long
async def test_scripts_that_are_loaded_before_during_and_after_the_upgrade_stay(tmp_path):
    async with supervised(cluster_before(tmp_path)) as cluster:
        one, two, three = cluster.nodes
        digests = [await load(one, 0)]
        await install(THIS, one)
        assert await call(one, digests) == [0]
        digests += [await load(one, 1), await load(two, 2)]
        assert await call(three, digests) == [0, 1, 2]
        for release, node in ((THIS, two), (BEFORE, one), (THIS, three), (THIS, one)):
            await install(release, node)
        await operate(one, "upgrade", "finalize")
        digests.append(await load(two, 3))
        await until(lambda: is_backed_up(one, digests, tmp_path / "backup"), "the scripts are stored")
        for node in cluster.nodes:
            await node.kill()
        await cluster.start()
        await cluster.wait_ready()
        assert [await call(node, digests) for node in cluster.nodes] == [[0, 1, 2, 3]] * 3
