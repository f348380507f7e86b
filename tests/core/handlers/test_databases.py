"""SELECT: keys are apart, channels are shared, and no name leads from one database into another."""

from __future__ import annotations

import pytest

from riverbus.commands import (
    OTHERS,
    FlushDatabase,
    GetString,
    Select,
    SetString,
    Subscribe,
    keys_of,
    stored_name,
)
from riverbus.limits import CHANNEL_BYTES_MAX, WRITE_ITEMS_MAX
from riverbus.messages import ErrorReply
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeClient, FakeNode, ask, error_text
from tests.wire.redis.test_keyspace import CASES


@pytest.fixture
def node(make_node) -> FakeNode:
    node = make_node(shards=3)
    node.finish_upgrade()
    return node


def of_database(node: FakeNode, number: int, version: int = 2) -> FakeClient:
    client = node.connect(version)
    assert ask(client, f"SELECT {number}") == b"OK"
    return client


def test_each_database_has_its_own_keys(node: FakeNode, client: FakeClient) -> None:
    other = of_database(node, 1)
    for each, value in ((client, "zero"), (other, "one")):
        assert ask(each, f"SET k {value}") == b"OK"
        ask(each, f"SET only:{value} v EX 100")
    assert (ask(client, "GET k"), ask(other, "GET k")) == (b"zero", b"one")
    assert sorted(ask(other, "KEYS *")) == sorted(ask(other, "SCAN 0 COUNT 9999")[1]) == [b"k", b"only:one"]
    assert sorted(ask(client, "KEYS *")) == sorted(ask(client, "SCAN 0 COUNT 9999")[1]) == [b"k", b"only:zero"]
    assert ask(other, "KEYS only:*") == ask(other, "SCAN 0 COUNT 9999 MATCH o*")[1] == [b"only:one"]
    assert (ask(client, "DBSIZE"), ask(other, "DBSIZE"), ask(of_database(node, 2), "DBSIZE")) == (2, 2, 0)
    assert {ask(other, "RANDOMKEY") for _ in range(50)} == {b"k", b"only:one"}
    assert ask(of_database(node, 2), "RANDOMKEY") is None
    assert b"db0:keys=2,expires=1,avg_ttl=100000\r\ndb1:keys=2,expires=1,avg_ttl=100000\r\n" in ask(
        client, "INFO keyspace"
    )
    assert (ask(other, "PERSIST only:one"), ask(other, "DEL k"), ask(client, "EXISTS k")) == (1, 1, 1)
    assert b"db1:keys=1,expires=0,avg_ttl=0\r\n" in ask(client, "INFO keyspace")
    assert b" db=1 " in ask(other, "CLIENT INFO")
    assert ask(other, "CONFIG GET databases") == [b"databases", b"16"]


def test_move_takes_a_key_into_another_database(node: FakeNode, client: FakeClient) -> None:
    other = of_database(node, 3)
    ask(client, "CONFIG SET notify-keyspace-events Eg")
    listener = node.connect()
    ask(listener, "PSUBSCRIBE *keyevent@*")
    ask(client, "SET k v EX 100")
    ask(client, "XADD s 5-1 f v")
    listener.read()
    assert (ask(client, "MOVE k 3"), ask(client, "MOVE s 3"), ask(client, "MOVE none 3")) == (1, 1, 0)
    said = [(channel, name) for _, _, channel, name in listener.read()]
    assert said[:2] == [(b"__keyevent@0__:move_from", b"k"), (b"__keyevent@3__:move_to", b"k")]
    assert (ask(client, "EXISTS k s"), ask(other, "GET k"), ask(other, "TTL k")) == (0, b"v", 100)
    assert ask(other, "XRANGE s - +") == [[b"5-1", [b"f", b"v"]]]
    ask(client, "SET k new")
    assert (ask(client, "MOVE k 3"), ask(other, "MOVE k 0"), ask(other, "GET k")) == (0, 0, b"v")
    assert error_text(ask(other, "MOVE k 3")) == "ERR source and destination objects are the same"
    assert error_text(ask(other, "MOVE k 16")) == "ERR DB index is out of range"
    assert error_text(ask(client, "SWAPDB 0 1")).startswith("ERR SWAPDB is refused: ")


def test_a_reset_connection_is_back_in_database_0(node: FakeNode) -> None:
    client = of_database(node, 15)
    ask(client, "SET k v")
    assert error_text(ask(client, "SELECT 16")) == "ERR DB index is out of range"
    assert ask(client, "DBSIZE") == 1
    ask(client, "RESET")
    assert ask(client, "DBSIZE") == 0


def test_flushdb_spares_the_other_databases(node: FakeNode, client: FakeClient) -> None:
    other = of_database(node, 1)
    count = 4 * WRITE_ITEMS_MAX
    other.do(*[command_of([b"SET", b"%d" % at, b"v"]) for at in range(count)])
    ask(client, "SET k v")
    ask(client, "XADD s * f v")
    assert ask(other, "FLUSHDB") == b"OK"
    assert (ask(other, "DBSIZE"), ask(client, "DBSIZE"), ask(client, "XLEN s")) == (0, 2, 1)
    ask(other, "SET k v")
    assert ask(client, "FLUSHDB ASYNC") == b"OK"
    assert (ask(other, "DBSIZE"), ask(client, "DBSIZE")) == (1, 0)
    assert ask(client, "FLUSHALL") == b"OK"
    assert ask(other, "DBSIZE") == 0


