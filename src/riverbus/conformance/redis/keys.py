"""What realtime software keeps beside its messages: keys that end, locks, transactions; and events about keys.

Collections are checked as it uses them: for state, rooms, presence and queues.
"""

from __future__ import annotations

from riverbus.conformance.redis.server import Group, Refused, Server, fields
from riverbus.conformance.verdicts import holds, same

keys = Group("keys")
SHORT_MS = 50
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"


@keys.check
def a_key_that_ends(server: Server) -> None:
    """SET PX sets a string that ends by itself."""
    client, key = server.connect(), server.name("key")
    same([client("SET", key, "value", "PX", SHORT_MS), client("GET", key)], ["OK", "value"])
    server.until(lambda: client("GET", key) is None, "the key has ended")
    same([client("EXISTS", key), client("PTTL", key)], [0, -2])


@keys.check
def a_lock(server: Server) -> None:
    """SET NX PX takes a lock that nobody has, and a script gives it up only for its owner."""
    client, key = server.connect(), server.name("lock")
    same([client("SET", key, owner, "NX", "PX", 60_000) for owner in ("ann", "bob")], ["OK", None])
    same([client("EVAL", RELEASE, 1, key, owner) for owner in ("bob", "ann")], [0, 1])


@keys.check
def kinds_of_keys(server: Server) -> None:
    """TYPE tells strings and streams apart, and a command for the other kind is refused with WRONGTYPE."""
    client, string, stream = server.connect(), server.name("string"), server.name("stream")
    client.send(["SET", string, 1], ["XADD", stream, "*", "a", 1], ["TYPE", string], ["TYPE", stream])
    same(client.some(4)[2:], ["string", "stream"])
    same(client.error("GET", stream), "WRONGTYPE Operation against a key holding the wrong kind of value")


transactions = Group("transactions")


@transactions.check
def a_transaction(server: Server) -> None:
    """Commands behind MULTI are queued, EXEC answers for all of them, and nobody sees a part."""
    client, other = server.connect(), server.connect()
    a, b = server.name("a"), server.name("b")
    same([client("MULTI"), client("SET", a, 1), client("SET", b, 2)], ["OK", "QUEUED", "QUEUED"])
    same(other("GET", a), None)
    same([client("EXEC"), other("GET", a), other("GET", b)], [["OK", "OK"], "1", "2"])


@transactions.check
def a_transaction_that_is_given_up(server: Server) -> None:
    """DISCARD forgets what was queued."""
    client, key = server.connect(), server.name("key")
    client.send(["MULTI"], ["SET", key, 1], ["DISCARD"], ["GET", key])
    same(client.some(4), ["OK", "QUEUED", "OK", None])


@transactions.check
def watched_keys(server: Server) -> None:
    """EXEC does nothing and answers with a null if a key that was watched has changed since."""
    client, key = server.connect(), server.name("key")
    for other, answer in ((None, ["OK"]), ("changed", None)):
        client("WATCH", key)
        if other is not None:
            server.connect()("SET", key, other)
        client.send(["MULTI"], ["SET", key, "mine"], ["EXEC"])
        same(client.some(3)[-1], answer)
    same(client("GET", key), "changed")


@transactions.check
def a_mistake_in_a_transaction(server: Server) -> None:
    """A command that can't be queued lets EXEC do nothing. One that fails in EXEC does not stop the others."""
    client, key = server.connect(), server.name("key")
    client("MULTI")
    client.error("SET", key)
    same(client.error("EXEC"), "EXECABORT Transaction discarded because of previous errors.")
    client.send(["MULTI"], ["SET", key, 1], ["XLEN", key], ["GET", key], ["EXEC"])
    done, wrong, value = client.some(5)[-1]
    same([done, value], ["OK", "1"])
    holds(isinstance(wrong, Refused) and str(wrong).startswith("WRONGTYPE"), wrong)


@transactions.check
def publishing_in_a_transaction(server: Server) -> None:
    """What a transaction publishes arrives after EXEC, in its order."""
    client, subscriber, channel = server.connect(), server.connect(), server.name("channel")
    subscriber("SUBSCRIBE", channel)
    client.send(["MULTI"], ["PUBLISH", channel, "a"], ["PUBLISH", channel, "b"], ["EXEC"])
    same(client.some(4)[-1], [1, 1])
    same(subscriber.some(2), [["message", channel, "a"], ["message", channel, "b"]])


events = Group("keyspace events")


@events.check
def changes_of_a_key(server: Server) -> None:
    """Who subscribes to a key's channel hears the names of its changes, in order."""
    with server.keyspace_events():
        client, subscriber, key = server.connect(), server.connect(), server.name("key")
        channel = f"__keyspace@0__:{key}"
        subscriber("SUBSCRIBE", channel)
        client.send(["SET", key, 1], ["EXPIRE", key, 100], ["DEL", key], ["XADD", key, "1-0", "a", 1])
        client.some(4)
        same([message[2] for message in subscriber.some(4)], ["set", "expire", "del", "xadd"])


@events.check
def keys_of_an_event(server: Server) -> None:
    """Who subscribes to an event's channel hears the names of its keys."""
    with server.keyspace_events():
        client, subscriber, key = server.connect(), server.connect(), server.name("key")
        subscriber("SUBSCRIBE", "__keyevent@0__:xadd")
        client("XADD", key, "1-0", "a", 1)
        while subscriber.next()[2] != key:  # others add entries, too
            pass


@events.check
def a_key_has_ended(server: Server) -> None:
    """A key whose time is over sends `expired`, though nobody asks for it."""
    with server.keyspace_events():
        client, subscriber, key = server.connect(), server.connect(), server.name("key")
        subscriber("SUBSCRIBE", f"__keyspace@0__:{key}")
        client("SET", key, 1, "PX", SHORT_MS)
        same([message[2] for message in subscriber.some(3)], ["set", "expire", "expired"])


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
