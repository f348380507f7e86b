"""What a leader frees and moves by itself, and when it does nothing."""

from __future__ import annotations

import random
from unittest.mock import patch

import pytest

from riverbus.commands import Sweep
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.storage.sweeper import Ages
from tests.core.sweeping_node import SweepingNode

KILOBYTE = "x" * 1000


@pytest.mark.usefixtures("shared_streams")
def test_the_first_write_of_a_new_cluster_goes_to_the_disk():
    node = SweepingNode()
    node.do("XADD s * f v", "PUBLISH c x")
    assert node.on_disk() == [b"s"]


def test_rules_choose_the_storage():
    node = SweepingNode(Rules(default=ChannelRule(storage="memory")))
    node.do("BUS.RULE SET d* storage DISK STREAMS shared", "BUS.RULE SET i* COUNT 1")
    assert [rule[b"storage"] for rule in node.do("BUS.RULE LIST")] == [b"disk", b"memory", b"memory"]
    assert node.do("BUS.RULE GET d*")[b"streams"] == b"shared"
    assert "storage must be memory or disk, got 'tape'" in str(node.do("BUS.RULE SET a STORAGE tape"))
    node.do("XADD is * f v", "XADD ds * f v", "PUBLISH dc x")
    assert node.on_disk() == [b"dc", b"ds"]


def test_what_would_be_cut_on_the_disk_stays_in_memory():
    node = SweepingNode(stored=20_000)
    node.do(*[f"PUBLISH c{n % 3} {KILOBYTE}" for n in range(30)], "BUS.RULE SET * STORAGE disk")
    assert len(node.after(3).on_disk()) == 1
    assert node.store.messages == 30


def test_a_move_waits_for_the_flushes(monkeypatch):
    monkeypatch.setattr("riverbus.limits.SWEEP_BYTES_MAX", 1000)
    monkeypatch.setattr("riverbus.limits.UNFLUSHED_BYTES_MIN", 1000)
    node = SweepingNode()
    node.do(*[f"PUBLISH c{n} {KILOBYTE}" for n in range(3)], "BUS.RULE SET * STORAGE disk")
    node.storage.cache_bytes = 0
    for moved in (1, 2, 3):
        assert len(node.after(1).on_disk()) == moved
        node.make_cold()


def test_streams_and_channels_that_are_not_due_cost_no_scans():
    node = SweepingNode()
    node.do(*[f"XADD s{n} * f v" for n in range(20)], "BUS.RULE SET d STORAGE disk AGE 1d")
    assert node.after(3).maintenance.sweeper.scanned == 0
    assert not node.store.past_cuts.changes
    node.do("PUBLISH d x")
    index = node.machines[0].applied_index
    assert node.after(3600).maintenance.sweeper.scanned == 0
    assert node.machines[0].applied_index == index


@pytest.mark.usefixtures("shared_streams")
def test_cold_channels_are_freed_when_an_eighth_overdue():
    node = SweepingNode(Rules(default=ChannelRule(age_ms=80_000, storage="disk")))
    node.do(*[f"PUBLISH c{n} x" for n in range(300)], "XADD s * f v")
    node.after(40).do("PUBLISH c0 y")
    node.make_cold()
    assert node.after(49).store.messages == 302
    assert node.after(3).store.messages == 2
    assert node.storage.volume.blocking_reads == 0
    assert node.after(40).on_disk() == [b"s"]


@pytest.mark.usefixtures("shared_streams")
def test_a_lowered_rule_reaches_cold_channels_though_a_proposal_is_lost():
    node = SweepingNode(Rules(default=ChannelRule(storage="disk")))
    node.do(*[f"PUBLISH {name} x" for name in "ab" * 10])
    node.after(5).make_cold()
    node.do("BUS.RULE SET a COUNT 9", "BUS.RULE SET b AGE 1s", "BUS.RULE DEL b")
    propose, lost = Shard.propose, []

    def lose_first_sweep(shard, command):
        if type(command) is Sweep and not lost:
            lost.append(command)
        else:
            propose(shard, command)

    with patch.object(Shard, "propose", lose_first_sweep):
        assert not node.after(5).store.past_cuts.changes
    assert lost
    assert (node.do("XLEN a"), node.do("XLEN b"), node.store.messages) == (9, 0, 9)