def test_flushdb_that_goes_on_in_steps_spares_what_is_written_behind_it(node: FakeNode, client: FakeClient) -> None:
    other = node.connect()
    other.do(Select(1), SetString(b"k", b"other"))
    client.do(*[SetString(b"k%d" % number, b"old") for number in range(3000)])
    client.do(FlushDatabase(0), *[SetString(b"k%d" % number, b"new") for number in range(100)])
    assert client.do(*[GetString(b"k%d" % number) for number in range(101)]) == [*[b"new"] * 100, None]


def test_channels_are_shared(node: FakeNode, client: FakeClient) -> None:
    other = of_database(node, 1)
    ask(client, "SUBSCRIBE news")
    assert ask(other, "PUBLISH news hello") == 1
    assert client.read() == [[b"message", b"news", b"hello"]]
    assert ask(other, "XLEN news") == 0, "the channel's history is read in database 0"


def test_streams_and_groups_are_reported_by_their_names_in_the_database(node: FakeNode, client: FakeClient) -> None:
    for version in (2, 3):
        other = of_database(node, 1 + version, version)
        assert error_text(ask(other, "XREADGROUP GROUP g n STREAMS s >")) == (
            "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"
        )
        ask(other, "XGROUP CREATE s g $ MKSTREAM")
        ask(other, "XGROUP CREATE t g $ MKSTREAM")
        reader = of_database(node, 1 + version, version)
        assert ask(reader, "XREAD BLOCK 0 STREAMS s $") == []
        id_ = ask(other, "XADD s * f v")
        entry = [id_, [b"f", b"v"]]
        read = {b"s": [entry]} if version == 3 else [[b"s", [entry]]]
        assert reader.read() == [read]
        assert ask(other, "XREADGROUP GROUP g n STREAMS t s > >") == read
        assert ask(other, "XREAD STREAMS s 0") == read
        assert ask(other, "XLEN s") == 1
    assert ask(client, "EXISTS s t") == 0


def test_events_name_the_database(node: FakeNode, client: FakeClient) -> None:
    ask(client, "CONFIG SET notify-keyspace-events KEA")
    client.do(Subscribe("pattern", (b"__key*",)))
    ask(of_database(node, 1), "SET k v")
    events = [message[2:] for message in client.read()]
    assert events == [[b"__keyspace@1__:k", b"set"], [b"__keyevent@1__:set", b"k"]]


def test_a_transaction_may_change_the_database_on_its_way(node: FakeNode, client: FakeClient) -> None:
    for line in ("MULTI", "SET k zero", "SELECT 5", "SET k five", "KEYS *"):
        ask(client, line)
    assert ask(client, "EXEC") == [b"OK", b"OK", b"OK", [b"k"]]
    assert ask(client, "GET k") == b"five"
    assert ask(of_database(node, 0), "GET k") == b"zero"
    for line in ("MULTI", "SELECT 0"):
        ask(client, line)
    ask(client, "DISCARD")
    assert ask(client, "GET k") == b"five"


def test_watch_looks_at_the_key_of_its_database(node: FakeNode, client: FakeClient) -> None:
    other = of_database(node, 1)
    for changed_by, outcome in ((client, [b"OK"]), (of_database(node, 1), None)):
        ask(other, "WATCH k")
        ask(changed_by, "SET k v")
        ask(other, "MULTI")
        ask(other, "SET k w")
        assert ask(other, "EXEC") == outcome


def test_users_rules_are_about_names_in_the_database(node: FakeNode, client: FakeClient) -> None:
    ask(client, "ACL SETUSER u on >pw ~app:* &* +@all")
    other = node.connect()
    for line in ("AUTH u pw", "SELECT 1", "SET app:1 v", "XGROUP CREATE app:s g $ MKSTREAM"):
        assert ask(other, line) == b"OK"
    assert error_text(ask(other, "GET k")).startswith("NOPERM")
    assert ask(other, "XREAD BLOCK 0 STREAMS app:s $") == []
    ask(client, "ACL SETUSER u ~more:*")
    assert other.read() == [], "it may still read that"
    ask(client, "ACL SETUSER u resetkeys")
    assert [error_text(reply)[:6] for reply in other.read()] == ["NOPERM"]


def test_no_name_leads_to_the_keys_of_another_database() -> None:
    """Neither a name that a client sends, in whatever command, nor one that is only similar."""
    tried = 0
    for line, command in CASES:
        names = keys_of(command)
        for name in names:
            words = [stored_name(name, 1) if word == name else word for word in line.encode().split()]
            answer = command_of(words)
            assert isinstance(getattr(answer, "reply", None), ErrorReply), words
            tried += 1
    assert tried > 50
    assert isinstance(getattr(command_of([b"SUBSCRIBE", OTHERS + b"01:k"]), "reply", None), ErrorReply)


def test_the_longest_name_is_one_in_every_database(node: FakeNode) -> None:
    other = of_database(node, 9)
    name = "x" * CHANNEL_BYTES_MAX
    assert (ask(other, f"SET {name} v"), ask(other, f"GET {name}")) == (b"OK", b"v")
    assert ask(other, f"DEL {name}") == 1
    assert ask(other, f"XADD {name} * f v")
    assert ask(other, "KEYS *") == [name.encode()]
