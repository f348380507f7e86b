"""Subscribers with a durable name: what they missed comes first, then live, no gap; and little twice."""

from __future__ import annotations

import gc
import weakref
from typing import Any

import pytest

from riverbus import limits
from riverbus.client.values import id_from_bytes
from riverbus.commands import (
    ClientSetName,
    Hello,
    Quit,
    Reset,
    Subscribe,
    Unsubscribe,
    XAdd,
)
from riverbus.commands.fields import encode_fields
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages import Kind, MessageId, NotAccepted
from tests.core.fakes import FakeClient, FakeNode, ask, error_text, publish

NAME = b"durable:billing"


def come_back(node: FakeNode, *subscriptions: Subscribe, name: bytes = NAME, version: int = 2) -> FakeClient:
    client = node.connect(version)
    client.do(ClientSetName(name))
    if subscriptions:
        client.do(*subscriptions)
    return client


def messages(items: list[Any]) -> list[bytes]:
    return [item[-1] for item in items if isinstance(item, list) and item[0].endswith(b"message")]


def received(client: FakeClient) -> list[bytes]:
    client.node.settle()
    return messages(client.read())


def test_what_was_missed_follows_the_confirmation_and_live_messages_follow_that(make_node) -> None:
    node = make_node()
    publisher = node.connect()
    client = node.connect()
    client.do(ClientSetName(NAME))
    assert client.do(Subscribe("channel", (b"c",))) == [b"subscribe", b"c", 1]
    publisher.do(publish(b"c", b"1"))
    assert received(client) == [b"1"]
    client.disconnect()
    publisher.do(publish(b"c", b"2", b"3"))
    other = node.connect()
    other.do(ClientSetName(NAME))
    replies = other.do(Subscribe("channel", (b"c",)))
    assert replies == [[b"subscribe", b"c", 1], [b"message", b"c", b"2"], [b"message", b"c", b"3"]]
    publisher.do(publish(b"c", b"4"))
    assert received(other) == [b"4"]


def test_the_first_time_a_name_subscribes_it_gets_nothing_old(make_node) -> None:
    node = make_node()
    node.connect().do(publish(b"c", b"old"))
    node.advance(1)
    client = come_back(node, Subscribe("channel", (b"c",)), Subscribe("pattern", (b"*",)))
    node.connect().do(publish(b"c", b"new"))
    assert received(client) == [b"new", b"new"]


@pytest.mark.parametrize("space", ["channel", "pattern", "shard"])
def test_each_space_has_cursors(make_node, space: str) -> None:
    node = make_node()
    kind = Kind.SPUBLISH if space == "shard" else Kind.PUBLISH
    name = b"c*" if space == "pattern" else b"c1"
    publisher = node.connect()
    client = come_back(node, Subscribe(space, (name,)))
    publisher.do(publish(b"c1", b"1", kind=kind))
    assert received(client) == [b"1"]
    client.disconnect()
    node.settle()
    node.advance(1)
    publisher.do(publish(b"c1", b"2", kind=kind), publish(b"c2", b"3", kind=kind))
    node.advance(1)
    client = node.connect()
    client.do(ClientSetName(NAME))
    items = client.do(Subscribe(space, (name,)))
    assert messages(items) == ([b"2", b"3"] if space == "pattern" else [b"2"])


def test_what_the_kernel_has_not_acknowledged_comes_again_and_nothing_else(make_node) -> None:
    node = make_node()
    publisher = node.connect()
    client = come_back(node, Subscribe("channel", (b"c",)), Subscribe("pattern", (b"*",)))
    publisher.do(publish(b"c", b"1"))
    node.advance(1)
    publisher.do(publish(b"c", b"2"))
    node.settle()
    client.output.lose(10)  # the end of the last message, the pattern's
    assert messages(client.read()) == [b"1", b"1", b"2"]
    client.disconnect()
    node.settle()
    client = node.connect()
    client.do(ClientSetName(NAME))
    items = client.do(Subscribe("channel", (b"c",)), Subscribe("pattern", (b"*",)))
    # Both were delivered by one write, and the channel's part was whole; but what is not counted apart comes again.
    assert [item for item in items if item[0] == b"pmessage"] == [[b"pmessage", b"*", b"c", b"2"]]
    assert messages(items).count(b"1") == 0


