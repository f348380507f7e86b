"""FLUSHALL deletes all keys at once, and later entries free them. No entry is long, and no client notices."""

from __future__ import annotations

import random

import pytest

from riverbus.commands import (
    DbSize,
    Del,
    Exists,
    FlushAll,
    LevelSet,
    Rename,
    SetString,
    XAdd,
    XGroupCreate,
    XInfoStream,
    XLen,
    XRange,
)
from riverbus.core.model.levels import DATABASES_AND_SCRIPTS, LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.state.keys import keyspace
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from riverbus.core.state.snapshot.writer import SnapshotWriter
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId
from tests.core import heavy
from tests.core.meters import lines_and_bytes
from tests.core.seeds import seeds
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import START_MS, Shard, body, entry

SLICE_BYTES = 1 << 20


@pytest.fixture
def slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each entry frees one partition."""
    monkeypatch.setattr(keyspace, "FLUSH_STEPS", 1)


def whole(name: bytes) -> XRange:
    return XRange(name, ID_MIN, ID_MAX, None, False)


def filled(count: int, level: int = LEVEL) -> Shard:
    shard = Shard(level=level)
    for number in range(count):
        shard.add(b"s%d" % number, "1-0 2-0")
        shard.do(SetString(b"k%d" % number, b"v", 10_000 if number % 2 else None))
    shard.publish(b"log", b"kept")
    return shard


def settle(shard: Shard) -> int:
    entries = 0
    while shard.machine.keyspace.flushed:
        assert shard.machine.next_expiry_ms is not None
        assert shard.machine.next_expiry_ms <= shard.at_ms, "the leader goes on at once"
        shard.tick(1)
        entries += 1
    return entries


def test_a_flush_hides_all_keys_at_once_and_frees_them_later(slow: None, level: int) -> None:
    shard = filled(20, level)
    history = 0 if level >= DATABASES_AND_SCRIPTS else 1
    shard.do(XGroupCreate(b"s1", b"g", ID_MIN))
    assert shard.do(FlushAll()) == "OK"
    assert shard.machine.keyspace.flushed
    memory = shard.machine.store.memory_bytes
    assert shard.ask(DbSize()) == 0
    assert shard.machine.length(b"log") == history
    for number in range(20):
        name = b"s%d" % number
        assert shard.ask(Exists((name, b"k%d" % number))) == 0
        assert (shard.ask(XLen(name)), shard.ask(whole(name))) == (0, [])
        assert shard.ask(XInfoStream(name, False, 0)) == "ERR no such key"
        assert (shard.machine.length(name), shard.machine.range(name, ID_MIN, ID_MAX)) == (0, [])
        assert shard.machine.read_after(name, ID_MIN).runs == []
    assert settle(shard) > 10
    assert shard.machine.store.memory_bytes < memory
    assert shard.machine.length(b"log") == history


def test_a_name_that_was_flushed_is_free_at_once(slow: None) -> None:
    shard = filled(8)
    shard.do(FlushAll())
    assert shard.do(XAdd(b"s0", body(b"new"), MessageId(1, 1))) == b"1-1"
    assert shard.do(SetString(b"s1", b"a string")) == "OK"
    assert isinstance(shard.publish(b"s2", b"message"), MessageId)
    assert isinstance(shard.publish(b"s3", body(b"of a publisher"), kind=Kind.XADD), MessageId)
    assert shard.do(SetString(b"k4", b"renamed")) == "OK"
    assert shard.do(Rename(b"k4", b"s4")) == "OK"
    assert shard.do(Del((b"s5",))) == 0
    for _ in range(2):
        assert shard.ask(whole(b"s0")) == [entry("1-1", b"new")]
        assert shard.ask(XLen(b"s2")) == shard.ask(XLen(b"s3")) == 1
        assert shard.ask(DbSize()) == 4
        settle(shard)


def test_an_id_of_the_future_binds_nobody_after_a_flush(slow: None) -> None:
    shard = filled(4)
    shard.add(b"s0", "99999999999-0")
    shard.do(FlushAll())
    assert shard.machine.last_id(b"s0").ms <= shard.at_ms
    settle(shard)
    first = shard.publish(b"s0", b"now")
    assert isinstance(first, MessageId)
    assert first.ms == shard.at_ms


def test_a_flush_within_a_flush(slow: None) -> None:
    shard = filled(10)
    shard.do(FlushAll())
    for number in range(10):
        shard.add(b"s%d" % number, "5-0")
    shard.do(FlushAll())
    assert shard.ask(DbSize()) == 0
    shard.add(b"s3", "1-0")
    settle(shard)
    assert shard.ask(DbSize()) == 1
    assert shard.ask(whole(b"s3")) == [entry("1-0")]


def finish(writer: SnapshotWriter, slices: list[bytes]) -> StateMachine:
    while (framed := writer.next_slice(500)) is not None:
        slices.append(framed)
    restoring = Restore(Rules())
    for framed in slices:
        restoring.feed(framed)
    restored = restoring.finish()
    restored.invariants()
    return restored


@pytest.mark.parametrize("before", [0, 3, 8])
def test_a_snapshot_under_way_has_what_was_flushed_since(slow: None, before: int) -> None:
    """A replica that was restored has its partitions in another order, and still frees the same as the others."""
    shard = filled(30)
    shard.do(SetString(b"k1", b"changed"))
    begun = shard.machine.applied_index
    writer, slices = shard.machine.begin_snapshot(), []
    for _ in range(before):
        framed = writer.next_slice(500)
        assert framed is not None
        slices.append(framed)
    shard.do(SetString(b"k2", b"changed since"))
    shard.do(FlushAll())
    shard.do(SetString(b"k3", b"another life"))
    restored = finish(writer, slices)
    assert restored.query(DbSize(), START_MS) == 60
    settle(shard)
    for index in range(begun + 1, shard.machine.applied_index + 1):
        restored.apply(index, shard.entries[index - 1])
        restored.invariants()
    assert restored.running_hash == shard.machine.running_hash


def test_a_snapshot_that_is_given_up_lets_go_of_what_was_flushed(slow: None) -> None:
    shard = filled(30)
    writer = shard.machine.begin_snapshot()
    shard.do(FlushAll())
    writer.abort()
    settle(shard)
    while shard.machine.store.aborted:
        shard.tick(1)
    assert not writer._key_partitions
    finish(shard.machine.begin_snapshot(), [])


@pytest.mark.parametrize("seed", seeds(8))
def test_replicas_agree_through_any_flushes(slow: None, seed: int, level: int) -> None:
    dice = random.Random(seed)
    shard = Shard(level=level)
    followers: list[StateMachine] = []
    names = [b"n%d" % number for number in range(12)]
    for _ in range(150):
        shard.at_ms += dice.choice((0, 1, 50))
        name = dice.choice(names)
        match dice.randrange(7):
            case 0:
                shard.do(FlushAll())
            case 1:
                shard.do(SetString(name, b"v", dice.choice((None, 30))))
            case 2:
                shard.do(Del((name,)))
            case 3:
                shard.publish(name, b"p")
            case 4:
                shard.do(Rename(name, dice.choice(names)))
            case _:
                shard.do(XAdd(name, body(b"x")))
        for machine in followers:
            machine.apply(machine.applied_index + 1, shard.entries[-1])
            assert machine.running_hash == shard.machine.running_hash
        if not shard.machine.keyspace.flushed and len(followers) < 4 and dice.random() < 0.2:
            followers.append(finish(shard.machine.begin_snapshot(), []))
    assert followers


@pytest.mark.full
@pytest.mark.parametrize(
    ("keys", "has_snapshot"),
    [
        (40_000, False),
        (40_000, True),
        pytest.param(1_000_000, False, marks=[pytest.mark.full, pytest.mark.variation]),
        pytest.param(1_000_000, True, marks=pytest.mark.long),
    ],
)
@pytest.mark.timeout(900)
def test_no_entry_is_long_in_a_flush_of_many_keys(keys, has_snapshot):
    lines, size = lines_and_bytes(heavy.flush, keys, has_snapshot)
    assert lines < 30_000
    assert size < max(1_200_000, 3.5 * keys), "a copy of the heap of expiries takes 4 bytes a key"


def test_flushall_takes_the_history_of_channels_and_flushdb_leaves_it() -> None:
    shard = Shard(Rules(), level=DATABASES_AND_SCRIPTS - 1)
    publish_run(shard, b"c", 5)
    publish_run(shard, b"d", 5)
    shard.do(XAdd(b"s", body(b"x")))
    shard.do(FlushAll("flushdb"))
    assert [shard.machine.length(name) for name in (b"c", b"d", b"s")] == [5, 5, 0]
    shard.do(FlushAll())
    assert [shard.machine.length(name) for name in (b"c", b"d", b"s")] == [5, 5, 0], "nodes of the release before do so"
    shard.do(LevelSet(DATABASES_AND_SCRIPTS))
    shard.do(FlushAll())
    last = shard.machine.last_id(b"c")
    assert [shard.machine.length(name) for name in (b"c", b"d", b"s")] == [0, 0, 0]
    publish_run(shard, b"c", 2)  # in the same millisecond
    restore = Restore(Rules())
    writer = shard.machine.begin_snapshot()
    while (framed := writer.next_slice(SLICE_BYTES)) is not None:
        restore.feed(framed)
    for machine in (shard.machine, restore.finish()):
        assert machine.length(b"d") == 0
        found = machine.range(b"c", ID_MIN, ID_MAX)
        assert [message.body for message in found] == [b"0", b"1"]
        assert found[0].id > last
    assert shard.machine.store.get(b"d") is not None
    while shard.machine.next_expiry_ms == shard.machine.time_ms:
        shard.apply(BatchBuilder(1))
    assert shard.machine.store.messages == 2


def publish_run(shard: Shard, channel: bytes, count: int) -> None:
    builder = BatchBuilder(1)
    builder.add_run(channel, Kind.PUBLISH, [b"%d" % number for number in range(count)])
    shard.apply(builder)
