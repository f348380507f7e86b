"""ioredis sends again what has no reply. So a process that stops must have answered all that it has run."""

import asyncio
from asyncio.subprocess import PIPE

import pytest
from redis.asyncio import Redis

from tests.kit.cluster import running
from tests.kit.edges import with_edges
from tests.kit.js import MODULES, install_scripts
from tests.kit.plugin import variation
from tests.kit.waiting import until

pytestmark = [pytest.mark.needs("node", MODULES), pytest.mark.timeout(180)]


async def count_at(node):
    async with Redis(port=node.resp_port) as client:
        return int(await client.get("count") or 0)


async def counts_on(node):
    before = await count_at(node)

    async def has_grown():
        return await count_at(node) > before + 200

    await until(has_grown, "ioredis counts")


async def count_during_restarts(front, restarted):
    install_scripts()
    script = MODULES.parent / "busy_counter.mjs"
    client = await asyncio.create_subprocess_exec("node", script, str(front.resp_port), stdin=PIPE, stdout=PIPE)
    try:
        await counts_on(front)
        for node in restarted:
            assert await node.stop(timeout_s=60) == 0
            await node.start()
            await node.wait_ready()
            await front.wait_ready()
            await counts_on(front)
        client.stdin.close()
        requests, _ = await client.communicate()
    finally:
        if client.returncode is None:
            client.kill()
            await client.wait()
    assert await count_at(front) == int(requests)


@pytest.mark.parametrize("workers", [0, variation(1)])
async def test_a_lone_node_restarts(tmp_path, workers):
    async with running(tmp_path, count=1, workers=workers) as cluster:
        await count_during_restarts(cluster.node(1), cluster.nodes)


@pytest.mark.parametrize("workers", [0, variation(1)])
async def test_a_node_of_a_cluster_restarts(tmp_path, workers):
    async with running(tmp_path, workers=workers) as cluster:
        await count_during_restarts(cluster.node(1), [cluster.node(1)])


@pytest.mark.parametrize("restarted", ["home", variation("edge")])
async def test_an_edge_or_its_only_home_restarts(tmp_path, restarted):
    config = '[limits]\nfailover_wait = "30s"\n'
    async with with_edges(tmp_path, nodes=1, config=config) as (cluster, edges):
        await count_during_restarts(edges[0], cluster.nodes if restarted == "home" else edges)
