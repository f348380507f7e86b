"""A new subscription ignores the messages before its start point, and misses none after it."""

import pytest

from riverbus import limits
from riverbus.commands import Exec, Multi, Subscribe, Unsubscribe
from riverbus.core.model.rules import NONE, ChannelRule, Rules
from riverbus.messages import NotAccepted
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_sequences import parsed


def test_a_client_that_does_not_await_the_confirmation_receives_a_publish_of_its_node(node, client):
    publisher = node.connect()
    client.send(*parsed("SUBSCRIBE a; PSUBSCRIBE a*"))
    publisher.send(*parsed("PUBLISH a mine"))
    node.commit()  # before the read index, as after an election
    kinds = [each[0] for each in client.do()]
    assert [kind for kind in kinds if kind.startswith(b"p")] == [b"psubscribe", b"pmessage"]
    assert [kind for kind in kinds if not kind.startswith(b"p")] == [b"subscribe", b"message"]


def test_a_subscription_is_counted_before_it_is_confirmed(node, client):
    client.send(*parsed("SUBSCRIBE a; SUBSCRIBE b"))
    assert client.read() == []
    assert [node.registry.fanout.subscriber_count(name, shard=False) for name in (b"a", b"b")] == [1, 1]
    assert client.do() == [[b"subscribe", b"a", 1], [b"subscribe", b"b", 2]]
    assert not client.session.is_lagging


def test_a_pattern_starts_in_each_shard_separately_and_its_messages_follow_the_confirmation():
    node = FakeNode(shards=2)
    client, publisher = node.connect(), node.connect()
    client.send(*parsed("PSUBSCRIBE *"))
    publisher.send(*parsed("PUBLISH a 1"))
    node.commit(node.shard_of(b"a"))
    node.end_turn()
    assert client.read() == []
    assert client.do() == [[b"psubscribe", b"*", 1], [b"pmessage", b"*", b"a", b"1"]]


def test_established_subscriptions_are_served_while_a_new_one_waits():
    node = FakeNode(shards=2)
    client, publisher = node.connect(), node.connect()
    ask(client, "SUBSCRIBE a")
    client.send(*parsed("SUBSCRIBE b"))
    publisher.send(*parsed("PUBLISH a 1"))
    node.commit(node.shard_of(b"a"))
    node.end_turn()
    assert client.read() == [[b"message", b"a", b"1"]]


def test_durability_none_needs_no_read_index_and_loses_nothing_to_one():
    node = FakeNode(Rules((ChannelRule(match="fast", durability=NONE),)))
    by_name, by_pattern = node.connect(), node.connect()
    by_name.send(*parsed("SUBSCRIBE fast"))
    by_pattern.send(*parsed("PSUBSCRIBE *"))
    node.connect().send(*parsed("PUBLISH fast 1"))
    assert by_name.read() == [[b"subscribe", b"fast", 1], [b"message", b"fast", b"1"]]
    assert by_pattern.do() == [[b"psubscribe", b"*", 1], [b"pmessage", b"*", b"fast", b"1"]]


def test_a_read_waits_for_the_confirmation_of_its_connections_subscription(node):
    client = node.connect(3)
    client.send(*parsed("SUBSCRIBE a"))
    client.send(*parsed("GET b"))
    assert len(node.waiting_reads) == 1
    assert client.do() == [[b"subscribe", b"a", 1], None]
    assert client.session.is_direct


def test_a_failed_read_index_is_requested_again(node, client):
    node.refusal = NotAccepted("electing a leader")
    assert ask(client, "SUBSCRIBE a") == []
    node.refusal = None
    node.advance(limits.TICK_S)
    assert client.do() == [b"subscribe", b"a", 1]


@pytest.mark.parametrize(
    "lines",
    [
        "MULTI; GET k; SUBSCRIBE a",
        "MULTI; SUBSCRIBE a; GET k",
        "MULTI; SET k v; PSUBSCRIBE *",
        "MULTI; PUBLISH a 1; SUBSCRIBE a",
        "MULTI; GET k; BUS.SUBSCRIBE a",
        "MULTI; SET k v; UNSUBSCRIBE",
        "MULTI; EVAL return 0; SUBSCRIBE a",
        "MULTI; DBSIZE; SUBSCRIBE a",
        "WATCH k; MULTI; SUBSCRIBE a",
        "MULTI; BUS.SUBSCRIBE a; BUS.SUBSCRIBE b",
        "CLIENT SETNAME durable:x; MULTI; SUBSCRIBE a; SUBSCRIBE b",
    ],
)
def test_a_transaction_whose_subscriptions_cannot_be_atomic_is_refused_without_effect(node, client, lines):
    assert error_text(client.do(*parsed(f"{lines}; EXEC"))[-1]).startswith("EXECABORT")
    assert not client.session.is_subscriber
    assert ask(client, "GET k") is None


def test_a_transaction_of_subscriptions_runs_in_one_turn_or_is_refused(node):
    client = node.connect(3)
    names = tuple(b"%d" % number for number in range(16_000))
    old, new, many = names[:3000], names[3000:6000], names[6000:]
    client.do(Subscribe("channel", old))
    client.send(Multi(), Unsubscribe("channel", ()), Subscribe("channel", new), Exec())
    node.release_reads()
    while node.is_busy:
        assert tuple(client.session.subscribed["channel"]) in (old, new)
        node.advance(0)
    assert tuple(client.session.subscribed["channel"]) == new
    replies = client.do(Multi(), Unsubscribe("channel", ()), Subscribe("channel", many), Exec())
    assert "can't change in one step" in error_text(replies[-1])
