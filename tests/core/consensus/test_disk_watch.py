"""When a node calls its disk full, and what it then says."""

from __future__ import annotations

import pytest

from riverbus.core.consensus.disk_watch import DiskRoom, DiskWatch, HistoryRoom
from riverbus.limits import DISK_HANGS_S, MIB
from riverbus.messages.peer import RaftMessage

# eraftpb.Message: an append from node 1 to node 2 in term 1, with one entry of 2,048 bytes
APPEND = RaftMessage(0, bytes.fromhex("0803 1002 1801 2001 3a8310 228010") + bytes(2048))


def test_a_log_that_waits_for_room_means_a_full_disk_and_not_one_that_hangs() -> None:
    disk = DiskWatch()
    disk.on_tick(0.0, 1, 0, "no room on the log's disk: Disk quota exceeded")
    disk.on_tick(DISK_HANGS_S, 1, 0, "no room on the log's disk: Disk quota exceeded")
    assert disk.is_full
    assert disk.unready() == ["no room on the log's disk: Disk quota exceeded: publishes are refused"]
    disk.on_tick(DISK_HANGS_S, 1, 0, None)
    assert not disk.is_full
    assert disk.unready() == ["the log's disk does not answer"]
    disk.on_tick(DISK_HANGS_S, 1, 1, None)
    assert disk.unready() == []


def watching(free_mib, states_mib, snapshots_mib=(), temporary_mib=0):
    """A disk of 160 MiB, so with a margin of 20 MiB. The reserve is 32 MiB."""
    disk, snapshots = DiskWatch(), {shard: size * MIB for shard, size in enumerate(snapshots_mib)}
    room = DiskRoom(160 * MIB, free_mib * MIB, 32 * MIB, 0, snapshots, temporary_mib * MIB)
    disk.on_room(room, [size * MIB for size in states_mib])
    return disk


def test_the_space_for_the_next_snapshots_is_not_spare() -> None:
    assert watching(70, [1]).spare_bytes == 38 * MIB
    assert watching(70, [30, 30]).is_full
    assert watching(70, [30, 30], [30, 30]).spare_bytes == 20 * MIB, "one is replaced after the other"
    assert watching(45, [30, 30], [30, 30], temporary_mib=25).spare_bytes == 20 * MIB


@pytest.mark.parametrize(
    ("states", "snapshots", "logged", "needed"),
    [
        ([30], [], 50, 30 + 30),
        ([30], [20], 50, 10 + 30),
        ([30], [30], 50, 30),
        ([30], [10], 2, 20 + 12),
        ([5], [30], 50, 5),
        ([30, 10], [], 50, 40 + 30),
    ],
)
def test_a_snapshot_that_grows_must_leave_room_for_the_one_after_it(states, snapshots, logged, needed):
    room = DiskRoom(1000, 500, 0, logged, dict(enumerate(snapshots)), 0)
    assert room.needed_bytes(states) == needed


@pytest.mark.parametrize("state_bytes_max", [8 * MIB, 48 * MIB])
def test_a_follower_leaves_room_for_a_second_snapshot_while_its_first_one_is_slow(state_bytes_max):
    disk, total_bytes, log_bytes, state_bytes = DiskWatch(), 48 * MIB, 0, 0
    for _ in range(50):
        disk.on_room(DiskRoom(total_bytes, total_bytes - log_bytes, MIB, log_bytes, {}, 0), [state_bytes])
        disk.on_reclaiming(0.0, is_under_way=True)
        while log_bytes < total_bytes and disk.takes(APPEND):
            log_bytes += len(APPEND.data)
        state_bytes = min(log_bytes, state_bytes_max)
    left_bytes = total_bytes - log_bytes - 2 * state_bytes
    assert 0 < left_bytes <= 3 * MIB, "only half of the margin stays unused"


def test_the_space_for_a_flush_and_a_compaction_is_not_spare() -> None:
    disk, history = DiskWatch(), HistoryRoom(flush_bytes=5 * MIB, compaction_bytes=20 * MIB)
    disk.on_room(DiskRoom(160 * MIB, 70 * MIB, 32 * MIB, 0, {}, 0), [0], history)
    assert (disk.spare_bytes, disk.compaction_room_bytes) == (13 * MIB, 33 * MIB)
    disk.on_room(DiskRoom(160 * MIB, 56 * MIB, 32 * MIB, 0, {}, 0), [0], history)
    assert disk.is_full
    assert disk.compaction_room_bytes >= 20 * MIB


def test_writes_between_two_measurements_are_paced_and_counted() -> None:
    disk = watching(44, [0])
    assert disk.may_propose
    disk.on_logged(2 * MIB)
    assert (disk.may_propose, disk.is_full) == (False, False)
    disk.on_logged(11 * MIB)
    assert disk.is_full


def test_a_follower_out_of_room_waits_for_deleted_files_before_it_takes_entries_again():
    disk, taken = DiskWatch(), []
    for now, free_mib in ((0.0, 20), (0.1, 2), (3.0, 2), (6.0, 2)):
        disk.on_room(DiskRoom(48 * MIB, free_mib * MIB, MIB, 20 * MIB, {0: 8 * MIB}, 8 * MIB), [8 * MIB])
        disk.on_reclaiming(now, is_under_way=False)
        taken.append(disk.takes(APPEND))
    assert taken == [True, False, False, True]


@pytest.mark.parametrize(("unwritten_mib", "is_taken"), [(0, True), (8, True), (9, False)])
def test_a_follower_counts_the_entries_that_a_slow_disk_has_yet_to_write(unwritten_mib, is_taken):
    disk = DiskWatch()
    disk.on_room(DiskRoom(48 * MIB, 20 * MIB, MIB, 20 * MIB, {0: 8 * MIB}, 0, unwritten_mib * MIB), [8 * MIB])
    disk.on_reclaiming(0.0, is_under_way=True)
    assert disk.takes(APPEND) == is_taken
    assert not disk.is_full, "they may be written already, and so count twice"
