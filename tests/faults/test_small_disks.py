"""Clusters whose disks are smaller than `limits.snapshot_log`. Nobody makes room for them from outside."""

from __future__ import annotations

import shutil
from contextlib import ExitStack, asynccontextmanager

import pytest
from redis.exceptions import ResponseError

from riverbus.limits import KIB, MIB, TICK_S
from tests.faults.scenarios import until_alive
from tests.faults.test_disk_full import publish_until
from tests.faults.workload import client_of
from tests.kit.cluster import Cluster, make_cluster, supervised
from tests.kit.disks import fill, small_disk
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.plugin import variation
from tests.kit.processes import riverbus
from tests.kit.waiting import until

pytestmark = [pytest.mark.needs("mount", "umount"), pytest.mark.timeout(150)]

CHANNELS = ["c0", "c1", "c2", "c3"]


@asynccontextmanager
async def on_disks(path, sizes_mib, shards, kept_mib, reserve_mib=16, takes_edges=False):
    config = f'[limits]\ndisk_reserve = "{reserve_mib}MiB"\n[history]\nbytes = "{kept_mib // len(CHANNELS)}MiB"\n'
    cluster = make_cluster(path, len(sizes_mib), shards, config)
    with ExitStack() as disks:
        for at, (node, size) in enumerate(zip(cluster.nodes, sizes_mib, strict=True)):
            node.put_data_at(disks.enter_context(small_disk(path / f"disk{at}", size * MIB)) / "node")
            if takes_edges:
                take_edges(node)
        async with supervised(cluster):
            yield cluster


async def is_only_full(cluster):
    answers = [await node.get("/readyz") for node in cluster.nodes]
    return all(b"disk is full" in body and b"shards" not in body for _, body in answers)


async def publish(node, mib):
    """Returns the error replies."""
    errors = []
    async with client_of(node) as client:
        for _ in range(mib):
            pipeline = client.pipeline(transaction=False)
            for channel in CHANNELS * 4:
                pipeline.publish(channel, bytes(64 * KIB))
            replies = await pipeline.execute(raise_on_error=False)
            errors += [str(reply) for reply in replies if isinstance(reply, ResponseError)]
    return errors


async def fill_with_data(node):
    """The first refusals end when the logs are cut. This goes on until they last."""
    refused = 0

    async def stays_full():
        nonlocal refused
        errors = [error for error in await publish(node, 1) if error.startswith("MISCONF")]
        refused = refused + 1 if len(errors) == 4 * len(CHANNELS) else 0
        return refused == 50

    await until(stays_full, "all publishes are refused", 90)


@pytest.mark.parametrize(
    ("sizes_mib", "shards", "kept_mib", "reserve_mib", "has_dead_follower"),
    [
        variation((100, 100, 100), 1, 16, 16, False),
        ((100, 100, 100), 4, 16, 16, True),
        ((400, 400, 48), 1, 8, 1, False),
        variation((128,), 8, 16, 64, False),
    ],
)
async def test_the_log_is_cut_in_time(tmp_path, sizes_mib, shards, kept_mib, reserve_mib, has_dead_follower):
    async with on_disks(tmp_path, sizes_mib, shards, kept_mib, reserve_mib) as cluster:
        first, last = cluster.nodes[0], cluster.nodes[-1]
        if has_dead_follower:
            await last.kill()
            await publish_until(first, is_wanted=True)
        errors = await publish(first, 200)
        assert not [error for error in errors if error.startswith("MISCONF")]
        if has_dead_follower:
            await last.start()
        await cluster.wait_ready()
        for status in await cluster.wait_converged():
            assert sum(shard["bytes"] for shard in status["shards"]) > 0.9 * kept_mib * MIB


