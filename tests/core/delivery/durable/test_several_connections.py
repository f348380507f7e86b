"""Several connections of one durable name: at once, one after the other, and an old one that is dead unnoticed."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from riverbus.commands import ClientSetName, DurableCursor, DurableSave, DurableTarget, Subscribe, Unsubscribe
from riverbus.core.local.state import report_replacement
from riverbus.core.ports.writes import Write
from riverbus.limits import DURABLE_LEAVE_S
from tests.core.delivery.durable.test_connection import NAME, come_back, messages, received
from tests.core.fakes import FakeClient, FakeNode, publish
from tests.core.shapes import several_shards


@pytest.fixture
def node(make_node) -> FakeNode:
    """At the newest level. Of two shards, one has the channel `c` and the other `d`."""
    node = make_node()
    node.finish_upgrade()
    return node


def missed(node: FakeNode, *channels: bytes) -> list[bytes]:
    """What a client gets that comes back."""
    return messages(come_back(node).do(Subscribe("channel", channels)))


@pytest.mark.parametrize("space", ["channel", "pattern"])
def test_two_connections_of_one_name_get_all_while_they_live_and_together_miss_nothing(
    node: FakeNode, space: str
) -> None:
    publisher = node.connect()
    one, two = (come_back(node, Subscribe(space, (b"c",))) for _ in range(2))
    publisher.do(publish(b"c", b"1"))
    assert received(one) == received(two) == [b"1"]
    one.disconnect()
    publisher.do(publish(b"c", b"2"))
    assert received(two) == [b"2"]
    node.advance(1)
    one = come_back(node)
    assert messages([one.do(Subscribe(space, (b"c",)))]) == []  # the name has had it
    one.disconnect()
    two.disconnect()
    publisher.do(publish(b"c", b"3"))
    assert messages(come_back(node).do(Subscribe(space, (b"c",)))) == [b"3"]


def test_an_instance_that_ends_after_the_next_one_has_subscribed_makes_nothing_come_again(node: FakeNode) -> None:
    publisher = node.connect()
    old = come_back(node, Subscribe("channel", (b"c",)))
    publisher.do(publish(b"c", b"1"))
    new = come_back(node, Subscribe("channel", (b"c",)))
    old.disconnect()
    publisher.do(publish(b"c", b"2"))
    assert received(new) == [b"2"]
    new.disconnect()
    publisher.do(publish(b"c", b"3"))
    assert missed(node, b"c", b"d") == [b"3"]


def test_who_of_a_name_goes_on_when_another_unsubscribes_misses_nothing(node: FakeNode) -> None:
    publisher = node.connect()
    first, second = (come_back(node, Subscribe("channel", (b"c",))) for _ in range(2))
    second.do(Unsubscribe("channel", (b"c",)))
    node.advance(DURABLE_LEAVE_S)
    node.advance(0.1)
    node.settle()
    first.disconnect()
    node.settle()
    publisher.do(publish(b"c", b"1"))
    again = node.connect()
    again.do(ClientSetName(NAME))
    assert messages(again.do(Subscribe("channel", (b"c",)))) == [b"1"]


def test_a_save_that_is_due_is_not_put_off_by_a_connection_that_ends(node: FakeNode) -> None:
    publisher = node.connect()
    passer_by = come_back(node, Subscribe("channel", (b"d",)), name=b"durable:other")
    _, last = (come_back(node, Subscribe("channel", (b"c",))) for _ in range(2))
    node.advance(1)
    last.do(Unsubscribe("channel", (b"c",)))
    node.advance(DURABLE_LEAVE_S)
    node.advance(0.1)
    publisher.do(publish(b"d", b"1"))
    passer_by.disconnect()
    for _ in range(4):
        node.advance(0.1)
        node.settle()
    node.restart()
    publisher = node.connect()
    publisher.do(publish(b"c", b"1"))
    again = node.connect()
    again.do(ClientSetName(NAME))
    assert messages(again.do(Subscribe("channel", (b"c",)))) == [b"1"]


def test_last_words_that_do_not_fit_into_one_write_follow_though_nobody_is_connected(
    make_node,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("riverbus.core.delivery.durable.names.DURABLE_SAVE_BYTES_TARGET", 100)
    node = make_node(shards=1)
    names = tuple(b"c%d" % number for number in range(5))
    client = come_back(node, Subscribe("channel", names))
    node.connect().do(*(publish(name, b"1") for name in names))
    assert len(received(client)) == 5
    client.disconnect()
    for _ in range(5):
        node.advance(0.05)
        node.settle()
    assert node.registry.durable.is_settled
    again = node.connect()
    again.do(ClientSetName(NAME))
    assert messages(again.do(Subscribe("channel", names))) == []


def test_a_half_open_connection_does_not_hold_the_cursor_back(node: FakeNode) -> None:
    publisher = node.connect()
    dead = come_back(node, Subscribe("channel", (b"c",)))
    publisher.do(publish(b"c", b"1"))
    node.advance(1)
    dead.output.data.clear()
    dead.output.lose(0)
    client = come_back(node, Subscribe("channel", (b"c",)))
    for at in (b"2", b"3"):
        publisher.do(publish(b"c", at))
        node.advance(1)
    assert received(client) == [b"2", b"3"]
    client.disconnect()
    dead.disconnect()  # the node learns at last
    node.settle()
    again = node.connect()
    again.do(ClientSetName(NAME))
    assert messages(again.do(Subscribe("channel", (b"c",)))) == []


def test_names_are_per_user(node: FakeNode) -> None:
    publisher = node.connect()
    come_back(node, Subscribe("channel", (b"c",))).disconnect()
    publisher.do(publish(b"c", b"1"))
    client = node.connect()
    client.session.user = "somebody else"
    client.do(ClientSetName(NAME))
    assert messages([client.do(Subscribe("channel", (b"c",)))]) == []


def give_up_untold(node: FakeNode, client: FakeClient, target: DurableTarget) -> None:
    """As in a snapshot: shard 1 gives the subscription up, and nobody is told of the entry."""
    assert client.session.durable is not None
    shard, cursor = node.shard_of(b"c"), DurableCursor(*client.session.durable.owner, 1, 1000, target, None)
    node.queues[shard].insert(0, Write([DurableSave((cursor,))], lambda _: None))
    with patch.object(node.registry, "applied"):
        node.commit(shard, most=1)


def test_a_subscription_that_was_given_up_in_a_snapshot_is_remembered_for_who_still_has_it(node: FakeNode) -> None:
    client = come_back(node, Subscribe("channel", (b"c",)))
    give_up_untold(node, client, DurableTarget("channel", b"c"))
    report_replacement(node.registry, node.shard_of(b"c"), node.machine(b"c"), node.machine(b"c"))
    node.advance(1)
    node.settle()
    node.restart()
    node.connect().do(publish(b"c", b"1"))
    assert missed(node, b"c", b"d") == [b"1"]


@several_shards
def test_a_pattern_that_one_shard_does_not_know_begins_there_with_the_others_however_often_it_breaks(
    node: FakeNode,
) -> None:
    client = come_back(node, Subscribe("pattern", (b"*",)))
    node.advance(1)
    give_up_untold(node, client, DurableTarget("pattern", b"*"))
    client.session.durable = None  # it dies with its node
    node.restart()
    node.connect().do(publish(b"c", b"1"))
    node.advance(1)
    for _ in range(2):
        client = come_back(node)
        client.output.is_silent = True  # nothing arrives
        assert messages(client.do(Subscribe("pattern", (b"*",)))) == [b"1"]
        node.restart()


def test_connections_that_subscribe_at_once_all_succeed_in_whatever_order_they_are_applied(node: FakeNode) -> None:
    clients = [come_back(node) for _ in range(4)]
    for client, other in zip(clients, (b"e", b"g", b"i", b"k"), strict=True):
        client.send(Subscribe("channel", (b"c", other)), Subscribe("pattern", (b"*",)))
    node.queues[node.shard_of(b"c")].reverse()
    node.settle()
    assert [len(client.read()) for client in clients] == [3] * 4
    node.connect().do(publish(b"c", b"1"))
    assert [received(client) for client in clients] == [[b"1", b"1"]] * 4


def test_an_opening_that_comes_late_leaves_no_place_if_its_client_has_gone(node: FakeNode) -> None:
    publisher = node.connect()
    gone, client = come_back(node), come_back(node)
    gone.output.is_silent = True
    for each in (gone, client):
        each.send(Subscribe("channel", (b"c",)))
    node.queues[node.shard_of(b"c")].reverse()
    node.settle()
    publisher.do(publish(b"c", b"1"))
    assert received(client) == [b"1"]
    node.advance(1)
    gone.disconnect()
    client.disconnect()
    node.settle()
    assert missed(node, b"c") == []
