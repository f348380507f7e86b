"""Real nodes with node.lease_reads: a frozen leader serves no old value, and Sentinel leads clients to the leader."""

import asyncio

import pytest
from redis.asyncio import Redis

from tests.kit.cluster import operate, running
from tests.kit.waiting import until

LEASES = "[node]\nlease_reads = true\n"


async def lease_reads(node):
    return (await node.status())["sessions"]["lease_reads"]


async def read_until_leased(client, leader):
    before = await lease_reads(leader)

    async def is_leased():
        for _ in range(10):
            await client.get("k")
        return await lease_reads(leader) > before

    await until(is_leased, "the leader answers from its lease")


@pytest.mark.timeout(120)
async def test_a_leader_that_was_frozen_with_a_lease_serves_no_old_value(tmp_path):
    async with running(tmp_path, config=LEASES) as cluster:
        leader = await cluster.busiest_leader()
        others = [node for node in cluster.nodes if node is not leader]
        async with Redis(port=leader.resp_port) as at_leader, Redis(port=others[0].resp_port) as at_follower:
            await at_leader.set("k", "old")
            assert await at_follower.get("k") == b"old"
            await read_until_leased(at_leader, leader)
            connection = await at_leader.connection_pool.get_connection()
            leader.pause()
            await at_follower.set("k", "new")
            await connection.send_command("GET", "k")
            leader.resume()
            assert await connection.read_response() == b"new"


@pytest.mark.timeout(120)
async def test_after_a_reload_sentinel_names_the_leader(tmp_path):
    async with running(tmp_path, config="") as cluster, Redis(port=cluster.nodes[0].resp_port) as client:

        async def master_port():
            _, port = await client.execute_command("SENTINEL", "get-master-addr-by-name", "mymaster")
            return int(port)

        async def names_the_leader():
            return await master_port() == leader.resp_port

        async def has_moved():
            return await cluster.busiest_leader() is leader

        leader = cluster.nodes[0]
        await leader.kill()  # so that it is not the longest running node
        await leader.start()
        await leader.wait_ready()
        await until(has_moved, "the preferred node leads again")
        assert not await names_the_leader()
        (tmp_path / "riverbus.toml").write_text(LEASES)
        await asyncio.gather(*(operate(node, "config", "reload") for node in cluster.nodes))
        await until(names_the_leader, "Sentinel names the leader")
        await read_until_leased(client, leader)
