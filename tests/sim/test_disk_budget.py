"""The budget for history on disk is agreed among the voters, and shared among the shards."""

from __future__ import annotations

from collections import defaultdict

import pytest

from riverbus._native import Volume
from riverbus.core.consensus.shard import Settings
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.model.rules import DiskCapacity
from riverbus.sim.scenario import Story
from tests.sim.test_budget import after
from tests.sim.test_retention import engines, length, publish

RESTART = ("crash 1 2 3", "start 1 2 3")
ON_DISK = "ann: BUS.RULE SET * STORAGE disk"


@pytest.fixture
def disks(monkeypatch):
    """By node: what it finds at its next start."""
    found = defaultdict(lambda: DiskCapacity(1_000_000, 0))
    volumes = defaultdict(lambda: Volume.in_memory(0))

    def settings(**fields):
        node = fields["members"].node
        volumes[node] = volumes[node].reopened(fields["origin"] >> 1)
        storage = fields["storage"] = Storage(volumes[node])
        storage.stored_bytes, storage.stored_setting = found[node]
        return Settings(**fields)

    monkeypatch.setattr("riverbus.sim.node.Settings", settings)
    return found


def cluster(shards=1):
    story = Story()
    story.carry_out(f"cluster nodes=3 shards={shards} snapshot_bytes=20000 snapshot_s=5")
    story.carry_out("ann @1")
    return story


def budget(story):
    [found] = {shard.store.stored_budget for engine in engines(story) for shard in engine.shards}
    return found


def added(story, stream, kilobytes):
    return sum("OOM" not in story.carry_out(f"ann: XADD {stream} * f x*1000")[0] for _ in range(kilobytes))


def test_the_budget_is_that_of_the_smallest_voter_even_while_it_is_down(disks):
    disks[3] = DiskCapacity(40_000, 0)
    story = cluster(2)
    assert budget(story) == 40_000
    assert budget(after(story, "crash 1 2 3", "start 1 2")) == 40_000
    del disks[3]
    assert budget(after(story, "start 3")) == 1_000_000


def test_a_setting_holds_once_most_voters_have_it(disks):
    disks[1] = DiskCapacity(1_000_000, 5000)
    story = cluster()
    assert budget(story) == 1_000_000
    disks[2] = disks[1]
    assert budget(after(story, *RESTART)) == 5000
    disks[1] = DiskCapacity(1_000_000, 6000)
    assert budget(after(story, *RESTART)) == 5000


def test_a_smaller_disk_drops_nothing_and_the_budget_follows_the_data_down(disks):
    story = cluster()
    story.carry_out(ON_DISK)
    publish(story, "a", 15)  # too little for a snapshot, so the next leader begins without a share
    disks.update(dict.fromkeys((1, 2, 3), DiskCapacity(5000, 0)))
    publish(after(story, *RESTART), "a", 1)
    assert length(after(story), "a") == 16
    assert budget(story) < 22_000
    assert list(engines(story)[0].warnings()) == ["small disk"]
    assert budget(after(story, "ann: FLUSHALL")) == 5000
    assert engines(story)[0].warnings() == {}


def test_streams_of_all_shards_share_the_budget_and_what_is_freed_is_free_again(disks):
    disks[1] = DiskCapacity(40_000, 0)
    story = cluster(4)
    assert added(story, "a", 30) == 30
    assert 8 <= added(story, "b", 20) <= 12
    assert added(after(story), "a", 1) == 0
    assert added(story, "c", 3) == 1, "a shard's last write may exceed its share"
    assert all("limits.stored" in engine.warnings()["disk budget"] for engine in engines(story))
    assert added(after(story, "ann: XTRIM a MAXLEN 25"), "c", 1) == 1
    story.end()


def test_channels_make_room_for_the_streams_of_another_shard(disks):
    disks[1] = DiskCapacity(60_000, 0)
    story = cluster(4)
    story.carry_out(ON_DISK)
    publish(story, "a", 40)
    publish(story, "c", 5)
    assert added(story, "b", 20) == 20
    assert 25 < length(after(story), "a") < 35
    assert length(story, "c") == 5
    assert all("limits.stored" in engine.warnings()["history on disk"] for engine in engines(story))
    story.end()
