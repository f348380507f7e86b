"""A batch as a whole: a result for each command, one record of its messages, and events only on demand."""

from types import SimpleNamespace

import pytest

from riverbus.commands import Del, Expire, Publish, PublishRun, SetString, Transaction, Trim, XAdd, XTrim
from riverbus.core.consensus.route import results_of
from riverbus.core.state.entries import decode_batch, encode_batch, encode_entry
from riverbus.messages import OK, PUBLISH, XADD, MessageId, Repeated, RunIds, WrongType
from tests.core.fakes import FakeNode, ask
from tests.core.state.shard import Shard, body

X = body(b"x")
THREE_SUBSCRIBERS = SimpleNamespace(has_receivers=True, receivers=lambda channel, kind: 3)


def applied(commands, wants_events=False):
    return Shard().machine.apply(1, encode_entry(5, [encode_batch(1, 1, commands)]), wants_events)


def test_each_command_gets_its_reply_and_the_count_of_its_messages():
    commands, replies, counts = zip(
        (Publish(b"c", PUBLISH, [b"a", b"b"]), Repeated(3, 2), 2),
        (Publish(b"c", PUBLISH, [b"c"], "id"), b"5-2", 1),
        (Publish(b"c", PUBLISH, [b"d", b"e"], "id"), RunIds(MessageId(5, 3), 2), 2),
        (SetString(b"k", b"v"), OK, 0),
        (XAdd(b"s", X, trim=Trim(0)), b"5-0", 1),
        (XAdd(b"absent", X, no_mkstream=True), None, 0),
        (Transaction((), (XAdd(b"s", X), Publish(b"d", PUBLISH, [b"f"]))), [b"5-1", 3], 2),
        (PublishRun(b"d", b"p", 1, (b"g",)), [b"5-1"], 1),
        (PublishRun(b"d", b"p", 1, (b"g",)), [b"5-1"], 0),
        strict=True,
    )
    [batch] = applied(commands).results
    assert results_of(batch, commands, THREE_SUBSCRIBERS) == (list(replies), list(counts))
    assert batch.appended.counts() == [(b"c", 5), (b"s", 1), (b"s", 1), (b"d", 1), (b"d", 1)]


def test_each_publish_of_a_refused_run_gets_the_error():
    commands = [SetString(b"k", b"v"), *[Publish(name, XADD, [X], "id") for name in (b"k", b"k", b"s")]]
    replies, counts = results_of(applied(commands).results[0], commands, THREE_SUBSCRIBERS)
    assert (list(map(type, replies[1:])), counts) == ([WrongType, WrongType, bytes], [0, 0, 0, 1])


@pytest.mark.parametrize(
    "command", [Publish(b"c", 0, []), Publish(b"c" * 20_000, 0, [b""]), Expire(b"k", 2**70, False)]
)
def test_what_a_replica_could_not_read_is_not_encoded(command):
    for logged in (command, Transaction((), (command,))):
        with pytest.raises(ValueError):
            encode_batch(1, 1, [logged])


def test_a_checked_batch_is_not_mistaken_for_another_with_its_header():
    first, _ = (encode_batch(1, 1, [SetString(b"k", value)]) for value in (b"1", b"2"))
    assert decode_batch(first).ops == [SetString(b"k", b"1")]


def test_unwanted_events_are_recorded_only_for_blocked_readers():
    commands = [SetString(b"k", b"v", 9), XAdd(b"s", X, trim=Trim(0)), Expire(b"s", 9, False), Del((b"k", b"s"))]
    quiet, observed = applied(commands), applied(commands, wants_events=True)
    assert (quiet.results[0].events, quiet.changes) == ({}, [("g", "expire", b"s"), ("g", "del", b"s")])
    assert [event for _, event, _ in observed.results[0].events[1]] == ["new", "xadd", "xtrim"]


def test_events_and_messages_reach_a_subscriber_in_the_order_of_the_batch():
    node = FakeNode()
    client = node.connect()
    ask(client, "CONFIG SET notify-keyspace-events E$")
    ask(client, "PSUBSCRIBE *")
    commands = [Publish(b"c", PUBLISH, [b"1"]), SetString(b"2", b"v"), Publish(b"c", PUBLISH, [b"3"])]
    node.registry.applied.on_batch(applied(commands, wants_events=True).results[0])
    node.settle()
    assert [message[-1] for message in client.read()] == [b"1", b"2", b"3"]


@pytest.mark.parametrize(("level", "trimmed"), [(6, 0), (7, 4)])
def test_from_level_7_large_entries_make_small_nodes(level, trimmed):
    shard = Shard(level=level)
    shard.publish(b"s", *[body(bytes(1500))] * 9, kind=XADD)
    assert shard.do(XTrim(b"s", Trim(4, is_approximate=True))) == trimmed
