"""Directories that old releases have left (old_directories.py) serve all their data after one start."""

from __future__ import annotations

import asyncio
import json
import tarfile
import time
from contextlib import closing
from pathlib import Path

import pytest

from riverbus.core.model.levels import SERVED_MIN
from tests.faults.preload import Control, built
from tests.kit.cluster import Cluster, operate, supervised
from tests.upgrade.old_directories import DIRECTORY, ask, at_fixed_ports, on_channels
from tests.upgrade.test_rolling_upgrade import BEFORE, THIS, install

pytestmark = [pytest.mark.full, pytest.mark.timeout(300)]

LEVELS = {"5e09e3d": 1, "73367993": 9, "7810a38a": 11, "af87c989": 12, "e9620846": 13, "409feb24": 14, "1f9f977d": 15}
UNSERVED = [commit for commit, level in LEVELS.items() if level < SERVED_MIN]
RAISED = "the data was upgraded to a newer format version"


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return built(tmp_path_factory.mktemp("preload"))


@pytest.fixture
def cluster(commit, count, tmp_path, library):
    """The recorded cluster, not started yet. Its clocks show a minute after the recording, because answers expire."""
    with tarfile.open(DIRECTORY / f"{commit}-{count}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="tar")
    recorded_s = (tmp_path / "replies.json").stat().st_mtime
    control = Control(library, tmp_path / "control")
    with closing(control), at_fixed_ports(tmp_path, count) as made:
        control.set_clock(recorded_s + 60 - time.time())
        for node in made.nodes:
            node.environment |= control.environment
        yield made


async def assert_serves(nodes):
    """Checks that each node replies as the old release did, and takes writes that all nodes see."""
    recorded = json.loads(nodes[0].data.with_name("replies.json").read_text())
    reads = on_channels(recorded["reads"])
    for node in nodes:
        assert await ask(node, reads) == recorded["replies"]
        for name in ("snapshot{a}", "tail{b}"):
            [added] = await ask(node, [f"XADD {name}new * node {node.id}"])
            assert await ask(nodes[0], [f"XRANGE {name}new {added} +"]) == [[[added, ["node", str(node.id)]]]]


def raises_in_log(node):
    events = [json.loads(line) for line in node.log_text().splitlines() if RAISED in line]
    return [(event["from_level"], event["to_level"]) for event in events]


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("commit", LEVELS)
async def test_an_old_directory_serves_after_one_start(cluster, commit, count):
    async with supervised(cluster):
        await assert_serves(cluster.nodes)
        if count == 1:
            await install(THIS, cluster.nodes[0])  # the second start has nothing to raise
        going_on = ["XADD snapshot{a}orders 4-0 item 4", "XACK snapshot{a}orders g 2-0", "SETRANGE tail{b}key 5 s"]
        assert await ask(cluster.nodes[-1], going_on) == ["4-0", 1, 6]
        await cluster.wait_converged()
    for node in cluster.nodes:
        assert raises_in_log(node) == [(LEVELS[commit], SERVED_MIN)] * (commit in UNSERVED)


@pytest.mark.parametrize(("commit", "count"), [("5e09e3d", 3)])
async def test_a_peer_that_hangs_up_like_the_first_release_is_said_to_be_too_old(cluster):
    async def hang_up(reader, writer):
        await reader.read(1000)
        writer.close()

    first, second, _ = cluster.nodes
    async with await asyncio.start_server(hang_up, "127.0.0.1", second.peer_port):
        try:
            await first.start()
            await first.wait_says("Riverbus 0.1.dev1, which is too old")
        finally:
            await first.kill()


@pytest.mark.long
@pytest.mark.parametrize("count", [3])
@pytest.mark.parametrize("commit", UNSERVED)
async def test_the_step_waits_for_a_lost_voter_until_an_operator_does_without_it(cluster):
    survivors = Cluster(cluster.nodes[:2])
    first = survivors.nodes[0]
    try:
        await survivors.start()
        await first.wait_says("this node is not accepting clients yet")
        await first.wait_says("linked to node")
        status, reason = await first.get("/readyz")
        assert status == 503
        assert b"node 3 is unreachable" in reason
        await operate(first, "upgrade", "finalize", "--without", "3")
        await survivors.wait_ready()
        await assert_serves(survivors.nodes)
    finally:
        await survivors.close()


@pytest.mark.long
@pytest.mark.needs(Path(BEFORE.python))
@pytest.mark.parametrize(("commit", "count"), [("409feb24", 3)])
async def test_the_first_upgraded_node_finishes_an_upgrade_that_was_never_finalized(cluster):
    for node in cluster.nodes:
        node.program, node.python = BEFORE
    async with supervised(cluster):
        await install(THIS, cluster.nodes[-1])
        assert f"level in force: {SERVED_MIN}" in await operate(cluster.nodes[0], "upgrade", "status")
        await assert_serves(cluster.nodes)