def test_what_is_published_behind_quit_is_left_to_the_next_connection(make_node) -> None:
    node = make_node()
    client = come_back(node, Subscribe("channel", (b"c",)))
    client.session.handle([Quit()])
    node.connect().do(publish(b"c", b"1"))  # the same turn answers both
    assert client.read() == [b"OK"]
    client.disconnect()
    client = come_back(node)
    assert messages(client.do(Subscribe("channel", (b"c",)))) == [b"1"]


def test_nothing_acknowledged_since_the_last_save_is_an_overlap_and_never_a_gap(make_node) -> None:
    """The client's machine died: the node learns it much later, and the kernel says what never arrived."""
    node = make_node()
    publisher = node.connect()
    client = come_back(node, Subscribe("channel", (b"c",)))
    client.output.is_silent = True
    for at in range(5):
        publisher.do(publish(b"c", b"%d" % at))
        node.advance(1)
    again = node.connect()
    again.do(ClientSetName(NAME))
    assert messages(again.do(Subscribe("channel", (b"c",)))) == [b"0", b"1", b"2", b"3", b"4"]


def test_saves_are_batched_and_no_more_frequent_than_their_interval(make_node) -> None:
    node = make_node(shards=1)
    publisher = node.connect()
    clients = [come_back(node, Subscribe("channel", (b"c",)), name=b"durable:%d" % at) for at in range(20)]
    node.advance(1)
    before = node.registry.durable.saves
    for at in range(100):
        publisher.do(publish(b"c", b"%d" % at))
        node.advance(0.01)
    node.settle()
    assert all(len(received(client)) == 100 for client in clients)
    assert node.registry.durable.saves - before <= 1 + 1000 / node.registry.durable.save_ms


@pytest.mark.parametrize("space", ["channel", "pattern"])
@pytest.mark.usefixtures("shared_streams")
def test_a_steady_flow_is_saved_within_the_interval(make_node, space: str) -> None:
    node = make_node(shards=1)
    publisher = node.connect()
    come_back(node, Subscribe(space, (b"c",)))
    shard = node.engine.machines[0]
    step_ms = 10
    unsaved = []
    for _ in range(100):
        node.advance(step_ms / 1000)
        publisher.do(publish(b"c", b"x"))
        [[id_, _]] = ask(publisher, "XREVRANGE c + - COUNT 1")
        [cursor] = shard.keyspace.tables.cursors.names[b"default", b"billing"].values()
        [offset] = cursor.offsets.values()
        unsaved = [each for each in (*unsaved, id_from_bytes(id_)) if each > offset.of(b"c")]
        assert len(unsaved) <= 1 + limits.DURABLE_SAVE_MS_DEFAULT / step_ms


def test_a_save_that_failed_is_tried_again_soon(make_node) -> None:
    """The timer of the next refresh stood already, minutes away, and was taken for that of the retry."""
    node = make_node(shards=1)
    client = come_back(node, Subscribe("channel", (b"c",)))
    node.connect().do(publish(b"c", b"1"))
    assert received(client) == [b"1"]
    node.advance(1)
    (save,) = node.queues[0]
    node.queues[0].clear()
    save.fail(NotAccepted("no leader"))
    node.advance(1)
    assert len(node.queues[0]) == 1


def test_a_trimmed_history_is_a_marker_in_place(make_node) -> None:
    node = make_node(Rules(default=ChannelRule(count=2)))
    publisher = node.connect()
    come_back(node, Subscribe("channel", (b"c",))).disconnect()
    publisher.do(publish(b"c", b"1", b"2", b"3"))
    client = node.connect()
    client.do(ClientSetName(NAME))
    items = client.do(Subscribe("channel", (b"c",)))
    assert [item[1] for item in items] == [b"c", b"__riverbus__:gap", b"c", b"c"]
    assert items[1][2].startswith(b"c 0-0 ")
    assert messages(items)[1:] == [b"2", b"3"]


