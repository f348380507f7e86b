"""FLUSHDB of a large shard only notes that the keys are deleted. No client can tell, except by the time it takes."""

from __future__ import annotations

import random

import pytest

from riverbus._native import Volume
from riverbus.commands import (
    APART_PREFIX,
    DbSize,
    FlushDatabase,
    GetString,
    Keys,
    MemoryShare,
    SetString,
    StoredShare,
    Transaction,
    Ttl,
    XAdd,
    XGroupCreate,
    XLen,
    stored_name,
)
from riverbus.core.model.levels import LAZY_FLUSHDB, LEVEL
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.backup import slices_of
from riverbus.core.state.keys import flushing, keyspace
from riverbus.core.state.restore import fed_with
from riverbus.messages import ID_MIN, MessageId
from tests.core.fakes import ask
from tests.core.state.shard import Shard, body, machine_at
from tests.core.state.test_on_disk import PLENTY, Restless, entry_of, make_cold, replies_of, some_setting, some_write
from tests.core.state.test_salvage_repair import mend, on_files
from tests.core.state.traffic import NAMES, RULES, visible
from tests.core.sweeping_node import SweepingNode

FLUSH = FlushDatabase(0, is_whole=True)
OTHER = stored_name(b"k0", 3)


@pytest.fixture(autouse=True)
def slow(monkeypatch):
    """Every shard counts as large, and each entry frees one key."""
    monkeypatch.setattr(keyspace, "SMALL_KEYS", 0)
    monkeypatch.setattr(flushing, "REMOVAL_STEPS", 1)


def together(*commands):
    return Transaction((), commands)


def filled(level=LEVEL, value=b"v"):
    shard = Shard(level=level)
    shard.do(together(*[SetString(b"k%d" % n, value, 1000 if n % 2 else None) for n in range(20)]))
    shard.do(together(*[XAdd(b"s%d" % n, body(value)) for n in range(10)], SetString(OTHER, b"stays", 5000)))
    return shard


def test_the_keys_are_gone_at_once_and_are_freed_later_without_events():
    shard = filled()
    assert shard.do(FLUSH) == "OK"
    space = shard.machine.keyspace
    assert (shard.applied.has_flushed, space.count, shard.machine.key_count) == (True, 30, 1)
    assert (space.sizes(0), space.sizes(3)) == ((0, 0), (1, 1))
    assert [shard.ask(each) for each in (Keys(b"*"), GetString(b"k1"), XLen(b"s1"))] == [[], None, 0]
    missing = shard.machine.version(b"k1", 0)
    for _ in range(30):
        if space.count > 1:
            assert shard.machine.next_expiry_ms <= shard.at_ms, "the leader goes on at once"
        shard.tick(100)
        assert (shard.applied.changes, shard.applied.expired_keys, shard.applied.has_flushed) == ([], 0, False)
    assert (space.count, shard.machine.store.messages, space.store.database_flushes) == (1, 0, {})
    assert (shard.ask(GetString(OTHER)), shard.machine.has_changed(b"k1", missing, 0)) == (b"stays", False)


def test_the_old_level_removes_the_keys_in_the_entry():
    shard = filled(LAZY_FLUSHDB - 1)
    shard.do(FLUSH)
    assert shard.machine.keyspace.count == 1


def test_of_the_same_entry_only_later_writes_stay_also_in_a_snapshot():
    shard = filled()
    new = SetString(b"k1", b"new"), XAdd(b"s1", body(b"new"), MessageId(1, 1))
    shard.do(together(SetString(b"early", b"v"), FLUSH, SetString(b"between", b"v"), FLUSH, *new))
    restored = fed_with(slices_of(shard.machine)).finish()
    for _ in range(32):
        restored.invariants()
        assert sorted(restored.query(Keys(b"*"), 0)) == [b"k1", b"s1"]
        assert [restored.query(each, 0) for each in (DbSize(), Ttl(b"k1", False), XLen(b"s1"))] == [2, -1, 1]
        shard.tick(1)
        restored.apply(len(shard.entries), shard.entries[-1])
    assert (restored.running_hash, restored.keyspace.count) == (shard.machine.running_hash, 3)


@pytest.mark.parametrize("name", [b"k0", b"made and flushed"])
def test_watch_notices_it(name):
    shard = filled()
    watched = ((name, shard.machine.version(name, 0)),)
    shard.do(together(SetString(b"made and flushed", b"v"), FLUSH))
    assert shard.do(Transaction(watched, (DbSize(),))) is None