def test_a_full_shard_takes_entries_soon_after_flushall():
    node = SweepingNode(Rules(channels=(ChannelRule("[cs]1*", storage="disk"),)), stored=20_000)
    assert "limits.stored" in str(node.do("PUBLISH c1 x", *[f"XADD s{n} * f v" for n in range(300)]))
    node.make_cold()
    node.do("FLUSHALL")
    store = node.after(0.5).store
    assert (store.stored_bytes, store.hidden, store.channels) == (0, 0, 0)
    assert node.do("XADD s 1-1 f v") == b"1-1"
    node.machines[0].invariants()


@pytest.mark.usefixtures("shared_streams")
def test_near_the_budget_the_oldest_messages_go_and_streams_stay():
    node = SweepingNode(Rules(default=ChannelRule(storage="disk")), stored=100_000)
    node.do(*[f"XADD s * f {KILOBYTE}"] * 20)
    for n in range(120):
        assert node.after(0.2).do(f"PUBLISH c{n // 20} {KILOBYTE}") == 0
    kept = [node.after(1).do(f"XLEN {name}") for name in ("s", "c0", "c1", "c3", "c4", "c5")]
    assert kept == [20, 0, 0, 20, 20, 20]
    assert 88_000 < node.store.stored_bytes < 95_500
    assert node.status().history_cut["disk"] == 140 - node.store.messages
    assert list(node.warnings()) == ["history on disk"]


def test_a_burst_loses_no_more_than_is_needed():
    node = SweepingNode(Rules(default=ChannelRule(storage="disk")), stored=100_000)
    node.do(*[f"PUBLISH c {KILOBYTE}"] * 95)
    node.make_cold()
    assert 86_000 < node.after(1).store.stored_bytes <= 87_500
    assert node.storage.volume.blocking_reads == 0


@pytest.mark.parametrize("seed", range(5))
def test_ages_find_the_time_before_which_so_much_was_stored(seed):
    dice, ages = random.Random(seed), Ages(10**9)
    spans = [(*sorted(dice.sample(range(10**9), 2)), dice.randrange(10**6)) for _ in range(500)]
    assert ages.cut_ms(1) == 0
    for span in spans:
        ages.add(*span)
    total = sum(size for *_, size in spans)
    for part in (0.06, 0.5, 1, 2):
        cut_ms = ages.cut_ms(int(total * part))
        before = sum(size * min(1, max(0, (cut_ms - first) / (last - first))) for first, last, size in spans)
        assert before / total == pytest.approx(min(1, part), abs=0.02)


def test_status_and_info_show_the_budget_and_its_refusals():
    node = SweepingNode(stored=1000)
    node.after(1).do(*[f"XADD s * f {KILOBYTE}"] * 3)
    assert node.after(1).status().writes_refused == {"memory": 0, "disk": 2}
    fields = node.do("INFO history").split()
    assert {b"history_stored_bytes_max:1000", b"history_messages:1", b"history_damage:0"} <= set(fields)


@pytest.mark.usefixtures("shared_streams")
def test_a_stream_leaves_memory_when_its_producers_have_expired():
    node = SweepingNode()
    node.do("XADD idle IDMP p k * f v", "XADD busy IDMP p k * f v")
    last = node.after(90).do("XADD busy IDMP q k * f v")
    assert list(node.store.catalog.pinned) == [b"idle", b"busy"]
    assert list(node.after(80).store.catalog.pinned) == [b"busy"]
    assert node.do("XADD busy IDMP q k * f v") == last
    node.after(120).make_cold()
    assert (node.store.absent, node.machines[0].store.key_bytes) == (2, 0)
    assert (node.do("XLEN idle"), node.do("XLEN busy")) == (1, 2)
    node.machines[0].invariants()


def test_the_cuts_of_a_sweep_fit_into_the_prefetch(monkeypatch):
    monkeypatch.setattr("riverbus.limits.PREFETCH_BYTES_MAX", 100_000)
    node = SweepingNode(Rules(default=ChannelRule(age_ms=80_000, storage="disk")))
    for _ in range(2):
        node.after(40).do(*[f"PUBLISH c{n} {KILOBYTE * 5}" for n in range(60)])
    node.make_cold()
    assert node.after(49).after(5).store.messages == 60
    assert node.storage.volume.blocking_reads == 0
