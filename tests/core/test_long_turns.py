"""Whatever one client sends, or what two send together, the others don't wait for it: no turn of the node is long.

The bound is in lines of Python. benchmarks/long_steps.py takes the time of the same situations.
"""

from __future__ import annotations

import re

import pytest

from riverbus import limits
from riverbus.commands import (
    Del,
    Exec,
    GetString,
    HSet,
    ListPush,
    Multi,
    Ping,
    Publish,
    PubsubNumsub,
    SetString,
    Subscribe,
    XRange,
    XRead,
)
from riverbus.core.model.levels import LEVEL, SERVED_MIN, WHOLE_COMMANDS
from riverbus.messages import ID_MAX, ID_MIN, Kind
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, words_of
from tests.core.heavy import CHANNELS, ENTRY, TURNS, flush_database, many_keys
from tests.core.meters import Lines
from tests.kit.plugin import variation

# About twice what each takes. They differ, as a line of one calls more native code than a line of another.
TURN_LINES_MAX = {
    "XINFO STREAM FULL of a group with much pending": 400_000,
    "XINFO STREAM FULL of entries with many fields": 390_000,
    "XRANGE of entries with many fields": 390_000,
    "XPENDING of all": 370_000,
    "XPENDING IDLE that finds nothing": 10_000,
    "XINFO CONSUMERS of many": 40_000,
    "EXEC of XINFO CONSUMERS again and again, and a write": 10_000,
    "EXEC of XPENDING again and again, and a write": 12_000,
    "EXEC of FLUSHALL again and again": 60_000,
    "XCLAIM of many": 40_000,
    "DEL of many keys": 220_000,
    "KEYS of all": 160_000,
    "KEYS that finds nothing": 120_000,
    "SUBSCRIBE to many": 220_000,
    "PSUBSCRIBE to many": 110_000,
    "UNSUBSCRIBE from many": 200_000,
    "PUNSUBSCRIBE from many": 70_000,
    "PUBSUB CHANNELS of many": 90_000,
    "PUBSUB CHANNELS that finds nothing": 50_000,
    "PUBSUB NUMSUB of many": 60_000,
    "RESET with many subscriptions": 240_000,
    "EXEC of KEYS again and again": 120_000,
    "EXEC of long ranges": 70_000,
    "EXEC of long ranges and a write": 80_000,
    "EXEC of entries with many fields and a write": 10_000,
    "EXEC of many writes": 200_000,
    "EXEC of few commands that are heavy together": 220_000,
    "EXEC of many commands of all kinds": 130_000,
    "EXEC of a DEL of many keys": 220_000,
    "EXEC of reads of a group": 240_000,
    "XREADGROUP of a consumer's own entries": 100_000,
    "XREADGROUP of all in many groups": 30_000,
    "XTRIM that asks the groups": 10_000,
    "XADD that asks the groups": 10_000,
    "SCAN of all": 80_000,
    "EXEC of INFO again and again": 190_000,
    "PUBLISH of a user with many grants": 110_000,
    "PUBLISH to new channels under many rules": 320_000,
    "a subscriber to many leaves and gets nothing meanwhile": 350_000,
    "CLIENT LIST and KILL of many clients": 400_000,
}


@pytest.mark.sampled
@pytest.mark.parametrize(("shards", "level"), [(1, LEVEL), variation(2, SERVED_MIN)])
@pytest.mark.parametrize("name", TURNS)
def test_no_turn_is_long(name, shards, level):
    if name in ("XCLAIM of many", "XTRIM that asks the groups") and level < WHOLE_COMMANDS:
        pytest.skip("the nodes of the previous release apply this operation in one step, and so do the others")
    TURNS[name](lines := Lines(), shards=shards, level=level)
    print(f"at most {lines.most} lines: {name}")
    assert 0 < lines.most < TURN_LINES_MAX[name]


@pytest.mark.full
@pytest.mark.parametrize("is_on_disk", [False, True])
def test_no_turn_is_long_in_a_flush_of_one_database(is_on_disk):
    flush_database(lines := Lines(), 2000, is_on_disk)
    print(f"at most {lines.most} lines")
    assert 0 < lines.most < 100_000


@pytest.mark.parametrize("line", ["LPOS l missing", "HSCAN h 0 COUNT 4000 MATCH missing*"])
def test_searches_of_many_clients_take_turns_though_their_replies_are_short(make_node, line) -> None:
    node = make_node(level=LEVEL)  # level 1 has no collections
    elements = tuple(b"%d" % number for number in range(8000))
    clients = [node.connect() for _ in range(200)]
    clients[0].do(*[ListPush(b"l", elements, "rpush")] * 8, HSet(b"h", elements))
    for each in clients:
        each.session.handle([command_of(words_of(line))])
    node.release_reads()
    node.registry.flush()
    assert 0 < sum(bool(each.output.data) for each in clients) <= len(clients) // 2
    node.settle()
    assert all(len(each.read()) == 1 for each in clients)


