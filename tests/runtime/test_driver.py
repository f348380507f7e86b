"""What a node sees of its machine."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from riverbus.limits import DISK_RESERVE_FILES, IDLE_ENTRIES_PER_S, MIB, SNAPSHOT_BYTES_PER_S, SNAPSHOT_IDLE_BYTES_PER_S
from riverbus.runtime.config.config import Config
from riverbus.runtime.driver import shortage_of
from riverbus.runtime.embedded.node import EmbeddedNode


@pytest.mark.parametrize(
    ("blocks", "files", "free_files", "expected"),
    [
        (1000, 5000, DISK_RESERVE_FILES, ""),
        (1000, 0, 0, ""),  # as btrfs, which has no limit on files
        (200, 5000, 5000, "the log's disk is full (less than limits.disk_reserve is free)"),
        (1000, 5000, DISK_RESERVE_FILES - 1, "the log's disk has no inodes left for new files"),
    ],
)
def test_a_disk_is_full_without_bytes_or_without_inodes(
    blocks: int, files: int, free_files: int, expected: str
) -> None:
    room = os.statvfs_result((4096, 4096, 2000, blocks, blocks, files, free_files, free_files, 0, 255))
    assert shortage_of(room, MIB) == expected


@pytest.mark.parametrize("after_s", [0.001, 0.0012, 0.0024, 0.0027])
@pytest.mark.uvloop
async def test_a_timer_between_two_steps_of_the_loops_clock_takes_one_turn(after_s: float) -> None:
    timers = 50
    node = EmbeddedNode(Config(), None)
    await node.start()
    assert node.engine is not None
    before = sum(node.turn.durations.counts)
    for _ in range(timers):
        fired = asyncio.Event()
        node.engine.schedule(node.loop.time() + after_s, fired.set)
        await fired.wait()
    await node.close()
    turns = sum(node.turn.durations.counts) - before
    assert turns <= 4 * timers  # one to set it, one when it fires, and some ticks


@pytest.mark.uvloop
async def test_snapshots_go_faster_while_nearly_nobody_publishes(tmp_path: Path) -> None:
    node = EmbeddedNode(Config(), tmp_path / "data")
    await node.start()
    engine, store, found = node.engine, node._snapshot_store, []
    assert engine is not None
    assert store is not None
    node._poll(engine)
    for entries in (IDLE_ENTRIES_PER_S + 1, 0, 1000, IDLE_ENTRIES_PER_S):
        engine.host.applied_entries += entries
        node._poll(engine)
        found.append(store.bytes_per_s)
    await node.close()
    assert found == [SNAPSHOT_BYTES_PER_S, SNAPSHOT_IDLE_BYTES_PER_S] * 2
