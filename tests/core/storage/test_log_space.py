"""A node gets back the space of its log, whoever has cut it."""

from __future__ import annotations

from unittest.mock import Mock

from riverbus.core.consensus.disk_watch import DiskRoom, DiskWatch
from riverbus.core.model.rules import Rules
from riverbus.core.state.machine import StateMachine
from riverbus.core.storage.log_space import LogSpaceReclaimer
from riverbus.limits import GIB, MIB
from tests.core.churn import Client, Node
from tests.core.consensus.test_disk_watch import APPEND
from tests.faults.churn import request


def run_for(node, seconds):
    end = node.now + seconds
    while node.now < end:
        node.turn()


def node_that_cannot_make_room():
    node = Node(age_ms=60_000, snapshot_log_s=10_000.0)
    Client(node).send(request("PUBLISH", "news", "one"))
    run_for(node, 1)
    node.engine.disk.on_room(DiskRoom(48 * MIB, 10 * MIB, MIB, 30 * MIB, {}, 0), [8 * MIB])
    run_for(node, 6)
    return node


def pretend_install(node):
    """Empties the log and notifies the host, as Raft and the replica do when they accept a snapshot."""
    (shard,) = node.engine.shards
    shard.install.index = shard.replica.applied_index
    shard.replica.raft.compact(shard.install.index)
    node.engine.host.on_snapshot_installed(shard.replica, StateMachine(Rules()))


def test_the_files_of_a_log_that_an_install_has_emptied_are_deleted_once():
    node = node_that_cannot_make_room()
    cleans = node.engine.log.statistics()["cleans"]
    pretend_install(node)
    run_for(node, 3)
    assert node.engine.log.statistics()["cleans"] == cleans + 1


def test_the_entries_right_behind_an_install_wait_for_the_room_that_it_frees():
    node = node_that_cannot_make_room()
    assert node.engine.disk.takes(APPEND), "this entry might free space"
    pretend_install(node)
    assert not node.engine.disk.takes(APPEND)
    run_for(node, 6)
    assert node.engine.disk.takes(APPEND), "no room has come"


def purges_after_a_cut(free_bytes_by_tick):
    """Returns the number of purges after each tick. 20 MiB of the log are live, and no snapshot can be taken."""
    log = Mock(first_index=lambda _: 1, statistics=lambda: {"live_bytes": 20 * MIB})
    shard = Mock(keeper=Mock(log=log, is_replacing=False, payload_bytes=0, begin=lambda _: False))
    shard.replica.is_early_paused = False
    shard.replica.machine.store.memory_bytes = 0
    disk = DiskWatch()
    reclaiming = LogSpaceReclaimer([shard], disk)
    log.first_index = lambda _: 100
    purges = []
    for free_bytes in free_bytes_by_tick:
        disk.on_room(DiskRoom(2 * GIB, free_bytes, MIB, 60 * MIB, {}, 0), [0])
        reclaiming.on_tick(0.0, is_wanted=False)
        purges.append(log.purge.call_count)
    return purges


def test_a_purge_follows_a_cut_once_that_has_been_handed_to_the_disk():
    assert purges_after_a_cut([GIB, GIB, GIB]) == [0, 1, 1]


def test_a_purge_waits_for_room_to_copy_the_live_entries():
    assert purges_after_a_cut([MIB, MIB, MIB, 30 * MIB, 30 * MIB]) == [0, 0, 0, 1, 1]
