"""Keys and strings on a node: what one shard answers, what is put together of several, events, WATCH and EXEC."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import (
    NEWEST,
    ClientUnblock,
    ConfigGet,
    ConfigResetStat,
    ConfigSet,
    DbSize,
    Del,
    Exec,
    Exists,
    Expire,
    FlushAll,
    GetString,
    Info,
    Keys,
    Multi,
    Ping,
    Publish,
    RandomKey,
    Rename,
    Scan,
    SetString,
    Subscribe,
    Trim,
    Ttl,
    Type,
    Wait,
    Watch,
    XAdd,
    XRange,
    XRead,
    XTrim,
)
from riverbus.commands.fields import encode_fields
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId, NotAccepted, OutcomeUnknown
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeClient, FakeNode, ask, error_text, publish, xadd

NAMES = tuple(b"key:%d" % at for at in range(20))


def set_(key: bytes, value: bytes = b"v") -> SetString:
    return SetString(key, value)


@pytest.fixture
def node(make_node) -> FakeNode:
    return make_node(shards=3)


def test_commands_of_many_keys_are_split_by_shard_and_put_together(node: FakeNode, client: FakeClient) -> None:
    for name in NAMES:
        assert client.do(set_(name)) == b"OK"
    assert {node.shard_of(name) for name in NAMES} == {0, 1, 2}
    assert client.do(DbSize()) == 20
    assert client.do(Exists((*NAMES, NAMES[0], b"none"))) == 21
    assert sorted(client.do(Keys(b"key:?"))) == sorted(NAMES[:10])
    assert client.do(RandomKey(0)) in NAMES
    assert client.do(Del((*NAMES[:5], b"none"))) == 5
    assert client.do(Del(NAMES[5:6])) == 1
    assert client.do(DbSize()) == 14
    assert client.do(FlushAll()) == b"OK"
    assert (client.do(DbSize()), client.do(RandomKey(0)), client.do(Keys(b"*"))) == (0, None, [])


def test_scan_goes_through_all_shards(client: FakeClient) -> None:
    for name in NAMES:
        client.do(set_(name))
    client.do(xadd(b"stream"))
    found: list[bytes] = []
    cursor, steps = 0, 0
    while True:
        reply, some = client.do(Scan(cursor, limit=3, type=b"string"))
        found += some
        cursor, steps = int(reply), steps + 1
        if not cursor:
            break
    assert sorted(set(found)) == sorted(NAMES)
    assert steps > 3
    assert client.do(Scan(2**64 - 1)) == [client.do(Scan(2**64 - 1))[0], []]


def test_scan_of_few_keys_is_one_call(client: FakeClient) -> None:
    assert client.do(Scan(0)) == [b"0", []]
    for name in NAMES:
        client.do(set_(name))
    end, found = client.do(Scan(0, limit=len(NAMES) + 1))
    assert (end, sorted(found)) == (b"0", sorted(NAMES))
    none = b"nothing matches"
    cursor, found = client.do(Scan(0, none, limit=len(NAMES) // 2))
    assert found == []
    assert cursor != b"0", "it looked at no more than it was asked to"


def test_a_part_that_fails_fails_the_whole(node: FakeNode, client: FakeClient) -> None:
    client.do(set_(b"a"), set_(b"b"))
    client.send(Del((b"a", b"b", b"c")))
    queue = node.queues[node.shard_of(b"b")]
    queue.pop().fail(NotAccepted("no majority"))
    node.settle()
    assert [error_text(each) for each in client.read()] == ["CLUSTERDOWN no majority"]


def test_rename_stays_within_a_shard(node: FakeNode, client: FakeClient) -> None:
    client.do(set_(b"a"))
    assert node.shard_of(b"a") != node.shard_of(b"b")
    assert error_text(client.do(Rename(b"a", b"b"))).startswith("CROSSSLOT Keys in request don't hash to the same slot")
    assert client.do(Rename(b"a", b"d")) == b"OK"
    assert client.do(GetString(b"d")) == b"v"


def test_pipelined_writes_and_reads_keep_their_order(client: FakeClient) -> None:
    replies = client.do(
        set_(b"k", b"1"), GetString(b"k"), set_(b"k", b"2"), GetString(b"k"), Del((b"k",)), GetString(b"k")
    )
    assert replies == [b"OK", b"1", b"OK", b"2", 1, None]


def test_reads_of_history_refuse_a_string(client: FakeClient) -> None:
    client.do(set_(b"k"))
    wrong = "WRONGTYPE Operation against a key holding the wrong kind of value"
    assert error_text(client.do(XRange(b"k", ID_MIN, ID_MAX, None, False))) == wrong
    assert error_text(client.do(XRead((b"k",), (ID_MIN,), None, None))) == wrong
    assert error_text(client.do(xadd(b"k"))) == wrong
    assert client.do(Type(b"k")) == b"string"


def test_who_waits_for_a_stream_is_not_told_of_a_string(node: FakeNode, client: FakeClient) -> None:
    client.send(XRead((b"k",), (None,), None, 0))
    node.settle()
    other = node.connect()
    other.do(set_(b"k"), Del((b"k",)))
    assert client.read() == []
    id_ = other.do(xadd(b"k"))
    assert client.read() == [[[b"k", [[id_, [b"f", b"v"]]]]]]


def test_who_waits_for_several_is_told_of_a_string_once_there_is_something(node: FakeNode, client: FakeClient) -> None:
    client.send(XRead((b"k", b"s"), (None, None), None, 0))
    node.settle()
    other = node.connect()
    other.do(set_(b"k"))
    assert client.read() == []
    other.do(xadd(b"s"))
    assert [error_text(reply)[:10] for reply in client.read()] == ["WRONGTYPE "]


def test_trimming_by_nodes_uses_the_setting_of_the_node(node: FakeNode, client: FakeClient) -> None:
    assert client.do(ConfigSet(((b"stream-node-max-entries", b"2"),))) == b"OK"
    for _ in range(7):
        client.do(xadd(b"s"))
    assert client.do(XTrim(b"s", Trim(maxlen=3, is_approximate=True))) == 4
    assert client.do(ConfigGet((b"stream-*",)))[:2] == [b"stream-node-max-entries", b"2"]
    assert error_text(client.do(ConfigSet(((b"no", b"1"),)))).startswith("ERR Unknown option or number of arguments")
    assert "can't set immutable config" in error_text(client.do(ConfigSet(((b"databases", b"1"),))))
    assert "set limits.retained" in error_text(client.do(ConfigSet(((b"maxmemory", b"1gb"),))))
    assert "duplicate parameter" in error_text(client.do(ConfigSet(((b"stream-node-max-entries", b"1"),) * 2)))


def test_large_entries_are_trimmed_also_by_the_transaction_that_makes_their_stream(client: FakeClient) -> None:
    add = XAdd(b"s", encode_fields((b"a", b"x" * 20_000)), trim=Trim(maxlen=10, is_approximate=True))
    client.do(Multi(), *[add] * 30, Exec())
    assert ask(client, "XLEN s") == 10


@pytest.mark.parametrize("line", ["XTRIM s MAXLEN ~ 10", "XTRIM s MAXLEN ~ 10 ACKED", "XADD s MAXLEN ~ 10 * f v"])
def test_large_entries_make_small_nodes_but_no_small_limit(client: FakeClient, line: str) -> None:
    client.do(*[XAdd(b"s", encode_fields((b"a", b"x" * 5000)))] * 135)
    ask(client, line)
    assert ask(client, "XLEN s") == 10


def test_a_fixed_setting_may_be_set_to_the_value_that_it_has(client: FakeClient) -> None:
    assert ask(client, "CONFIG SET maxmemory-policy NOEVICTION") == b"OK"
    assert ask(client, "CONFIG SET appendonly yes slowlog-max-len 7") == b"OK"
    assert ask(client, "CONFIG GET slowlog-max-len") == [b"slowlog-max-len", b"7"]
    assert "immutable" in error_text(ask(client, "CONFIG SET appendonly no"))


# --- events -----------------------------------------------------------------------------------------------------------


def test_keyspace_events_reach_local_subscribers_as_ordinary_messages(node: FakeNode, client: FakeClient) -> None:
    listener = node.connect()
    listener.do(Subscribe("pattern", (b"__key*__:*",)))
    client.do(set_(b"k"))
    assert listener.read() == []
    client.do(ConfigSet(((b"notify-keyspace-events", b"KEA"),)))
    client.do(set_(b"k"), Expire(b"k", 1000, False), xadd(b"s"))
    channels = [(message[2], message[3]) for message in listener.read()]
    assert [one for one in channels if b"xadd" not in one[0] + one[1]] == [
        (b"__keyspace@0__:k", b"set"),
        (b"__keyevent@0__:set", b"k"),
        (b"__keyspace@0__:k", b"expire"),
        (b"__keyevent@0__:expire", b"k"),
    ]
    assert [one for one in channels if b"xadd" in one[0] + one[1]] == [
        (b"__keyspace@0__:s", b"xadd"),
        (b"__keyevent@0__:xadd", b"s"),
    ]
    node.advance(2)
    client.do(GetString(b"k"), set_(b"n"))
    assert (b"__keyevent@0__:expired", b"k") in [(message[2], message[3]) for message in listener.read()]
    client.do(*[command_of(line.split()) for line in (b"XADD s * f v", b"XADD s MAXLEN 1 * f v", b"XADD s * f v")])
    said = [message[3] for message in listener.read() if message[2] == b"__keyspace@0__:s"]
    assert said == [b"xadd", b"xadd", b"xtrim", b"xadd"]
    client.do(ConfigSet(((b"notify-keyspace-events", b"Kg"),)))
    listener.read()
    client.do(set_(b"k"), Del((b"k",)))
    assert [message[2:] for message in listener.read()] == [[b"__keyspace@0__:k", b"del"]]


def test_a_snapshot_disconnects_the_subscribers_of_events(make_node) -> None:
    node, other = make_node(shards=1), make_node(shards=1)
    for each in (node, other):
        each.connect().do(ConfigSet(((b"notify-keyspace-events", b"EA"),)))
    listener, bystander = node.connect(), node.connect()
    listener.do(Subscribe("channel", (b"__keyevent@0__:set",)))
    bystander.do(Subscribe("channel", (b"news",)))
    other.connect().do(set_(b"k"))
    node.replace_state(0, other.machines[0])
    node.settle()
    assert (listener.output.is_closed, bystander.output.is_closed) == (True, False)
    assert node.registry.counters.dropped["events_unread"] == 1


# --- EXEC -------------------------------------------------------------------------------------------------------------


def test_exec_of_writes_is_one_operation_with_local_commands_in_their_places(
    node: FakeNode, client: FakeClient
) -> None:
    client.do(Subscribe("channel", (b"k",)))
    other = node.connect(3)
    other.do(Subscribe("channel", (b"k",)))
    other.send(
        Multi(), set_(b"k"), Ping(None), Publish(b"k", Kind.PUBLISH, [b"1", b"2"]), GetString(b"k"), DbSize(), Exec()
    )
    assert [len(queue) for queue in node.queues] == [1 if shard == node.shard_of(b"k") else 0 for shard in range(3)]
    node.settle()
    replies = other.read()
    assert replies[7] == [b"OK", b"PONG", 2, 2, b"v", 1]
    assert [message[2] for message in replies[8:]] == [b"1", b"2"]


def test_exec_over_shards_is_one_operation_of_each_in_order(node: FakeNode, client: FakeClient) -> None:
    """What redis-py's pipeline sends unasked."""
    names = (b"a", b"b", b"c")
    assert {node.shard_of(name) for name in names} == {0, 1, 2}
    client.send(
        Multi(), *map(set_, names), Ping(None), set_(b"d", b"w"), Exists((*names, b"none")), DbSize(), GetString(b"d"),
        Del((b"c", b"a")), publish(b"b", b"1", b"2"), Exec(),
    )  # fmt: skip
    for shard in map(node.shard_of, names):
        assert [at for at, queue in enumerate(node.queues) if queue] == [shard], "one after the other"
        node.commit(shard)
    node.settle()
    assert client.read()[-1] == [b"OK", b"OK", b"OK", b"PONG", b"OK", 3, 2, b"w", 2, 0, 0]


