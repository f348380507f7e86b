"""Consumer groups: who gets an entry, what is pending, and what becomes of it when a consumer dies."""

from __future__ import annotations

from riverbus.conformance.redis.server import Client, Group, Server, fields
from riverbus.conformance.redis.streams import ids, stream, woken
from riverbus.conformance.verdicts import holds, same

groups = Group("consumer groups")
LONG_MS = 10_000_000


def group(server: Server, count: int = 3) -> tuple[Client, str]:
    """As `stream`, with the group `g`, which has read nothing yet."""
    client, key = stream(server, count)
    client("XGROUP", "CREATE", key, "g", 0)
    return client, key


def read(client: Client, key: str, consumer: str, *options: str | int, after: str = ">") -> list[object]:
    """The ids of what the consumer is given."""
    answer = client("XREADGROUP", "GROUP", "g", consumer, *options, "STREAMS", key, after)
    return [] if answer is None else ids(answer[0][1])


def taken(server: Server, count: int = 3) -> tuple[Client, str]:
    """As `group`, but all entries are pending for the consumer `ann`."""
    client, key = group(server, count)
    read(client, key, "ann")
    return client, key


@groups.check
def making_a_group(server: Server) -> None:
    """XGROUP CREATE makes a group, with MKSTREAM also the stream, and refuses a second one of the name: BUSYGROUP."""
    client, key = server.connect(), server.name("stream")
    same(client("XGROUP", "CREATE", key, "g", "$", "MKSTREAM"), "OK")
    same(client.error("XGROUP", "CREATE", key, "g", "$"), "BUSYGROUP Consumer Group name already exists")


@groups.check
def one_consumer_for_each_entry(server: Server) -> None:
    """The consumers of a group share its entries: each is given to one of them, in order."""
    client, key = group(server, 4)
    found = [read(client, key, consumer, "COUNT", 1) for consumer in ("ann", "bob", "ann", "bob", "ann")]
    same(found, [["1-0"], ["2-0"], ["3-0"], ["4-0"], []])


@groups.check
def two_groups(server: Server) -> None:
    """Each group gets all entries."""
    client, key = group(server)
    client("XGROUP", "CREATE", key, "other", 0)
    same(read(client, key, "ann"), ["1-0", "2-0", "3-0"])
    same(ids(client("XREADGROUP", "GROUP", "other", "ann", "STREAMS", key, ">")[0][1]), ["1-0", "2-0", "3-0"])


@groups.check
def pending_until_acknowledged(server: Server) -> None:
    """What a consumer was given stays pending until XACK, and it can read that again by the id 0."""
    client, key = taken(server)
    same([client("XACK", key, "g", "1-0", "9-9"), client("XACK", key, "g", "1-0")], [1, 0])
    same(client("XPENDING", key, "g"), [2, "2-0", "3-0", [["ann", "2"]]])
    same([read(client, key, "ann", after="0"), read(client, key, "bob", after="0")], [["2-0", "3-0"], []])


@groups.check
def claiming(server: Server) -> None:
    """XCLAIM gives another consumer what was idle for long enough, and counts the deliveries."""
    client, key = taken(server)
    same(client("XCLAIM", key, "g", "bob", LONG_MS, "1-0"), [])
    same(client("XCLAIM", key, "g", "bob", 0, "1-0"), [["1-0", ["n", "1"]]])
    [[id_, consumer, idle_ms, deliveries]] = client("XPENDING", key, "g", "-", "+", 9, "bob")
    same([id_, consumer, deliveries], ["1-0", "bob", 2])
    holds(idle_ms < LONG_MS, idle_ms)


@groups.check
def claiming_all_that_was_left(server: Server) -> None:
    """XAUTOCLAIM gives on what a dead consumer had, with an id to go on from, and names deleted entries."""
    client, key = taken(server)
    client("XDEL", key, "1-0")
    claimed = client("XAUTOCLAIM", key, "g", "bob", 0, "-", "COUNT", 2)
    same(claimed, ["3-0", [["2-0", ["n", "2"]]], ["1-0"]])
    same(client("XAUTOCLAIM", key, "g", "bob", 0, "3-0", "JUSTID"), ["0-0", ["3-0"], []])


@groups.check
def without_acknowledgement(server: Server) -> None:
    """XREADGROUP NOACK leaves nothing pending."""
    client, key = group(server)
    same(read(client, key, "ann", "NOACK"), ["1-0", "2-0", "3-0"])
    same(client("XPENDING", key, "g"), [0, None, None, None])


@groups.check
def a_consumer_that_waits(server: Server) -> None:
    """XREADGROUP BLOCK waits for the next entry."""
    _, key = taken(server, 1)
    reader = server.connect()
    reader.send(["XREADGROUP", "GROUP", "g", "ann", "BLOCK", 0, "STREAMS", key, ">"])
    same(woken(server, reader, "XADD", key, "*", "n", "new"), ["n", "new"])


@groups.check
def a_group_that_ends(server: Server) -> None:
    """A consumer that waits gets NOGROUP when its group is destroyed."""
    client, key = taken(server, 1)
    reader = server.connect()
    reader.send(["XREADGROUP", "GROUP", "g", "bob", "BLOCK", 0, "STREAMS", key, ">"])
    same(client("XGROUP", "DESTROY", key, "g"), 1)
    error = reader.error()
    holds(error.startswith("NOGROUP"), error)


@groups.check
def a_consumer_that_is_deleted(server: Server) -> None:
    """XGROUP DELCONSUMER answers with how many entries it had pending, which nobody gets any more."""
    client, key = taken(server)
    same([client("XGROUP", "DELCONSUMER", key, "g", "ann"), client("XPENDING", key, "g")[0]], [3, 0])
    same(read(client, key, "bob"), [])


@groups.check
def how_far_a_group_is(server: Server) -> None:
    """XINFO GROUPS names what is pending, the last id that was given, and the lag: monitoring reads it."""
    client, key = group(server)
    read(client, key, "ann", "COUNT", 1)
    [state] = map(fields, client("XINFO", "GROUPS", key))
    same([state.get(name) for name in ("pending", "last-delivered-id", "entries-read", "lag")], [1, "1-0", 1, 2])


@groups.newer("8.2")
def acknowledged_and_deleted(server: Server) -> None:
    """XACKDEL acknowledges an entry and deletes it."""
    client, key = taken(server)
    same([client("XACKDEL", key, "g", "IDS", 1, "1-0"), client("XLEN", key)], [[1], 2])


@groups.newer("8.4")
def claiming_while_reading(server: Server) -> None:
    """XREADGROUP CLAIM first gives out what others left pending for long enough."""
    client, key = group(server, 2)
    read(client, key, "ann", "COUNT", 1)
    same(read(client, key, "bob", "CLAIM", 0), ["1-0", "2-0"])


@groups.newer("8.8")
def giving_back(server: Server) -> None:
    """With XNACK a consumer gives back what it can't work on: another one gets it, however long it has to be idle."""
    client, key = taken(server)
    same(client("XNACK", key, "g", "FAIL", "IDS", 1, "2-0"), 1)
    same(client("XAUTOCLAIM", key, "g", "bob", LONG_MS, "-", "JUSTID")[1], ["2-0"])