def test_the_marker_may_be_a_message_of_the_channel_itself(make_node) -> None:
    node = make_node(Rules(default=ChannelRule(count=1)))
    node.registry.durable.marker = b"#gap"
    publisher = node.connect()
    come_back(node, Subscribe("pattern", (b"c*",))).disconnect()
    node.advance(1)
    publisher.do(publish(b"c", b"1", b"2"))
    client = node.connect()
    client.do(ClientSetName(NAME))
    items = client.do(Subscribe("pattern", (b"c*",)))
    assert items[1][:3] == [b"pmessage", b"c*", b"c"]
    assert items[1][3].startswith(b"#gap ")
    assert items[2] == [b"pmessage", b"c*", b"c", b"2"]


def test_a_pattern_is_told_of_channels_that_lost_all_they_had(make_node) -> None:
    node = make_node(Rules(default=ChannelRule(age_ms=1000)), shards=1)
    publisher = node.connect()
    come_back(node, Subscribe("pattern", (b"c*",))).disconnect()
    node.advance(1)
    publisher.do(publish(b"c1", b"lost"))
    node.advance(5)
    publisher.do(publish(b"x", b""))
    publisher.do(publish(b"x", b""))
    assert node.machines[0].store.get(b"c1") is None
    client = node.connect()
    client.do(ClientSetName(NAME))
    items = client.do(Subscribe("pattern", (b"c*",)))
    assert [item[2] for item in items[1:]] == [b"__riverbus__:gap"]
    assert items[1][3].startswith(b"c1 ")


def test_unsubscribe_gives_the_cursor_up_and_reset_does_not(make_node) -> None:
    node = make_node()
    publisher = node.connect()
    client = come_back(node, Subscribe("channel", (b"a", b"b")))
    client.do(Unsubscribe("channel", (b"a",)))
    client.do(Reset())
    node.advance(limits.DURABLE_LEAVE_S)  # the cursor waits for a subscription that moves to another connection
    node.settle()
    publisher.do(publish(b"a", b"1"), publish(b"b", b"1"))
    node.settle()
    assert messages(client.read()) == []
    client.do(ClientSetName(NAME))
    items = client.do(Subscribe("channel", (b"a", b"b")))
    assert [item for item in items if item[0] == b"message"] == [[b"message", b"b", b"1"]]


def test_a_connection_that_ends_saves_what_could_not_be_saved_before(make_node) -> None:
    node = make_node()
    publisher = node.connect()
    client = come_back(node, Subscribe("channel", (b"c",)))
    publisher.do(publish(b"c", b"1"))
    assert received(client) == [b"1"]
    node.refusal = NotAccepted("no leader in reach")
    node.advance(1)
    node.refusal = None
    client.disconnect()
    node.settle()
    again = node.connect()
    again.do(ClientSetName(NAME))
    assert again.do(Subscribe("channel", (b"c",))) == [b"subscribe", b"c", 1]


@pytest.mark.parametrize("name", [b"durable:", b"durable:" + b"x" * 129])
def test_a_bad_durable_name_is_refused(make_node, name: bytes) -> None:
    client = make_node().connect()
    assert "a durable name must be" in error_text(client.do(ClientSetName(name)))
    assert "a durable name must be" in error_text(client.do(Hello(3, None, None, name)))
    assert client.session.name == b""


def test_a_name_does_not_become_durable_under_a_subscription(make_node) -> None:
    node = make_node()
    client = node.connect(3)
    client.do(Subscribe("channel", (b"c",)))
    assert "with subscriptions" in error_text(client.do(ClientSetName(NAME)))
    client.do(Unsubscribe("channel", ()))
    client.do(ClientSetName(NAME))
    client.do(Subscribe("channel", (b"c",)))
    assert "with subscriptions" in error_text(client.do(ClientSetName(b"plain")))
    client.do(Unsubscribe("channel", ()))
    client.do(ClientSetName(b"plain"))
    assert client.session.durable is None
    client.do(Subscribe("channel", (b"c",)))
    node.connect().do(publish(b"c", b"1"))
    assert received(client) == [b"1"]


