"""A turn has one budget for applying entries, and shards that wait for it take turns."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import CountSubscribers, Hook, HooksSeen, QueueHooks
from riverbus.core.ports.writes import Write
from riverbus.core.state.entries import encode_batch, encode_entry
from tests.core.fakes import FakeNode
from tests.core.state.shard import Shard
from tests.core.state.test_many_members import crowd

HOOKS = (Hook("cache_miss", b"cache-a", b""),) * 100


def commit_members(node: FakeNode, shard: int) -> None:
    node.queues[shard].append(Write([crowd(limits.MEMBER_CHANGES_MAX)], lambda _: None))
    node.commit(shard)


def applied_by_turn(node: FakeNode, committing: list[list[int]]) -> list[list[int]]:
    """Commits a full entry in the given shards of each turn. Returns the shards whose state each turn has advanced."""
    turns = []
    for shards in committing:
        before = [machine.applied_index for machine in node.machines]
        for shard in shards:
            commit_members(node, shard)
        node.end_turn()
        turns.append([shard for shard, machine in enumerate(node.machines) if machine.applied_index > before[shard]])
    return turns


def test_the_end_of_a_turn_has_no_second_budget():
    assert applied_by_turn(FakeNode(shards=3), [[0, 1, 2], [], [], []]) == [[0], [1], [2], []]


def test_new_entries_do_not_overtake_a_shard_that_waits():
    assert applied_by_turn(FakeNode(shards=3), [[0, 1, 2], [0], [1], [], []]) == [[0], [1], [2], [0], [1]]


@pytest.mark.parametrize("command", [QueueHooks(HOOKS), HooksSeen(1, 1, HOOKS), CountSubscribers(((b"a", 1),) * 100)])
def test_each_row_of_an_operation_counts_as_work(command):
    machine = Shard().machine
    applied = machine.apply(machine.applied_index + 1, encode_entry(1, [encode_batch(1, 1, [command])]))
    assert applied.work >= 100
