"""UNSUBSCRIBE gives a place up some seconds later: a client may only be moving its subscription elsewhere."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from riverbus import limits
from riverbus.commands import ClientSetName, Command, Reset, Subscribe, Unsubscribe
from riverbus.messages import Kind
from tests.core.delivery.durable.test_connection import NAME, come_back, messages, received
from tests.core.fakes import FakeClient, FakeNode, publish

SUBSCRIBE, UNSUBSCRIBE = Subscribe("channel", (b"c",)), Unsubscribe("channel", (b"c",))


@pytest.fixture
def node(make_node) -> FakeNode:
    node = make_node()
    node.finish_upgrade()
    return node


def wait(node: FakeNode) -> None:
    """Until what was left is given up."""
    node.advance(limits.DURABLE_LEAVE_S)
    node.advance(0.1)
    node.settle()


def cursors(node: FakeNode) -> int:
    return sum(machine.keyspace.tables.cursors.count for machine in node.machines)


@pytest.mark.parametrize("space", ["channel", "pattern", "shard"])
def test_a_subscription_that_moves_to_another_connection_goes_on_where_it_was(node: FakeNode, space: str) -> None:
    """As clients of a cluster do it when the channel's slot has another leader."""
    kind = Kind.SPUBLISH if space == "shard" else Kind.PUBLISH
    publisher = node.connect()
    one = come_back(node, Subscribe(space, (b"c",)))
    publisher.do(publish(b"c", b"1", kind=kind))
    assert received(one) == [b"1"]
    one.do(Unsubscribe(space, ()))
    publisher.do(publish(b"c", b"2", kind=kind))
    other = come_back(node)
    assert messages(other.do(Subscribe(space, (b"c",)))) == [b"2"]
    wait(node)
    other.disconnect()
    publisher.do(publish(b"c", b"3", kind=kind))
    assert messages(come_back(node).do(Subscribe(space, (b"c",)))) == [b"3"]


@pytest.mark.parametrize(
    "between", [(), (Reset(), ClientSetName(NAME)), (ClientSetName(b"plain"), ClientSetName(NAME))], ids=len
)
def test_a_connection_that_subscribes_again_keeps_its_place(node: FakeNode, between: tuple[Command, ...]) -> None:
    client = come_back(node, SUBSCRIBE)
    client.do(UNSUBSCRIBE, *between)
    node.connect().do(publish(b"c", b"1"))
    assert messages(client.do(SUBSCRIBE)) == [b"1"]
    node.advance(1)
    node.settle()
    node.registry.durable.save_ms = 10**9  # else it would tell the log once more where it is
    wait(node)
    node.restart()
    node.connect().do(publish(b"c", b"2"))
    assert messages(come_back(node).do(SUBSCRIBE)) == [b"2"]


@pytest.mark.parametrize(
    "end",
    [lambda client: None, FakeClient.disconnect, lambda client: client.do(ClientSetName(b"durable:other"))],
    ids=["stays", "disconnects", "takes another name"],
)
def test_who_does_not_come_back_in_time_begins_with_new_messages(
    node: FakeNode, end: Callable[[FakeClient], object]
) -> None:
    client = come_back(node, SUBSCRIBE, Subscribe("pattern", (b"*",)))
    client.do(UNSUBSCRIBE, Unsubscribe("pattern", ()))
    end(client)
    assert cursors(node) == 1 + len(node.machines)
    assert node.registry.durable.is_settled  # a node that stops does not wait for it
    wait(node)
    assert cursors(node) == 0
    node.connect().do(publish(b"c", b"1"))
    assert come_back(node).do(SUBSCRIBE) == [b"subscribe", b"c", 1]


def test_thousands_of_places_are_given_up_by_one_timer_and_some_at_a_time(node: FakeNode) -> None:
    names = tuple(b"c%d" % number for number in range(500))
    clients = [come_back(node, Subscribe("channel", names), name=b"durable:%d" % number) for number in range(6)]
    timers = len(node.timers._heap)
    for client in clients:
        client.do(Unsubscribe("channel", ()))
    assert len(node.timers._heap) <= timers + 2
    assert cursors(node) == 3000
    left = []
    node.advance(limits.DURABLE_LEAVE_S)
    while cursors(node):
        node.advance(0.01)
        node.settle()
        left.append(cursors(node))
    assert len(left) > 2


@pytest.mark.parametrize("limit", ["DURABLE_LEFT_MAX", "DURABLE_LEAVE_CURSORS_MAX"])
def test_places_above_a_limit_are_given_up_at_once(node: FakeNode, limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"riverbus.core.delivery.durable.names.{limit}", 0)
    come_back(node, SUBSCRIBE).do(UNSUBSCRIBE)
    node.advance(0.1)
    node.settle()
    assert cursors(node) == 0
