"""A command or transaction of any size takes effect at one moment, and its reply is complete."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import Publish, Subscribe, Transaction
from riverbus.core.model.rules import Rules
from riverbus.core.state.machine import StateMachine
from riverbus.messages import Kind, NotAccepted
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeClient, FakeNode, error_text
from tests.core.heavy import CHANNELS
from tests.core.test_long_transactions import parsed

COUNT = 5000
NAMES = " ".join(f"k{number}" for number in range(COUNT))
IDS = " ".join(f"1-{number}" for number in range(1, COUNT + 1))
STRINGS = ["MSET " + " ".join(f"k{number} v" for number in range(COUNT))]
STREAM = [*(f"XADD s 1-{number} f v" for number in range(1, COUNT + 1)), "XGROUP CREATE s g 0"]
PENDING = [*STREAM, *[f"XREADGROUP GROUP g c COUNT {COUNT // 5} STREAMS s >"] * 5]
SCORES = [f"ZADD z {' '.join(f'{at} m{at}' for at in range(start, start + 4000))}" for start in range(0, 40_000, 4000)]

# What exists beforehand, the command, its reply (or the length of that), and a read that shows its effect.
WRITES = {
    "DEL": (STRINGS, f"DEL {NAMES}", COUNT, "DBSIZE"),
    "UNLINK": (STRINGS, f"UNLINK {NAMES} k0", COUNT, f"EXISTS k0 k{COUNT - 1}"),
    "MSET": ([], STRINGS[0], 2, "DBSIZE"),
    "XDEL": (STREAM, f"XDEL s {IDS} 1-1", COUNT, "XLEN s"),
    "XDELEX": (PENDING, f"XDELEX s DELREF IDS {COUNT} {IDS}", COUNT, "XLEN s"),
    "XACKDEL": (PENDING, f"XACKDEL s g ACKED IDS {COUNT} {IDS}", COUNT, "XLEN s"),
    "XTRIM": (PENDING, "XTRIM s MAXLEN 7 DELREF", COUNT - 7, "XPENDING s g"),
    "XACK": (PENDING, f"XACK s g {IDS}", COUNT, "XPENDING s g"),
    "XNACK": (PENDING, f"XNACK s g FAIL IDS {COUNT} {IDS}", COUNT, "XPENDING s g"),
    "XCLAIM": (PENDING, f"XCLAIM s g d 0 {IDS}", COUNT, "XPENDING s g"),
    "ZREMRANGEBYRANK": (SCORES, "ZREMRANGEBYRANK z 0 19999", 20_000, "ZCARD z"),
    "ZREMRANGEBYSCORE": (SCORES, "ZREMRANGEBYSCORE z 10000 (30000", 20_000, "ZCARD z"),
}


def ask(client: FakeClient, *lines: str):
    return client.do(*parsed(*lines))


def take_turn(node: FakeNode) -> None:
    """Commits one write, answers the reads that wait, and ends the turn."""
    node.fire_timers()
    node.release_reads()
    if any(node.queues):
        node.commit(most=1)
    node.end_turn()


def seen_during(writer: FakeClient, read: str) -> tuple[list, set[str]]:
    """Takes turns until the writer has a reply. Returns that, and the replies of a new reader in each turn."""
    node, readers = writer.node, []
    for _ in range(1000):
        readers.append(node.connect())
        readers[-1].session.handle(parsed(read))
        take_turn(node)
        if replies := writer.read():
            node.settle()
            return replies, {repr(reply) for each in readers for reply in each.read()}
    raise AssertionError("the write has no reply")


def assert_replay_agrees(node: FakeNode) -> None:
    """A replica that never pauses reaches the same state."""
    other = StateMachine(Rules(), node.log.first_index(0) - 1)
    for index in range(node.log.first_index(0), node.log.last_index(0) + 1):
        other.apply(index, node.log.entry(0, index)[2])
    assert other.running_hash == node.machines[0].running_hash
    node.machines[0].invariants()


@pytest.mark.sampled
@pytest.mark.parametrize("name", WRITES)
def test_no_client_sees_a_part_of_a_long_write(name: str) -> None:
    existing, write, expected, read = WRITES[name]
    client = FakeNode().connect()
    ask(client, "PING", *existing)
    before = ask(client, read)
    client.session.handle(parsed(write))
    [reply], seen = seen_during(client, read)
    after = ask(client, read)
    assert (reply if isinstance(reply, int) else len(reply)) == expected
    assert before != after
    assert seen <= {repr(before), repr(after)}
    assert_replay_agrees(client.node)


@pytest.mark.sampled
@pytest.mark.parametrize("name", WRITES)
@pytest.mark.parametrize(("first", "last"), [("PING", "GET other"), ("MULTI", "EXEC")])
def test_a_long_write_has_the_same_effect_in_a_pipeline_and_in_a_transaction(name: str, first: str, last: str) -> None:
    existing, write, _, read = WRITES[name]
    alone, together = FakeNode().connect(), FakeNode().connect()
    for client in alone, together:
        ask(client, "PING", *existing)
    replies = ask(together, first, "GET other", write, read, last)
    assert (replies[-1][1:] if last == "EXEC" else replies[2:4]) == [ask(alone, write), ask(alone, read)]


@pytest.mark.parametrize(("write", "event"), [(WRITES["XDEL"][1], b"xdel"), (WRITES["XTRIM"][1], b"xtrim")], ids=len)
def test_a_long_write_to_a_stream_has_one_keyspace_event(write: str, event: bytes) -> None:
    node = FakeNode()
    client, subscriber = node.connect(), node.connect()
    ask(client, *PENDING, "CONFIG SET notify-keyspace-events Kt")
    subscriber.do(Subscribe("channel", (b"__keyspace@0__:s",)))
    ask(client, write)
    assert subscriber.read() == [[b"message", b"__keyspace@0__:s", event]]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "command",
    [WRITES["XDEL"][1], WRITES["XCLAIM"][1], WRITES["XTRIM"][1], "XREADGROUP GROUP g c STREAMS s 0"],
    ids=["XDEL", "XCLAIM", "XTRIM", "XREADGROUP"],
)
def test_the_pieces_of_a_long_write_are_prefetched(command: str) -> None:
    warm, cold = ColdNode(), ColdNode()
    clients = warm.connect(), cold.connect()
    for client in clients:
        ask(client, *(line.replace(" f v", " f " + "v" * 200) for line in PENDING))
    cold.cool()
    cold.machines[0].catalog.archive.limit_cache(16 * limits.MIB)
    blocking_reads = cold.storage.volume.blocking_reads
    assert ask(clients[1], command) == ask(clients[0], command)
    assert cold.storage.volume.blocking_reads == blocking_reads
    assert cold.machines[0].running_hash == warm.machines[0].running_hash


def test_a_removal_from_a_sorted_set_has_no_work_limit_of_its_own(monkeypatch) -> None:
    monkeypatch.setattr(limits, "COMMAND_WORK_MAX", 100)
    client = FakeNode().connect()
    assert ask(client, *SCORES, "ZREMRANGEBYRANK z 0 19999")[-1] == 20_000


# --- transactions -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [2, 100, COUNT])
@pytest.mark.parametrize("other", ["PUBLISH b m", "XADD b * f v"])
def test_a_transaction_of_messages_is_one_operation(count: int, other: str) -> None:
    node = FakeNode()
    client, subscriber = node.connect(), node.connect()
    ask(subscriber, "SUBSCRIBE a")
    lines = ["MULTI", *["PUBLISH a m", other] * (count // 2), "EXEC"]
    client.session.handle(parsed(*lines))
    while not any(node.queues):
        node.fire_timers()
        node.end_turn()
    [write] = node.queues[0]
    assert [len(each.commands) for each in write.commands if type(each) is Transaction] == [count]
    node.queues[0].pop().fail(NotAccepted("there is no leader"))
    node.settle()
    assert error_text(client.read()[-1]).startswith("CLUSTERDOWN")
    assert subscriber.read() == []

    assert len(ask(client, *lines)[-1]) == count
    assert subscriber.read() == [[b"message", b"a", b"m"]] * (count // 2)


@pytest.mark.parametrize(("count", "is_sent_whole"), [(300, True), (300, False), (COUNT, True)])
def test_a_transaction_of_reads_shows_one_moment(count: int, is_sent_whole: bool) -> None:
    node = FakeNode()
    reader, writer = node.connect(), node.connect()
    queued = ["MULTI", *["GET n"] * count]
    ask(reader, "SET n 0", *([] if is_sent_whole else queued))
    reader.session.handle(parsed(*(queued if is_sent_whole else []), "EXEC"))
    for _ in range(1000):
        writer.session.handle(parsed("INCR n"))
        take_turn(node)
        if (replies := reader.read()) and isinstance(replies[-1], list):
            break
    assert (len(replies[-1]), len(set(replies[-1]))) == (count, 1)


@pytest.mark.parametrize("parts", [[["MULTI", "GET a", "GET b", "EXEC"]], [["MULTI"], ["MGET a b", "EXEC"]]], ids=len)
def test_a_short_transaction_of_reads_needs_no_commit(parts: list[list[str]]) -> None:
    client = (node := FakeNode()).connect()
    ask(client, "MSET a 1 b 2")
    last_index = node.log.last_index(0)
    *_, replies = [ask(client, *lines) for lines in parts]
    assert replies[-1] in ([b"1", b"2"], [[b"1", b"2"]])
    assert node.log.last_index(0) == last_index


# --- XREADGROUP -------------------------------------------------------------------------------------------------------


def ids_in(reply) -> list[list[bytes]]:
    return [[id_ for id_, _ in entries] for _, entries in reply]


@pytest.mark.parametrize(("option", "count"), [("", COUNT), ("COUNT 4500", 4500), ("COUNT 1000000000", COUNT)])
@pytest.mark.parametrize(("existing", "after"), [(STREAM, ">"), (PENDING, "0")], ids=["new", "pending"])
@pytest.mark.parametrize("block", ["", "BLOCK 10"])
def test_a_group_read_returns_all_that_was_asked_for(existing, after: str, option: str, count: int, block: str) -> None:
    client = FakeNode().connect()
    ask(client, *existing)
    reply = ask(client, f"XREADGROUP GROUP g c {option} {block} STREAMS s {after}")
    assert ids_in(reply) == [IDS.encode().split()[:count]]
    assert len(ask(client, f"XPENDING s g - + {2 * COUNT}")) == (count if after == ">" else COUNT)
    assert_replay_agrees(client.node)


def test_group_reads_do_not_share_a_count() -> None:
    """The reads are those of one transaction, and those of one command."""
    client = FakeNode().connect()
    ask(client, *STREAM)
    replies = ask(client, "MULTI", *["XREADGROUP GROUP g c COUNT 500 STREAMS s >"] * 9, "EXEC")[-1]
    assert [len(ids) for reply in replies for ids in ids_in(reply)] == [500] * 9
    reply = ask(client, "XREADGROUP GROUP g c COUNT 4000 STREAMS s s > 0")
    assert list(map(len, ids_in(reply))) == [500, 4000]


@pytest.mark.parametrize("lines", [["{read}"], ["MULTI", "SET done 1", "{read}", "EXEC"]], ids=["alone", "MULTI"])
def test_a_group_read_that_does_not_fit_into_a_reply_has_no_effect(monkeypatch, lines: list[str]) -> None:
    client = FakeNode().connect()
    ask(client, *STREAM)
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 100_000)
    *_, reply = ask(client, "PING", *[line.format(read="XREADGROUP GROUP g c STREAMS s >") for line in lines])
    assert "the reply would be too large" in error_text(reply)
    assert ask(client, "XINFO CONSUMERS s g", "EXISTS done") == [[], 0]
    assert ids_in(ask(client, "XREADGROUP GROUP g c COUNT 1 STREAMS s >")) == [[b"1-1"]]


@pytest.mark.parametrize("limit", range(20_000, 50_000, 3000))
def test_a_transaction_of_group_reads_returns_every_entry_that_it_delivers(monkeypatch, limit: int) -> None:
    client = FakeNode().connect()
    ask(client, *(f"XADD s {number}-1 f v" for number in range(1, 401)), "XGROUP CREATE s g 0")
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", limit)
    replies = ask(client, "MULTI", *["XREADGROUP GROUP g c COUNT 100 STREAMS s >"] * 4, "EXEC")[-1]
    returned = sum(len(ids) for reply in replies for ids in ids_in(reply)) if isinstance(replies, list) else 0
    assert ask(client, "XPENDING s g")[0] == returned


# --- KEYS -------------------------------------------------------------------------------------------------------------

STREAMS = [f"s{number}" for number in range(600)]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "changes",
    [
        lambda turn: [f"RENAME {name} {name}-{turn}" for name in STREAMS[turn::100]],
        lambda turn: [f"XGROUP CREATE {name} g 0" for name in STREAMS[turn::100]],
        lambda turn: [f"DEL s{turn}", f"SET string{turn} v", f"XADD new{turn} * f v"],
        lambda turn: ["FLUSHDB" if turn == 3 else "PING", f"XADD new{turn} * f v", f"SET string{turn} v"],
        lambda turn: ["FLUSHALL" if turn == 3 else "PING", f"XADD new{turn} * f v", f"SET string{turn} v"],
    ],
    ids=["RENAME", "groups", "DEL", "FLUSHDB", "FLUSHALL"],
)
def test_keys_shows_one_moment_although_streams_are_on_disk(monkeypatch, changes) -> None:
    node, model = ColdNode(), FakeNode().connect()
    reader, writer = node.connect(), node.connect()
    for client in writer, model:
        ask(client, "SELECT 1", "SET other v", "SELECT 0", *(f"XADD {name} * f v" for name in STREAMS))
    node.cool()
    monkeypatch.setattr(limits, "SCAN_RECORDS_MAX", 32)
    moments = [sorted(ask(model, "KEYS *"))]
    reader.session.handle(parsed("KEYS *"))
    for turn in range(100):
        transaction = ["MULTI", *changes(turn), "EXEC"]
        writer.session.handle(parsed(*transaction))
        moments.append(sorted(ask(model, *transaction, "KEYS *")[-1]))
        take_turn(node)
        if replies := reader.read():
            break
    node.settle()
    [names] = replies or reader.read()
    assert turn > 2
    assert sorted(names) in moments
    assert not node.machines[0].keyspace.catalog_changes


# --- SUBSCRIBE --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [2000, len(CHANNELS)])
def test_the_first_confirmation_of_a_subscribe_holds_for_all_its_channels(count: int) -> None:
    node, names = FakeNode(), CHANNELS[:count]
    subscriber, publisher = node.connect(), node.connect()
    subscriber.session.handle(parsed("SUBSCRIBE " + b" ".join(names).decode()))
    for _ in range(1000):
        publisher.session.handle([Publish(names[0], Kind.PUBLISH, [b"early"])])
        take_turn(node)
        if replies := subscriber.read():
            break
    assert replies[:count] == [[b"subscribe", name, at] for at, name in enumerate(names, 1)]
    publisher.do(Publish(names[-1], Kind.PUBLISH, [b"late"]))
    assert subscriber.read()[-1] == [b"message", names[-1], b"late"]
