"""Commands that block: what they get when they are woken, and the first attempts of blocking writes in a batch."""

from unittest.mock import Mock

import pytest

from riverbus import limits
from riverbus.wire.redis.table import command_of
from tests.core.fakes import ask, error_text, words_of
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


@pytest.mark.parametrize("line", ["XREAD BLOCK 1000 STREAMS s $", "XREADGROUP GROUP g c BLOCK 1000 STREAMS s >"])
def test_the_timeout_of_a_pipelined_command_begins_when_it_starts(node, client, line):
    ask(client, "XGROUP CREATE s g $ MKSTREAM")
    send(client, line, line)
    for seconds, replies in ((1, [None]), (0.5, []), (0.5, [None])):
        node.settle()
        node.advance(seconds)
        assert client.read() == replies


# --- first attempts ---------------------------------------------------------------------------------------------------


def in_one_turn(node, *inputs):
    """Each input is a line, or a list of lines, of a new connection."""
    clients = [node.connect() for _ in inputs]
    lines = [[each] if isinstance(each, str) else each for each in inputs]
    node.registry.receive([it.session for it in clients], [[command_of(words_of(it)) for it in each] for each in lines])
    return clients


def entry(key, id_, value=b"v"):
    return [[key, [[id_, [b"f", value]]]]]


def test_the_group_reads_of_a_turn_are_one_write_and_only_those_without_an_entry_wait(node, client, monkeypatch):
    send(client, "XADD a 1 f v", "XGROUP CREATE a g 0", "XADD b 1 f v", "XGROUP CREATE b g 0")
    client.do()
    sizes, submit = [], node.engine.submit
    monkeypatch.setattr(node.engine, "submit", lambda write: (sizes.append(len(write.commands)), submit(write)))
    lines = [f"XREADGROUP GROUP {group} c BLOCK 0 STREAMS {key} >" for group, key in ("ga", "ga", "ha", "gb")]
    first, second, stranger, other = in_one_turn(node, *lines[:3], [lines[3], "XACK b g 1"])
    assert sizes == [4]
    node.settle()
    assert (first.read(), second.read(), other.read()) == ([entry(b"a", b"1-0")], [], [entry(b"b", b"1-0"), 1])
    assert error_text(*stranger.read()).startswith("NOGROUP")
    assert (node.registry.blocked.count, node.registry.batched) == (1, {})
    ask(client, "XADD a 2 f v")
    assert second.read() == [entry(b"a", b"2-0")]


def test_a_group_read_shares_the_commit_of_the_writes_before_it(node, client):
    ask(client, "XGROUP CREATE s g $ MKSTREAM")
    [consumer] = in_one_turn(node, ["XADD s 1 f v", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"])
    node.commit()
    node.end_turn()
    assert consumer.read() == [b"1-0", entry(b"s", b"1-0")]


@pytest.mark.parametrize(("size", "pauses"), [(100, 0), (2 * limits.MIB, 2)])
def test_first_attempts_that_copy_much_get_steps_of_their_own(node, client, monkeypatch, size, pauses):
    send(client, f"XADD s 1 f {'x' * size}", *[f"XGROUP CREATE s {group} 0" for group in "abc"])
    client.do()
    shard = node.shards[node.shard_of(b"s")]
    del shard.route.submit  # the fake's, which splits every write
    index = shard.replica.applied_index
    monkeypatch.setattr(limits, "STEPPED_FROM_WORK", 128)
    monkeypatch.setattr(limits, "STEP_WORK", 128)
    monkeypatch.setattr(node.engine.host, "on_long_entry", on_pause := Mock(wraps=node.engine.host.on_long_entry))
    consumers = in_one_turn(node, *[f"XREADGROUP GROUP {group} c BLOCK 0 STREAMS s >" for group in "abc"])
    for _ in range(20):
        node.advance(limits.COMMIT_WAIT_S)
        node.sync_log()
    node.settle()
    assert [each.read() for each in consumers] == [[entry(b"s", b"1-0", b"x" * size)]] * 3
    assert (shard.replica.applied_index - index, on_pause.call_count, shard.route.pending_bytes) == (1, pauses, 0)
