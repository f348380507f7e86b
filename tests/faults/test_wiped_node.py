"""A node that lost its data directory could vote twice under its old identity. It waits, and says for what."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from riverbus.runtime.admin.local_socket import SOCKET_NAME
from tests.faults.workload import History, assert_nothing_lost, publishing
from tests.kit.cluster import running
from tests.kit.plugin import variation

pytestmark = pytest.mark.full


@pytest.mark.timeout(120)
@pytest.mark.parametrize("shards", [1, variation(4)])
async def test_a_wiped_follower_is_refused_and_the_others_go_on(shards: int, tmp_path: Path) -> None:
    history = History(["c0", "c1"])
    async with running(tmp_path, shards=shards) as cluster:
        async with publishing(history, cluster):
            await history.wait_acknowledged(500)
            leader = await cluster.busiest_leader()
            wiped = next(node for node in cluster.nodes if node is not leader)
            await wiped.kill()
            kept = wiped.data.with_name("kept")
            shutil.copytree(wiped.data, kept, ignore=shutil.ignore_patterns(SOCKET_NAME))
            wiped.wipe()
            await wiped.start()
            await wiped.wait_says("run `riverbus member replace")
            await history.wait_acknowledged(500)
        others = [node for node in cluster.nodes if node is not wiped]
        await assert_nothing_lost(history, cluster, others)
        # With its own directory back it is itself again.
        await wiped.kill()
        wiped.wipe()
        kept.rename(wiped.data)
        await wiped.start()
        await wiped.wait_ready()
        await assert_nothing_lost(history, cluster)


@pytest.mark.timeout(120)
async def test_a_node_with_an_old_copy_of_its_directory_says_so(tmp_path: Path) -> None:
    async with running(tmp_path, shards=8) as cluster:
        old = cluster.nodes[2]
        await old.kill()
        kept = old.data.with_name("kept")
        shutil.copytree(old.data, kept, ignore=shutil.ignore_patterns(SOCKET_NAME))
        await old.start()
        await old.wait_ready()
        async with cluster.connect() as bus:
            for number in range(100):
                await bus.publish(f"c{number}", b"x")
        await cluster.wait_converged()
        await old.kill()
        old.wipe()
        kept.rename(old.data)
        await old.start()
        await old.wait_says("its data directory may be an old copy")


@pytest.mark.timeout(60)
async def test_a_directory_without_its_identity_file_is_refused(tmp_path: Path) -> None:
    async with running(tmp_path, count=1, shards=1) as cluster:
        (node,) = cluster.nodes
        await node.kill()
        (node.data / "identity.json").unlink()
        await node.start()
        assert await node.wait_exit() != 0
        assert "identity.json" in node.log_text()
