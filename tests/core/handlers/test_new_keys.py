"""The keyspace events of each command that creates or overwrites a key. The last test has Redis confirm the table."""

from contextlib import closing

import pytest

from riverbus.conformance.redis.server import Wire
from tests.core.fakes import FakeNode, ask, words_of
from tests.kit.redis_server import redis_server

# Each makes a key of one type, with this event.
MAKERS = {
    "SET {} 1": "set",
    "RPUSH {} a b": "rpush",
    "HSET {} f v": "hset",
    "SADD {} a b": "sadd",
    "ZADD {} 1 a": "zadd",
    "XADD {} 1 f v": "xadd",
}
CREATORS = MAKERS | {
    "SETNX {} v": "set",
    "SET {} v NX GET": "set",
    "GETSET {} v": "set",
    "MSET {} v": "set",
    "MSETNX {} v": "set",
    "INCR {}": "incrby",
    "DECRBY {} 2": "incrby",
    "INCRBYFLOAT {} 1.5": "incrbyfloat",
    "APPEND {} v": "append",
    "LPUSH {} a": "lpush",
    "HSETNX {} f v": "hset",
    "HINCRBY {} f 1": "hincrby",
    "HINCRBYFLOAT {} f 1": "hincrbyfloat",
    "ZINCRBY {} 1 a": "zincr",
    "XGROUP CREATE {} g 0 MKSTREAM": "xgroup-create",
}
OVERWRITERS = {"SET k v": "k:set", "SET k v XX KEEPTTL": "k:set", "MSET k v": "k:set", "SETEX k 99 v": "k:set k:expire"}
RENAMED = "k:new old:rename_from k:rename_to"
OLD, THERE = ([each.format(name) for each in MAKERS] for name in ("old", "k"))
# The commands before, the command, and its events.
CASES = [
    *[([], line.format("k"), f"k:new k:{event}") for line, event in CREATORS.items()],
    *[([there], line, events) for there in THERE for line, events in OVERWRITERS.items()],
    *[([old], f"{word} old k", RENAMED) for old in OLD for word in ("RENAME", "RENAMENX")],
    *[([old, there], "RENAME old k", RENAMED) for old in OLD for there in THERE],
    *[([there], "MOVE k 1", "k:new k:move_from k:move_to") for there in THERE],
    ([], "PSETEX k 99000 v", "k:new k:set k:expire"),
    ([], "MSET k 1 k 2", "k:new k:set k:set"),
    (["SET k 1"], "RENAME k k", ""),
    (["SET k 1", "SET old 1"], "RENAMENX old k", ""),
    (["RPUSH old a"], "LMOVE old k LEFT RIGHT", "k:new k:rpush old:lpop old:del"),
    (["RPUSH old a b"], "RPOPLPUSH old k", "k:new k:lpush old:rpop"),
    (["RPUSH old a b"], "BLMOVE old k LEFT LEFT 1", "k:new k:lpush old:lpop"),
    (["RPUSH k a"], "RPOPLPUSH k k", "k:lpush k:rpop"),
    (["SADD old a"], "SMOVE old k a", "old:srem old:del k:new k:sadd"),
    (["SADD old a", "SADD k b"], "SMOVE old k a", "old:srem old:del k:sadd"),
    *[([], line, "") for line in ("SET k v XX", "LPUSHX k a", "ZADD k XX 1 a", "XADD k NOMKSTREAM * f v")],
]
SETUP = "CONFIG SET notify-keyspace-events KAn"


def text_of(messages):
    return " ".join((channel.rpartition(b":")[2] + b":" + event).decode() for *_, channel, event in messages)


def test_events_of_commands_that_create_or_overwrite():
    node = FakeNode()
    client, listener = node.connect(), node.connect()
    ask(client, SETUP)
    ask(listener, "PSUBSCRIBE ??keyspace*")
    for before, line, events in CASES:
        for each in ("FLUSHALL", *before):
            ask(client, each)
        listener.read()
        ask(client, line)
        assert text_of(listener.read()) == events, (before, line)


@pytest.mark.needs("redis-server")
def test_redis_has_the_same_events(tmp_path):
    def heard():
        listener.send([[b"PING"]])
        while (message := [value for _, value in listener.read()[1]])[0] != b"pong":
            yield message

    with redis_server(tmp_path) as port, closing(Wire(port)) as client, closing(Wire(port)) as listener:
        client.ask(*words_of(SETUP))
        listener.ask(b"PSUBSCRIBE", b"__keyspace*")
        for before, line, events in CASES:
            for each in ("FLUSHALL", *before):
                client.ask(*words_of(each))
            list(heard())
            client.ask(*words_of(line))
            assert text_of(heard()) == events, (before, line)