def test_streams_of_several_shards_are_read_in_a_transaction(client: FakeClient) -> None:
    ids = [client.do(xadd(name)) for name in (b"a", b"b")]
    entries = [[name, [[id_, [b"f", b"v"]]]] for name, id_ in zip((b"a", b"b"), ids, strict=True)]
    read = XRead((b"b", b"c", b"a"), (ID_MIN,) * 3, None, None)
    assert client.do(Multi(), set_(b"v"), read, Exec())[-1][1] == entries[::-1]
    assert client.do(Multi(), set_(b"v"), read._replace(after=(ID_MAX,) * 3), Exec())[-1] == [b"OK", None]
    reply = client.do(Multi(), set_(b"v"), Rename(b"a", b"b"), Exec())[-1]
    assert error_text(reply).startswith("EXECABORT Transaction discarded because of: CROSSSLOT ")


def test_a_part_that_fails_ends_a_transaction_over_shards(node: FakeNode, client: FakeClient) -> None:
    client.send(Multi(), set_(b"a"), set_(b"b"), set_(b"d"), set_(b"c"), Ping(None), Exec())
    node.commit(node.shard_of(b"a"))
    node.queues[node.shard_of(b"b")].pop().fail(OutcomeUnknown("the leader is late"))
    node.settle()
    *replies, pong = client.read()[-1]
    assert (replies[0], replies[2], pong) == (b"OK", b"OK", b"PONG")
    assert error_text(replies[1]) == "UNKNOWN the leader is late"
    assert error_text(replies[3]).startswith("CLUSTERDOWN an earlier part")
    assert client.do(DbSize()) == 2
    node.refusal = NotAccepted("no majority")
    assert error_text(client.do(Multi(), set_(b"a"), set_(b"b"), Exec())[-1]) == "CLUSTERDOWN no majority"


