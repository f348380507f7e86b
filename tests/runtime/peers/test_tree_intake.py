"""A fetch brings the trees of its snapshot, each only once, whatever the serving node does meanwhile."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from riverbus import limits
from riverbus._native import Volume
from riverbus.core.state.backup import slices_of
from riverbus.core.state.restore import fed_with
from riverbus.messages import XADD
from riverbus.runtime.peers import snapshot_transfer
from riverbus.runtime.peers.connection import PeerConnection
from riverbus.wire.peers.frame_types import BulkChunk
from tests.core.state.shard import body
from tests.core.state.test_on_disk import entry_of, finished
from tests.core.state.test_salvage_repair import filled, flip, messages_of
from tests.kit.waiting import until
from tests.runtime.disk.snapshot_files import put
from tests.runtime.peers.linked import Cluster
from tests.runtime.peers.test_snapshot_transfer import cut_after, fetch

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]

SEGMENT_BYTES = 500_000


@asynccontextmanager
async def fetching(path):
    """Node 1 has a snapshot with three segments."""
    for name in ("served", "fetched"):
        (path / name).mkdir()
    machine = filled(path / "served", 10, 100)
    async with Cluster(path, 2) as cluster:
        await cluster.found()
        first, second = cluster[1], cluster[2]
        first.store.volume, second.store.volume = machine.catalog.archive.volume, Volume.open(path / "fetched", 0, 999)
        await put(first.store, 5, 40, list(slices_of(machine)))
        yield machine, first, second


def fetched(node, index=40):
    return messages_of(fed_with(node.store.read(5, index), node.store.volume).finish())


def trees_kept(node):
    finished(node.store.volume.collect())
    return len(node.store.volume.ids())


async def test_a_second_pass_brings_only_new_trees(tmp_path):
    async with fetching(tmp_path) as (machine, first, second):
        assert await fetch(second) is None
        assert trees_kept(second) == 6
        before = second.links.bulk.bytes_in
        machine.apply(5, entry_of(2 * 10**6, [b"s0", XADD, [body(b"new")]]))
        await put(first.store, 5, 41, list(slices_of(machine)))
        assert await fetch(second, index=41) is None
        assert second.links.bulk.bytes_in - before < SEGMENT_BYTES / 10
        assert fetched(second, 41) == messages_of(machine)


async def test_a_fetch_that_is_always_cut_gets_there_and_replaces_half_written_trees(tmp_path, monkeypatch):
    async with fetching(tmp_path) as (machine, _, second):
        (tmp_path / "fetched" / f"{machine.catalog.archive.segments[0].id:016x}").mkdir()
        cut_after(monkeypatch, 4, 100)
        outcomes = [await fetch(second) for _ in range(2)]
        assert [outcome is None for outcome in outcomes] == [False, True]
        assert fetched(second) == messages_of(machine)


async def test_both_nodes_hold_the_trees_only_while_they_need_them(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "FETCHED_TREES_KEPT_S", 0)
    monkeypatch.setattr(snapshot_transfer, "_PROGRESS_S", 0)
    async with fetching(tmp_path) as (machine, first, second):
        send, archive, shown = PeerConnection.send, machine.catalog.archive, set()

        def replace_and_send(connection, frame):
            if isinstance(frame, BulkChunk) and len(archive.segments) > 1:
                first.store.delete(5, 40)
                finished(archive.compact(archive.segments))
                assert trees_kept(first) == 7
            shown.add(second.links.bulk.progress)
            send(connection, frame)

        monkeypatch.setattr(PeerConnection, "send", replace_and_send)
        with capture_logs() as logged:
            assert await fetch(second) is None
        parts = [line["bytes"] / line["total_bytes"] for line in logged if line["event"] == "fetching a snapshot"]
        assert (parts, parts[0] < 0.1, parts[-1]) == (sorted(parts), True, 1)
        assert (max(shown), second.links.bulk.progress) == ("shard 5: 1 of 1 MiB", "")
        await until(lambda: (trees_kept(first), trees_kept(second)) == (4, 0), "the trees are let go")


async def test_a_block_without_rows_does_not_end_a_tree(tmp_path, monkeypatch):
    whole = snapshot_transfer.Export.whole
    monkeypatch.setattr(snapshot_transfer, "Export", SimpleNamespace(whole=lambda tree: [*whole(tree), b""]))
    monkeypatch.setattr(limits, "SNAPSHOT_FETCH_RETRIES", 0)
    async with fetching(tmp_path) as (_, _, second):
        assert await fetch(second) is None


async def test_a_damaged_tree_is_named_and_not_copied(tmp_path):
    async with fetching(tmp_path) as (machine, _, second):
        damaged = machine.catalog.archive.segments[1].id
        flip(tmp_path / "served" / f"{damaged:016x}", 0.8)
        assert f"{damaged:016x}" in await fetch(second)
        assert [tree.id for tree in machine.catalog.archive.segments if tree.damage] == [damaged]
        assert damaged not in second.store.volume.ids()
        assert second.store.indexes(5) == []


async def test_nothing_is_fetched_without_room_for_all(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_transfer, "_FULL_DISK_PAUSE_S", 0)
    monkeypatch.setattr(
        snapshot_transfer.SnapshotFile, "missing_room", lambda _, size: max(0, size - 2 * SEGMENT_BYTES)
    )
    async with fetching(tmp_path) as (_, _, second):
        assert "the disk needs 1 MiB more" in await fetch(second)
        assert second.links.bulk.bytes_in == 0
