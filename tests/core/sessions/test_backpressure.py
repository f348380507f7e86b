"""Pipelined writes wait for room in their shard: those of one connection and of many, and nobody waits for ever."""

from __future__ import annotations

import pytest

from riverbus.commands import Command, Del, Exec, Multi, Publish, SetString
from riverbus.core.consensus.flow_control import InFlightLimit
from riverbus.limits import KIB, UNDER_WAY_S
from riverbus.messages import Kind
from tests.core.fakes import FakeNode, publish
from tests.core.shapes import several_shards

KEY = b"a"


def node_with_a_full_shard(make_node) -> FakeNode:
    node = make_node()
    node.shards[node.shard_of(KEY)].route.room_bytes = 0
    node.view.full_shards.add(node.shard_of(KEY))
    return node


def make_room(node: FakeNode) -> None:
    node.shards[node.shard_of(KEY)].route.on_tick(node.now, node.now - 1, None)


def let_in(node: FakeNode) -> int:
    return len(node.queues[node.shard_of(KEY)])


@pytest.mark.parametrize("command", [publish(KEY, b"x"), Del((KEY,), "del")])
def test_a_burst_for_a_full_shard_waits_with_its_client(make_node, command: Command) -> None:
    node = node_with_a_full_shard(make_node)
    client = node.connect()
    client.send(*[command] * 10)
    assert let_in(node) == 1
    assert not client.session.wants_read
    make_room(node)
    node.end_turn()
    assert let_in(node) == 10
    assert client.session.wants_read
    node.settle()
    assert len(client.read()) == 10


def test_transactions_for_a_full_shard_wait_as_other_writes_do(make_node) -> None:
    node = node_with_a_full_shard(make_node)
    client = node.connect()
    for _ in range(10):
        client.send(Multi(), SetString(KEY, b"x"), Exec())
    assert let_in(node) == 1
    make_room(node)
    node.end_turn()
    assert let_in(node) == 10
    node.settle()
    assert client.read()[2::3] == [[b"OK"]] * 10


def test_one_command_after_the_other_never_waits_behind_a_burst(make_node) -> None:
    node = node_with_a_full_shard(make_node)
    burst, single = node.connect(), node.connect()
    burst.send(*[publish(KEY, b"x")] * 10)
    single.send(publish(KEY, b"x"))
    assert let_in(node) == 2
    assert single.session.wants_read


@several_shards
def test_a_shard_with_room_takes_what_comes_while_another_is_full(make_node) -> None:
    node = node_with_a_full_shard(make_node)
    client = node.connect()
    other = b"b"
    assert node.shard_of(other) != node.shard_of(KEY)
    client.send(*[Publish(other, Kind.PUBLISH, [b"x"], "receivers")] * 10)
    assert len(node.queues[node.shard_of(other)]) == 10


@several_shards
def test_a_transaction_of_publishes_is_held_back_too_and_ends(make_node) -> None:
    node = node_with_a_full_shard(make_node)
    client = node.connect()
    client.send(Multi(), *[publish(KEY, b"x")] * 10, Exec())
    assert let_in(node) == 1
    node.settle()
    assert client.read()[-1] == [0] * 10


def test_a_burst_goes_on_one_by_one_when_its_shard_stays_full(make_node) -> None:
    node = node_with_a_full_shard(make_node)
    client = node.connect()
    client.send(*[publish(KEY, b"x")] * 5)
    node.settle()
    assert client.read() == [0] * 5


def test_there_is_room_for_what_a_shard_gets_done_in_a_moment_and_less_when_it_is_late() -> None:
    pace = InFlightLimit(KIB)
    for tick in range(1, 20):
        pace.done_bytes += 100 * KIB
        pace.on_tick(tick / 10, is_late=False)
    assert pace.room_bytes == pytest.approx(1000 * KIB * UNDER_WAY_S, rel=0.01)
    pace.on_tick(2.0, is_late=True)
    assert pace.room_bytes == KIB
