"""What operators of earlier releases rely on, beyond the names in the manual."""

import os

import pytest
from redis.asyncio import Redis

from riverbus.client.embedded_cluster import EmbeddedCluster
from tests.kit.cluster import operate, running
from tests.kit.plugin import variation

PARAMETERS = {
    *("appendfsync", "appendonly", "bind", "databases", "dir", "maxclients", "maxmemory", "maxmemory-policy"),
    *("notify-keyspace-events", "port", "process-id", "proto-max-bulk-len", "riverbus-version", "save"),
    *("stream-node-max-entries", "tcp-keepalive", "timeout"),
}


async def test_config_get_has_the_parameters_of_every_release():
    async with EmbeddedCluster(1) as cluster, Redis.from_url(await cluster.listen()) as client:
        assert PARAMETERS - set(await client.config_get("*")) == set()
        assert await client.config_get("process-id") == {"process-id": str(os.getpid())}


@pytest.mark.full
@pytest.mark.parametrize(("lost", "joins"), [variation(1, False), (3, True)])
async def test_a_replacement_learns_the_number_of_shards_unless_it_is_set(lost, joins, tmp_path):
    async with running(tmp_path, shards=8) as cluster:
        async with cluster.connect() as bus:
            for number in range(32):
                await bus.publish(f"c{number}", b"x")
        node = cluster.node(lost)
        await node.kill()
        node.wipe()
        at = node.arguments.index("--shards")
        node.arguments[at + 1] = "1"
        if joins:
            members = node.arguments[node.arguments.index("--cluster") + 1]
            node.arguments += ["--join", members.split(",")[1].partition("=")[2]]
        await node.start()
        await node.wait_says("the cluster has 8 shards")
        await node.kill()

        del node.arguments[at : at + 2]
        await node.start()
        await node.wait_says("run `riverbus member replace")
        await operate(cluster.node(2), "member", "replace", str(lost))
        await node.wait_ready()
        await cluster.wait_converged()

        await node.kill()
        await node.start()
        await node.wait_ready()
        assert [len(status["shards"]) for status in await cluster.wait_converged()] == [8, 8, 8]