def test_a_long_subscribe_keeps_the_order_of_its_connection_and_lets_others_in_between(make_node) -> None:
    node = make_node()
    client, other = node.connect(3), node.connect()
    names = CHANNELS
    client.send(Subscribe("channel", names), Ping(b"behind"), Publish(names[-1], Kind.PUBLISH, [b"m"]))
    other.send(Ping(b"between"))
    assert other.read() == [b"between"]
    assert 0 < client.session.subscription_count < len(names)
    assert client.read() == []
    node.settle()
    replies = client.read()
    assert replies[: len(names)] == [[b"subscribe", name, at] for at, name in enumerate(names, 1)]
    assert replies[len(names) :] == [b"behind", 1, [b"message", names[-1], b"m"]]


def test_pipelined_questions_to_the_cluster_take_several_turns(make_node) -> None:
    node = make_node()
    node.peers = [make_node()]
    client = node.connect()
    client.send(*[PubsubNumsub((b"c",), False)] * limits.COMMANDS_PER_TURN)
    assert 0 < len(node.questions) < limits.COMMANDS_PER_TURN / 2
    node.settle()
    assert client.read() == [[b"c", 0]] * limits.COMMANDS_PER_TURN


def test_a_long_subscribe_in_a_transaction_is_answered_in_its_array(make_node) -> None:
    client = make_node().connect(3)
    names = CHANNELS
    client.do(Multi(), Ping(b"before"), Subscribe("channel", names), Ping(b"behind"))
    reply = client.do(Exec())
    assert [reply[0], reply[-1], len(reply)] == [b"before", b"behind", 2 + len(names)]


def test_long_reads_of_many_clients_take_turns(make_node) -> None:
    node = make_node()
    clients = [node.connect() for _ in range(2 * limits.TURN_BUDGET_US // limits.QUANTUM_US)]
    clients[0].do(Publish(b"s", Kind.XADD, [ENTRY] * 3000, "id"))
    for each in clients:
        each.session.handle([XRange(b"s", ID_MIN, ID_MAX, None, False)])
    node.release_reads()
    assert 0 < sum(each.session.pipeline._long.held_bytes > 0 for each in clients) <= len(clients) / 2
    node.settle()
    assert [len(each.read()[0]) for each in clients] == [3000] * len(clients)


def test_one_entry_for_many_that_wait_is_told_to_some_in_each_turn(make_node) -> None:
    node = make_node()
    clients = [node.connect() for _ in range(513)]
    for each in clients:
        each.session.handle([XRead((b"s",), (ID_MIN,), None, 0)])
    node.settle()
    node.connect().session.handle([Publish(b"s", Kind.XADD, [ENTRY], "id")])
    node.commit()
    for turn in (1, 2):
        node.end_turn()
        assert (turn - 1) * 256 < sum(bool(each.output.data) for each in clients) <= turn * 256
    node.settle()
    assert all(len(each.read()) == 1 for each in clients)


def test_nothing_overtakes_a_command_with_many_keys(make_node) -> None:
    node = make_node()
    client = node.connect()
    names = tuple(b"key:%d" % number for number in range(2 * limits.STEPPED_FROM_WORK))
    many_keys(client)
    client.session.handle([Del(names), SetString(names[-1], b"new"), GetString(names[-1])])
    node.settle()
    assert client.read() == [len(names), b"OK", b"new"]


def test_a_message_to_many_subscribers_is_written_in_slices_and_others_are_answered_meanwhile(make_node) -> None:
    node = make_node()
    subscribers = [node.connect() for _ in range(3 * limits.RECEIVERS_PER_TURN)]
    for each in subscribers:
        each.session.handle([Subscribe("channel", (b"news",))])
    node.settle()
    for each in subscribers:
        each.read()
    publisher, other = node.connect(), node.connect()
    publisher.session.handle([Publish(b"news", Kind.PUBLISH, [b"m"])])
    node.commit()
    for turn in (1, 2, 3):
        other.send(Ping(None))
        assert len(other.read()) == 1
        assert sum(bool(each.output.data) for each in subscribers) == turn * limits.RECEIVERS_PER_TURN
    assert publisher.read() == [len(subscribers)]
    assert subscribers[-1].read() == [[b"message", b"news", b"m"]]


def test_subscribers_that_have_collected_the_same_messages_share_one_copy(monkeypatch) -> None:
    node, written = FakeNode(), []
    clients, publisher = [node.connect() for _ in range(4)], node.connect()
    for client, channels in zip(clients, [(b"a", b"b"), (b"a", b"b"), (b"a", b"c"), (b"a", b"b", b"c")], strict=True):
        client.session.handle([Subscribe("channel", channels)])
    node.settle()
    for client in clients:
        client.read()
        monkeypatch.setattr(client.output, "write", written.append)
    publisher.session.handle([Publish(channel, Kind.PUBLISH, [b"<%b>" % channel]) for channel in (b"a", b"b", b"c")])
    node.settle()
    assert [re.findall(rb"<(.)>", data) for data in written] == [
        [b"a", b"b"],
        [b"a", b"b"],
        [b"a", b"c"],
        [b"a", b"b", b"c"],
    ]
    assert written[0] is written[1]