@pytest.mark.parametrize("way", ["alone", "later transaction", "same transaction"])
@pytest.mark.parametrize(("size", "reply"), [(250_000, "OK"), (400_000, "OOM")])
def test_a_full_shard_has_the_memory_of_the_keys_at_once(way, size, reply):
    shard = filled(value=bytes(10_000))
    shard.do(MemoryShare(shard.machine.store.memory_bytes))
    write = SetString(b"large", bytes(size))
    if way != "same transaction":
        shard.do(FLUSH)
    got = shard.do({"alone": write, "later transaction": together(write)}.get(way) or together(FLUSH, write))
    assert (got[-1] if isinstance(got, list) else got).split()[0] == reply


@pytest.mark.parametrize("lines", [["FLUSHDB"], ["MULTI", "FLUSHDB", "EXEC"]])
def test_sweeps_free_the_streams_on_disk_without_a_blocking_read(lines):
    node = SweepingNode()
    node.do("SELECT 3", "XADD s0 * f stays", "SELECT 0", *[f"XADD s{n} * f v" for n in range(30)], "EXPIRE s2 1")
    waiting = node.connect()
    node.do("XGROUP CREATE s1 g $")
    ask(waiting, "XREADGROUP GROUP g c BLOCK 0 STREAMS s1 >")
    node.make_cold()
    node.do(*lines)
    assert "NOGROUP" in str(waiting.read())
    assert [node.do(line) for line in ("DBSIZE", "XRANGE s5 - +", "XADD s6 1-1 f v")] == [0, [], b"1-1"]
    assert (node.after(2).store.database_flushes, node.storage.volume.blocking_reads) == ({}, 0)
    assert node.on_disk() == [APART_PREFIX + b"s6", stored_name(b"s0", 3)]
    node.machines[0].invariants()


def test_a_salvage_counts_the_deleted_keys_anew(tmp_path):
    machine = on_files(tmp_path, Rules(default=ChannelRule()))
    streams = [XAdd(b"s%d" % n, body(b"v")) for n in range(5)]
    machine.apply(2, entry_of(10**6, *streams, XGroupCreate(b"s0", b"g", ID_MIN), SetString(OTHER, b"stays")))
    machine.apply(3, entry_of(10**6, FLUSH, streams[1]))
    make_cold(machine)
    restored, _ = mend(slices_of(machine), tmp_path)
    assert (restored.query(DbSize(), 0), restored.key_count) == (1, 2)


def some_writes(dice, machine):
    flush = [FlushDatabase(dice.choice([0, 0, 3]), is_whole=True)] * (dice.random() < 0.12)
    ballast = [SetString(stored_name(b"%d" % dice.randrange(9), 1), b"v")]
    writes = [*flush, *ballast, *(some_write(dice, machine) for _ in range(3))]
    dice.shuffle(writes)
    return writes


def depends_on_what_is_stored(write):
    """A FLUSHDB in parts answers with its cursor, which no client sees."""
    return isinstance(write, MemoryShare) or (isinstance(write, FlushDatabase) and not write.is_whole)


SEEDS = [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 100))]


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_replicas_agree_through_snapshots_evictions_and_sweeps(seed):
    dice, at_ms = random.Random(seed), 10**6
    calm, restless = machine_at(LEVEL, RULES), Restless(dice, Volume.in_memory(0))
    for index in range(1, 200):
        at_ms += dice.choice([0, 1, 60])
        settings = [StoredShare(PLENTY)] * (index == 40) + [some_setting(dice, at_ms)] * (dice.random() < 0.15)
        entry = entry_of(at_ms, *settings, *some_writes(dice, calm))
        assert replies_of(restless.apply(entry)) == replies_of(calm.apply(index, entry, True))
        assert restless.machine.running_hash == calm.running_hash
        if not index % 10:
            restless.machine.invariants()
            assert visible(restless.machine) == visible(calm)


@pytest.mark.parametrize("seed", SEEDS)
def test_it_answers_like_a_flush_that_removes_the_keys_at_once(seed, monkeypatch):
    dice = random.Random(seed)
    eager, lazy = machine_at(LEVEL, RULES), machine_at(LEVEL, RULES)
    for index in range(1, 200):
        writes = [each for each in some_writes(dice, eager) if not depends_on_what_is_stored(each)]
        entry, seen = entry_of(10**6 + 20 * index, *[StoredShare(PLENTY)] * (index == 100), *writes), []
        for machine in (eager, lazy):
            monkeypatch.setattr(keyspace.Keyspace, "is_small", machine is eager)
            replies = replies_of(machine.apply(index, entry, True))
            sizes = [machine.keyspace.sizes(database) for database in (0, 1, 3)]
            seen.append((replies, sizes, sorted(machine.query(Keys(b"*"), 0)), [*map(machine.length, NAMES)]))
        assert seen[0] == seen[1]