def test_with_watch_exec_over_shards_is_refused_before_anything_is_done(client: FakeClient) -> None:
    assert error_text(client.do(Watch((b"a",)), Multi(), xadd(b"b"), Exec())[-1]).startswith("CROSSSLOT ")
    assert error_text(client.do(Watch((b"a",)), Multi(), set_(b"a"), set_(b"b"), Exec())[-1]).startswith("CROSSSLOT ")
    assert client.do(DbSize()) == 0


def test_flushall_in_a_transaction_is_a_part_of_every_shard(client: FakeClient) -> None:
    assert client.do(Multi(), xadd(b"a"), xadd(b"b"), FlushAll(), set_(b"c"), Exec())[-1][2:] == [b"OK", b"OK"]
    assert client.do(Keys(b"*")) == [b"c"]
    assert client.do(Multi(), DbSize(), FlushAll(), DbSize(), Exec())[-1] == [1, b"OK", 0]
    assert len(client.do(Multi(), xadd(b"a"), xadd(b"b"), Exec())[-1]) == 2


def test_exec_that_is_not_accepted_says_so(node: FakeNode, client: FakeClient) -> None:
    node.refusal = NotAccepted("no majority")
    assert error_text(client.do(Multi(), set_(b"a"), Exec())[-1]) == "CLUSTERDOWN no majority"
    node.refusal = None
    assert client.do(Ping(None)) == b"PONG"


