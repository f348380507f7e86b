"""Channels, keys, groups and clients come and go: neither what a node keeps nor what it does at once grows by that."""

from __future__ import annotations

import tracemalloc
from collections import Counter

import pytest

from riverbus.core.model.rules import Rules
from riverbus.core.state.channels import store
from riverbus.core.state.machine import StateMachine
from tests.core.churn import Churn, Node
from tests.faults.tables import table_sizes
from tests.kit.cycles import cycles_left
from tests.kit.plugin import variation

LIFE_S = 2  # of channels and keys
BOUNDED = {
    "ShardMap._known",  # names, up to a bound of its own
    "SnapshotWriter._key_partitions",  # a fixed number, seen only if a snapshot is being written just then
}


@pytest.mark.full
@pytest.mark.parametrize("shards", [1, variation(8)])
def test_what_came_and_went_leaves_nothing_behind(shards: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "TOMBSTONES_MAX", 20)
    node = Node(age_ms=1000 * LIFE_S, snapshot_log_s=1.0, shards=shards)
    churn = Churn(node, 0.2, LIFE_S)
    churn.run(3 * LIFE_S + 12)  # a shard without traffic of its own sweeps every CLOCK_ENTRY_S
    before = _largest_sizes(node, churn)
    with cycles_left() as cycles:
        after = _largest_sizes(node, churn)
    assert not node.counts["errors"]
    assert not cycles
    grown = {name: (before[name], size) for name, size in after.items() if size > 1.25 * before[name] + 20}
    assert not grown.keys() - BOUNDED, grown
    assert after["SnapshotWriter._key_partitions"] <= 1024


def _largest_sizes(node: Node, churn: Churn) -> Counter[str]:
    sizes: Counter[str] = Counter()
    for _ in range(8):
        churn.run(0.5)
        sizes |= table_sizes(node.engine)
    return sizes


def test_shards_that_grow_old_together_take_their_snapshots_one_after_the_other() -> None:
    node = Node(age_ms=1000, snapshot_log_s=1.0, shards=8)
    Churn(node, 0.2).run(5.0)
    assert all(shard.keeper.taken >= 2 for shard in node.engine.shards)
    assert node.snapshots_at_once == 1


def test_to_begin_a_snapshot_costs_the_same_however_many_channels_there_were() -> None:
    assert _begin_bytes(50_000) < _begin_bytes(1000) + 20_000


def _begin_bytes(forgotten: int) -> int:
    """Allocated while a snapshot begins of a state that remembers so many channels."""
    machine = StateMachine(Rules(), 1)
    for number in range(forgotten):
        machine.store.tombstones.add(b"%d" % number, number)
    tracemalloc.start()
    try:
        writer = machine.begin_snapshot()
        size = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert writer.next_slice(1 << 20)
    return size


def test_a_slice_of_a_snapshot_has_no_more_than_some_thousand_dropped_channels() -> None:
    machine = StateMachine(Rules(), 1)
    for number in range(10_000):
        machine.store.tombstones.add(b"%d" % number, number)
    writer = machine.begin_snapshot()
    slices = 0
    while writer.next_slice(1 << 20):
        slices += 1
    assert slices >= 5
