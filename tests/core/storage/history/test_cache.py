"""Memory stays within the cache, and flushes that lag or fail lose nothing."""

from __future__ import annotations

from errno import ENOSPC

import pytest

from riverbus.limits import GIB, KIB, MIB
from riverbus.sim.scenario import Story
from tests.core.storage.history.disk_node import DiskNode, is_settled


@pytest.mark.sampled
@pytest.mark.parametrize(("shards", "streams", "size"), [(1, 1, 4000), (1, 10**6, 10), (4, 2000, 2000)])
def test_resident_channels_stay_within_the_cache(shards, streams, size):
    node = DiskNode(4 * MIB, shards)
    for start in range(0, 6000, 200):
        assert not node.add([f"s{at % streams}" for at in range(start, start + 200)], size)
    assert MIB < node.cached_peak <= 4 * MIB * 7 / 8
    node.restart()
    assert node.status.messages == 6000
    assert len(node.read("s0")) == max(1, 6000 // streams)


def test_the_replay_of_a_long_log_stays_within_the_cache():
    node = DiskNode(GIB)
    for _ in range(100):
        assert not node.add(["s"] * 4, 100 * KIB)
    assert not node.status.flushes
    node.cache_bytes, node.cached_peak = 4 * MIB, 0
    node.restart()
    assert node.cached_peak <= 4 * MIB * 7 / 8
    assert len(node.read("s")) == 400


def test_a_workload_in_memory_starts_no_job():
    node = DiskNode()
    assert not node.send(*[("PUBLISH", f"c{at}", "x" * KIB) for at in range(500)], ("SET", "k", "v"))
    node.rest(20)
    assert not node.kept.files
    node.send(("BUS.ERASE", "c1"))
    node.until(lambda: not node.engine.status().erased_on_disk)
    assert not node.storage.begun


def test_flushes_neither_repeat_nor_wait_for_a_large_snapshot():
    node = DiskNode()
    keeper = node.engine.shards[0].keeper
    node.send(*[("SET", f"k{at}", "v" * 100 * KIB) for at in range(30)], ("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM"))
    node.send(("PUBLISH", "c", "m"))
    assert keeper.begin(node.now)
    while not node.status.flushes:
        keeper.on_turn()
        node.storage.work()
    node.kept.open.backlog_bytes = GIB
    for _ in range(10):
        assert not node.add(["s", "t"] * 50)
        changes = [("APPEND", f"k{at}", "w") for at in range(30)]
        assert not node.send(*changes, ("PUBLISH", "c", "m"), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"))
    assert node.status.flushes >= 10
    node.kept.open.backlog_bytes = 0
    node.until(lambda: keeper.taken)
    for _ in range(5):
        node.add(["s", "t"] * 50)
    assert keeper.taken == 1
    replica = node.engine.shards[0].replica
    replayed = replica.state_at(replica.applied_index)
    replayed.invariants()
    assert replayed.running_hash == replica.running_hash


def add_until_refused(node):
    for count in range(40):
        if errors := node.add(["s"], 200 * KIB):
            return count, errors[0]
    raise AssertionError("all was accepted")


def test_appends_are_refused_while_flushes_lag_and_trims_pass():
    node = DiskNode(4 * MIB)
    node.storage.held.add("flush")
    count, error = add_until_refused(node)
    assert "does not keep up" in error
    assert node.cached_peak <= 3 * MIB
    assert not node.send(("XTRIM", "s", "MAXLEN", count - 1))
    node.storage.held.clear()
    node.rest(1)
    assert not node.add(["s"])
    assert len(node.read("s")) == count


def test_a_failed_flush_is_retried_with_a_pause_and_loses_nothing():
    node = DiskNode(4 * MIB)
    node.trees.fail_writes(ENOSPC, 1)
    count, error = add_until_refused(node)
    assert error.startswith("-MISCONF")
    assert "flush" in node.engine.warnings()
    node.storage.begun.clear()
    for _ in range(50):
        node.tick()
    assert 2 <= node.storage.begun["flush"] <= 12, "once a second each, with and without a snapshot"
    node.trees.fail_writes(None, 0)
    node.until(lambda: is_settled(node.engine.maintenance.history) and not node.engine.warnings())
    assert not node.add(["s"])
    node.restart()
    assert len(node.read("s")) == count + 1


def test_a_follower_whose_flushes_fail_stalls_and_then_catches_up():
    story = Story()
    story.carry_out(f"cluster nodes=3 stored={GIB}")
    leader, follower, _ = sorted(story.world.nodes, key=lambda node: not node.engine.leads(0))
    follower.engine.settings.storage.cache_bytes, follower.disk.are_trees_failing = 4 * MIB, True
    leader.engine.settings.storage.cache_bytes = GIB
    story.carry_out(f"ann @{leader.id}")
    for _ in range(30):
        assert "error" not in story.carry_out("ann: XADD s * f x*200000")[0]
    status = follower.engine.status()
    assert 3 * MIB <= status.history.cached_bytes <= 4 * MIB * 7 / 8
    assert not status.ready
    follower.disk.are_trees_failing = False
    story.carry_out("wait 5")
    assert follower.engine.status().history.messages == 30
    story.end()
