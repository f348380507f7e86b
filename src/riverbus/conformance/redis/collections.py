"""Hashes, sets, sorted sets and lists, as realtime software uses them: for state, rooms, presence and queues."""

from __future__ import annotations

from riverbus.conformance.redis.check import Group
from riverbus.conformance.redis.server import Server, fields
from riverbus.conformance.verdicts import same

collections = Group("collections")


@collections.check
def fields_of_a_hash(server: Server) -> None:
    """HSET counts the new fields, HINCRBY adds to one, and HGETALL returns them all."""
    client, key = server.connect(), server.name("hash")
    same([client("HSET", key, "a", 1), client("HSET", key, "a", 2, "b", 3), client("HINCRBY", key, "b", 4)], [1, 1, 7])
    same(fields(client("HGETALL", key)), {"a": "2", "b": "7"})


@collections.check
def members_of_a_set(server: Server) -> None:
    """A set has each member once, and its key is deleted with the last one."""
    client, key = server.connect(), server.name("room")
    same([client("SADD", key, "ann", "bob", "ann"), sorted(client("SMEMBERS", key))], [2, ["ann", "bob"]])
    same([client("SREM", key, "ann", "bob"), client("EXISTS", key)], [2, 0])


@collections.check
def order_of_a_sorted_set(server: Server) -> None:
    """A sorted set is ordered by score, then by member. ZREMRANGEBYSCORE spares a bound that begins with `(`."""
    client, key = server.connect(), server.name("presence")
    same(client("ZADD", key, "2.5", "b", "2.5", "a", 1, "c"), 3)
    same(client("ZREMRANGEBYSCORE", key, "-inf", "(2.5"), 1)
    same(client("ZRANGE", key, 0, -1, "WITHSCORES"), ["a", "2.5", "b", "2.5"])


@collections.check
def a_list_as_a_queue(server: Server) -> None:
    """BRPOPLPUSH waits for a push, and moves the oldest element to the other list."""
    client, worker, waiting, active = server.connect(), server.connect(), server.name("waiting"), server.name("active")
    worker.send(["BRPOPLPUSH", waiting, active, 5])
    same([client("LPUSH", waiting, "first", "second"), worker.next()], [2, "first"])
    same([client("LRANGE", key, 0, -1) for key in (waiting, active)], [["second"], ["first"]])
