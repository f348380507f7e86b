"""A blocked reader gets what the same read would get right after the write that woke it."""

import pytest

from riverbus.wire.redis.table import command_of
from tests.core.fakes import ask, words_of
from tests.core.shapes import several_shards


def send(client, *lines):
    client.send(*[command_of(words_of(line)) for line in lines])


@pytest.mark.parametrize(
    "writes",
    [
        ["XADD s 2 f a", "XADD s 3 f b", "XADD s 4 f c"],
        ["XADD s 2 f a", "XADD s MAXLEN 1 3 f b"],
        ["XADD s 2 f a", "XADD s 3 f b", "XDEL s 3"],
        ["XADD s 2 f a", "XDEL s 2"],
        ["XADD s 2 f a", "DEL s"],
        ["XADD s 2 f a", "XADD w 2 f b"],
        ["XADD w 5 f a", "RENAME w s"],
        ["XADD s * f " + "x" * 100_000] * 6,
    ],
    ids=["several", "trimmed", "last deleted", "all deleted", "key deleted", "two streams", "renamed", "long"],
)
def test_readers_that_differ_in_one_respect_get_their_own_replies(make_node, writes):
    node = make_node()
    writer = node.connect()
    ask(writer, "XADD s 1 f old")
    reads = ["STREAMS s 1", "STREAMS s 1", "COUNT 1 STREAMS s 1", "STREAMS s 2", "STREAMS w s 1 1", "STREAMS s s 1 1"]
    readers = [(node.connect(version), version, read) for version in (2, 3) for read in reads]
    for reader, _, read in readers:
        assert ask(reader, f"XREAD BLOCK 0 {read}") == []
    send(writer, "MULTI", *writes, "EXEC")
    node.settle()
    assert len(writer.read()[-1]) == len(writes)
    for reader, version, read in readers:
        expected = ask(node.connect(version), f"XREAD {read}")
        assert reader.read() == ([] if expected is None else [expected])


def test_a_trim_and_an_expiry_wake_no_further_consumers(make_node):
    node = make_node()
    writer, consumers = node.connect(), [node.connect() for _ in range(5)]
    ask(writer, "XADD s 1 f old")
    ask(writer, "XGROUP CREATE s g $")
    for consumer in consumers:
        ask(consumer, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >")
    send(writer, "XADD s MAXLEN 1 2 f new", "EXPIRE s 60")
    node.commit()
    node.end_turn()
    assert [each.session.blocked_read.is_asking for each in consumers] == [True] + [False] * 4


@several_shards
def test_a_message_that_comes_while_another_shard_is_asked_wakes_the_consumer(make_node):
    node = make_node()
    writer, consumer = node.connect(), node.connect()
    assert node.shard_of(b"a") != node.shard_of(b"b")
    for name in "ab":
        ask(writer, f"XGROUP CREATE {name} g $ MKSTREAM")
    send(consumer, "XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >")
    node.release_reads()
    send(writer, "XADD a 1 f v")
    node.commit(node.shard_of(b"a"))
    node.settle()
    assert consumer.read() == [[[b"a", [[b"1-0", [b"f", b"v"]]]]]]