@pytest.mark.parametrize(
    ("shards", "commands"),
    [
        (1, [f"BUS.ERASE {channel}" for channel in CHANNELS]),
        variation(4, ["FLUSHALL"]),
        variation(4, ["BUS.RULE SET c* COUNT 1"]),
    ],
)
async def test_disks_full_of_data_recover_once_it_is_removed_after_a_restart(tmp_path, shards, commands):
    async with on_disks(tmp_path, (64, 64, 64), shards, kept_mib=400) as cluster:
        await fill_with_data(cluster.nodes[0])
        for node in cluster.nodes:
            await node.kill()
        for at, node in enumerate(cluster.nodes):
            fill(tmp_path / f"disk{at}" / "ballast", 8 * MIB)  # so that no snapshot fits
            await node.start()
        await until_alive(cluster)
        await until(lambda: is_only_full(cluster), "all nodes have leaders and full disks")
        said = riverbus("doctor", "--data", str(cluster.nodes[0].data), code=2).stdout.decode()
        assert "the disk of node 1, 2, 3 is full" in said
        assert "cannot accept writes" not in said
        async with client_of(cluster.nodes[1]) as client:
            for command in commands:
                await client.execute_command(*command.split())
        await cluster.wait_ready()
        for node in cluster.nodes:
            await publish_until(node, is_wanted=True)


@pytest.mark.parametrize(("free_mib", "command"), [(12, "PING"), (1, "FLUSHALL")])
async def test_a_node_recovers_that_starts_with_a_long_log_on_a_full_disk(tmp_path, free_mib, command):
    """It needs help only if a snapshot of its 8 MiB does not fit."""
    async with on_disks(tmp_path, (300,), shards=2, kept_mib=8) as cluster:
        (node,) = cluster.nodes
        await publish(node, 60)
        assert not any(shard["snapshot"] for shard in (await node.status())["shards"])
        await node.kill()
        fill(tmp_path / "disk0" / "ballast", free_mib * MIB)
        await node.start()
        await until_alive(cluster)
        await until(lambda: is_only_full(cluster) if free_mib < 8 else node.is_ready(), "the node has started")
        async with client_of(node) as client:
            await client.execute_command(command)
        await publish_until(node, is_wanted=True)


async def test_the_log_does_not_preallocate_the_last_free_bytes(tmp_path):
    """It preallocates in steps of 2 MiB. Without a free byte, no snapshot could ever make room."""
    async with on_disks(tmp_path, (64,), shards=1, kept_mib=8) as cluster:
        (node,) = cluster.nodes
        await publish(node, 4)
        await node.stop()
        fill(tmp_path / "disk0" / "ballast", 2 * MIB)
        await node.start()
        await until_alive(cluster)
        await until(lambda: is_only_full(cluster), "the node has written to its log")
        assert shutil.disk_usage(node.data).free > MIB


async def test_when_all_disks_are_full_clients_can_still_read_and_delete_at_nodes_and_edges(tmp_path):
    async def probes_say(*codes):
        return [(await each.get("/readyz?allow=full-disks"))[0] for each in (*cluster.nodes, edge)] == list(codes)

    async with on_disks(tmp_path, (64, 64, 64), shards=1, kept_mib=8, takes_edges=True) as cluster:
        edge = new_edge(tmp_path, 101, [home_of(node) for node in cluster.nodes])
        async with supervised(Cluster([edge])):
            async with client_of(cluster.nodes[0]) as client:
                await client.mset({"1": "kept", "101": "kept"})
            fill(tmp_path / "disk2" / "ballast", 12 * MIB)
            await until(lambda: probes_say(200, 200, 503, 200), "only the full node is left out")
            for at in (0, 1):
                fill(tmp_path / f"disk{at}" / "ballast", 12 * MIB)
            await until(lambda: is_only_full(cluster), "all nodes have leaders and full disks")
            await until(lambda: probes_say(200, 200, 200, 200), "all are reachable")
            assert (await cluster.nodes[0].get("/readyz"))[0] == 503

            homes = []

            async def edge_stays():
                homes.append((await edge.status())["home"])
                return homes[-1] and homes[-25:] == [homes[-1]] * 25  # it leaves an unfit home after 10 ticks

            await until(edge_stays, "the edge keeps its home", every_s=TICK_S)
            for server in (cluster.nodes[0], edge):
                async with client_of(server) as client:
                    assert await client.get(str(server.id)) == b"kept"
                    assert await client.delete(str(server.id)) == 1