def test_an_operation_has_a_limit(client: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRANSACTION_BYTES_MAX", 1000)
    assert error_text(client.do(Multi(), set_(b"a", b"x" * 1000), Exec())[1]).startswith("ERR transaction is too large")


def test_blocking_reads_do_not_wait_in_a_transaction(client: FakeClient) -> None:
    id_ = client.do(xadd(b"s"))
    replies = client.do(
        Multi(), set_(b"v"), XRead((b"s",), (NEWEST,), None, 0), XRead((b"s",), (None,), None, 0), Exec()
    )
    assert replies[-1] == [b"OK", [[b"s", [[id_, [b"f", b"v"]]]]], None]


# --- the rest ---------------------------------------------------------------------------------------------------------


def test_wait_counts_the_nodes_that_have_applied_as_much(make_node, node: FakeNode, client: FakeClient) -> None:
    behind = make_node(shards=3)
    node.peers = [behind, behind]
    assert client.do(Wait(0, 100)) == 2
    client.do(set_(b"a"))
    client.send(Wait(1, 100))
    node.release_questions()
    node.end_turn()
    assert client.read() == []
    assert b"blocked_clients:1" in node.connect().do(Info((b"clients",)))
    node.advance(0.2)
    node.settle()
    assert client.read() == [0]
    behind.connect().do(set_(b"a"))
    assert client.do(Wait(5, 0), ClientUnblock(1, False)) == []
    assert node.connect().do(ClientUnblock(client.session.id, False)) == 1
    assert client.read() == [2, 0]


def test_info_tells_the_keys(node: FakeNode, client: FakeClient) -> None:
    assert b"db0" not in client.do(Info((b"keyspace",)))
    client.do(set_(b"a"), SetString(b"b", b"v", 1000))
    assert b"db0:keys=2,expires=1,avg_ttl=1000" in client.do(Info((b"keyspace",)))
    assert 0 < client.do(Ttl(b"b", False)) <= 1000
    assert b"used_memory:%d\r\n" % sum(machine.store.memory_bytes for machine in node.machines) in client.do(
        Info((b"memory",))
    )
    assert b"expired_keys:0" in client.do(Info((b"stats",)))
    node.advance(2)
    assert client.do(Exists((b"b",)), set_(b"b"))[0] == 0
    assert b"expired_keys:1" in client.do(Info((b"stats",)))
    assert b"expired_keys:0" in client.do(ConfigResetStat(), Info((b"stats",)))[1]


def test_xadd_with_an_id(client: FakeClient) -> None:
    assert client.do(XAdd(b"s", encode_fields([b"f", b"v"]), MessageId(5, 1))) == b"5-1"
    assert error_text(client.do(XAdd(b"s", encode_fields([b"f", b"v"]), MessageId(5, 1)))).startswith("ERR The ID")
