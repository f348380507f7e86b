"""Streams: what is appended, read, waited for, trimmed and deleted."""

from __future__ import annotations

import time

from riverbus.conformance.redis.server import Client, Group, Server, Word, fields
from riverbus.conformance.verdicts import holds, same

streams = Group("streams")
WAIT_MS = 60


def stream(server: Server, count: int = 3) -> tuple[Client, str]:
    """A connection, and the name of a stream with the entries 1-0, 2-0, ... whose field n is the number."""
    client, key = server.connect(), server.name("stream")
    client.send(*(["XADD", key, f"{number}-0", "n", number] for number in range(1, count + 1)))
    client.some(count)
    return client, key


def ids(entries: list[list[object]]) -> list[object]:
    return [entry[0] for entry in entries]


def woken(server: Server, reader: Client, *add: Word) -> list[object]:
    """What a reader that waits is answered, after as many entries as it takes: it may begin to wait late."""
    writer = server.connect()
    server.until(lambda: bool(writer(*add)) and reader.wire.is_readable(0.02), "the reader that waits gets an entry")
    [[_, entries]] = reader.next()
    return entries[0][1]  # type: ignore[no-any-return]


@streams.check
def ids_of_the_clock(server: Server) -> None:
    """XADD with * answers with an id of the clock in milliseconds, and each one is greater than the last."""
    client, key = server.connect(), server.name("stream")
    client.send(*([["XADD", key, "*", "n", 1]] * 50))
    found = [tuple(map(int, id_.split("-"))) for id_ in client.some(50)]
    same(found, sorted(set(found)))
    holds(abs(found[0][0] / 1000 - time.time()) < 3600, found[0])


@streams.check
def ids_of_the_client(server: Server) -> None:
    """XADD takes an id that is greater than the last one, and refuses others. ms-* lets the server count."""
    client, key = stream(server, 1)
    same([client("XADD", key, "5", "n", 2), client("XADD", key, "5-*", "n", 3)], ["5-0", "5-1"])
    smaller = "ERR The ID specified in XADD is equal or smaller than the target stream top item"
    same(client.error("XADD", key, "5-1", "n", 4), smaller)
    same(
        client.error("XADD", server.name("new"), "0-0", "n", 4), "ERR The ID specified in XADD must be greater than 0-0"
    )


@streams.check
def fields_as_they_were(server: Server) -> None:
    """Fields keep their order and repetitions, and values all their bytes."""
    client, key = server.connect(), server.name("stream")
    pairs = ["b", "1", "a", "", "b", bytes(range(256)).decode("utf-8", "surrogateescape")]
    client("XADD", key, "1-1", *pairs)
    same(client("XRANGE", key, "-", "+"), [["1-1", pairs]])


@streams.check
def ranges(server: Server) -> None:
    """XRANGE and XREVRANGE take ids, - and +, an open end with (, and a COUNT."""
    client, key = stream(server, 5)
    same(ids(client("XRANGE", key, "(1-0", "4")), ["2-0", "3-0", "4-0"])
    same(ids(client("XREVRANGE", key, "+", "(2", "COUNT", 2)), ["5-0", "4-0"])
    same(client("XRANGE", server.name("missing"), "-", "+"), [])


@streams.check
def reading_on(server: Server) -> None:
    """XREAD answers with what came after an id, from several streams, and with a null if there is nothing."""
    client, key = stream(server)
    client("XADD", other := server.name("other"), "9-9", "n", 9)
    answer = client("XREAD", "COUNT", 1, "STREAMS", key, other, "1-0", "0")
    same(answer, [[key, [["2-0", ["n", "2"]]]], [other, [["9-9", ["n", "9"]]]]])
    same([client("XREAD", "STREAMS", key, "3-0"), client("XREAD", "STREAMS", key, "$")], [None, None])


@streams.check
def reading_on_in_resp3(server: Server) -> None:
    """In RESP3 XREAD answers with a map of streams."""
    _, key = stream(server, 1)
    same(server.connect(3)("XREAD", "STREAMS", key, 0), {key: [["1-0", ["n", "1"]]]})


@streams.check
def waiting_for_an_entry(server: Server) -> None:
    """XREAD BLOCK with $ waits, and answers with the next entry."""
    _, key = stream(server)
    reader = server.connect()
    reader.send(["XREAD", "BLOCK", 0, "STREAMS", key, "$"])
    same(woken(server, reader, "XADD", key, "*", "n", "new"), ["n", "new"])


@streams.check
def waiting_in_vain(server: Server) -> None:
    """XREAD BLOCK answers with a null when its time is over, and not before."""
    client, key = stream(server)
    began = time.monotonic()
    same(client("XREAD", "BLOCK", WAIT_MS, "STREAMS", key, "$"), None)
    waited_ms = (time.monotonic() - began) * 1000
    holds(waited_ms >= WAIT_MS * 0.9, f"after {waited_ms:.0f} ms of {WAIT_MS}")


@streams.newer("7.4")
def the_last_entry(server: Server) -> None:
    """XREAD with + answers with the last entry."""
    client, key = stream(server)
    same(client("XREAD", "STREAMS", key, "+"), [[key, [["3-0", ["n", "3"]]]]])


@streams.check
def trimming(server: Server) -> None:
    """XADD and XTRIM keep exactly MAXLEN entries, or those from MINID on. With ~ they may keep more."""
    client, key = stream(server, 5)
    client("XADD", key, "MAXLEN", 4, "6-0", "n", 6)
    same(ids(client("XRANGE", key, "-", "+")), ["3-0", "4-0", "5-0", "6-0"])
    same([client("XTRIM", key, "MINID", "5"), client("XLEN", key)], [2, 2])
    client("XTRIM", key, "MAXLEN", "~", 1)
    holds(client("XLEN", key) >= 1, 0)


@streams.check
def deleting(server: Server) -> None:
    """XDEL deletes entries and counts them. No id is given twice, even if the stream is empty."""
    client, key = stream(server)
    same([client("XDEL", key, "1-0", "2-0", "3-0", "9-9"), client("XLEN", key), client("EXISTS", key)], [3, 0, 1])
    client.error("XADD", key, "3-0", "n", 1)
    same(client("XADD", key, "3-1", "n", 1), "3-1")


@streams.check
def only_if_there_is_one(server: Server) -> None:
    """XADD NOMKSTREAM makes no stream."""
    client, key = server.connect(), server.name("stream")
    same([client("XADD", key, "NOMKSTREAM", "*", "n", 1), client("EXISTS", key)], [None, 0])


@streams.check
def the_state_of_a_stream(server: Server) -> None:
    """XINFO STREAM names the length, the last id, and the first and last entry: readers begin by it."""
    client, key = stream(server)
    state = fields(client("XINFO", "STREAM", key))
    same([state.get("length"), state.get("last-generated-id"), state.get("groups")], [3, "3-0", 0])
    same([state.get("first-entry"), state.get("last-entry")], [["1-0", ["n", "1"]], ["3-0", ["n", "3"]]])


@streams.newer("8.2")
def deleting_with_an_answer_for_each(server: Server) -> None:
    """XDELEX says of each entry whether it was deleted."""
    client, key = stream(server)
    same(client("XDELEX", key, "IDS", 2, "1-0", "9-9"), [1, -1])


@streams.newer("8.6")
def an_entry_that_is_sent_again(server: Server) -> None:
    """XADD IDMP adds an entry once, however often a producer sends it with the same key."""
    client, key = server.connect(), server.name("stream")
    first, again = (client("XADD", key, "IDMP", "producer", "order-7", "*", "n", 1) for _ in range(2))
    same([again, client("XLEN", key)], [first, 1])