def test_without_a_leader_a_subscribe_waits_and_then_goes_elsewhere(make_node) -> None:
    node = make_node()
    client = come_back(node)
    node.refusal = NotAccepted("no leader")
    client.send(Subscribe("channel", (b"c",)))
    node.advance(1)
    node.refusal = None
    node.advance(1)
    node.settle()
    assert client.read() == [[b"subscribe", b"c", 1]]
    node.refusal = NotAccepted("no leader")
    client.send(Subscribe("channel", (b"d",)))
    for _ in range(70):
        node.advance(0.1)
    assert client.output.is_aborted
    assert node.registry.counters.dropped["durable_unavailable"] == 1


def test_a_cursor_expires(make_node) -> None:
    node = make_node()
    publisher = node.connect()
    come_back(node, Subscribe("channel", (b"c",))).disconnect()
    node.settle()
    publisher.do(publish(b"c", b"1"))
    node.now += node.registry.durable.keep_ms / 1000 + 1
    client = come_back(node)
    client.send(Subscribe("channel", (b"c",)))
    assert b"1" not in received(client)


def test_a_closed_connection_leaves_nothing_for_a_garbage_collector(make_node) -> None:
    node = make_node()
    client = come_back(node, Subscribe("channel", (b"c",)), Subscribe("pattern", (b"*",)))
    node.connect().do(publish(b"c", b"1"))
    named = come_back(node)
    gc.collect()
    gc.disable()
    try:
        gone = [weakref.ref(client.session.durable.catch_up), weakref.ref(named.session.durable.catch_up)]
        named.do(ClientSetName(b"plain"))
        client.disconnect()
        node.settle()
        assert [each() for each in gone] == [None, None]
    finally:
        gc.enable()


def test_a_quiet_connection_keeps_its_cursor(make_node) -> None:
    node = make_node()
    publisher = node.connect()
    client = come_back(node, Subscribe("channel", (b"c",)))
    for _ in range(40):
        node.advance(node.registry.durable.keep_ms / 1000 / 10)
        node.settle()
    client.disconnect()
    node.settle()
    publisher.do(publish(b"c", b"1"))
    client = come_back(node)
    assert messages(client.do(Subscribe("channel", (b"c",)))) == [b"1"]


def test_a_stream_whose_ids_are_ahead_of_the_time_hides_no_other_channel_of_a_pattern(make_node) -> None:
    node = make_node(shards=1)
    publisher = node.connect()
    client = come_back(node, Subscribe("pattern", (b"c*",)))
    ahead = MessageId(9_999_999_999_999, 0)
    publisher.do(XAdd(b"c1", encode_fields([b"message", b"x"]), ahead))
    publisher.do(publish(b"c0", b"0"))
    publisher.do(publish(b"c1", b"1"))
    client.output.lose(10)  # the end of the last message
    client.disconnect()
    publisher.do(publish(b"c2", b"2"))
    node.settle()
    again = come_back(node)
    assert messages(again.do(Subscribe("pattern", (b"c*",)))) == [b"1", b"2"]


def test_who_is_given_up_in_the_middle_of_a_delivery_gets_all_of_it_later(
    make_node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = make_node(shards=1)
    publisher = node.connect()
    subscriptions = [Subscribe("pattern", (pattern,)) for pattern in (b"c*", b"*")]
    client = come_back(node, *subscriptions)
    publisher.do(publish(b"c0", b"0"))
    node.registry.connections.subscriber_bytes_max = 0
    client.session.on_blocked()
    monkeypatch.setattr(limits, "BEHIND_CURSORS_MAX", 0)
    for payload in (b"1", b"2"):  # in one turn: the second entry brings the time forward, then the first is delivered
        publisher.session.handle([publish(b"c" + payload, payload)])
        node.commit()
        node.now += 0.01
    node.settle()
    assert client.session.is_closed
    monkeypatch.undo()
    again = come_back(node)
    assert sorted(messages(again.do(*subscriptions))) == [b"1", b"1", b"2", b"2"]
