"""The WATCH of a missing key aborts if that name had a key meanwhile, and not because other keys were deleted."""

from __future__ import annotations

from itertools import count, islice
from random import Random
from zlib import crc32

import pytest

from riverbus import limits
from riverbus.commands import Del, FlushAll, FlushDatabase, Rename, SetString, Transaction, XAdd, stored_name
from riverbus.core.model.levels import NAMED_DELETIONS
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.backup import slices_of
from riverbus.core.state.keys import flushing, keyspace
from riverbus.core.state.keys.deletions import Deletions
from riverbus.core.state.restore import fed_with
from tests.core.fakes import ask
from tests.core.shapes import newest_level
from tests.core.state.shard import Shard, body

KEPT = 4
NAME, *NEIGHBOURS = islice((name for n in count() if not crc32(name := b"k%d" % n) % PARTITIONS), 3 * KEPT)
ELSEWHERE = SetString(stored_name(b"k", 3), b"v")


@pytest.fixture
def few(monkeypatch):
    monkeypatch.setattr(limits, "DELETIONS_PER_PARTITION", KEPT)


def watch(shard):
    return Transaction(((NAME, shard.machine.version(NAME, shard.at_ms)),), ())


def aborts(shard, transaction):
    """A replica that has installed a snapshot must agree."""
    shard.machine.settle()
    restored = fed_with(slices_of(shard.machine)).finish()
    reply = shard.do(transaction)
    restored.apply(restored.applied_index + 1, shard.entries[-1])
    assert restored.running_hash == shard.machine.running_hash
    assert restored.has_changed(*transaction.watched[0], 0) == (reply is None)
    return reply is None


def come_and_go(shard, names):
    for name in names:
        shard.do(SetString(name, b"v"))
        shard.do(Del((name,)))


@pytest.mark.parametrize("is_watched", [True, False])
@pytest.mark.parametrize(
    "commands",
    [
        lambda name: (SetString(name, b"v"), Del((name,))),
        lambda name: (Transaction((), (SetString(name, b"v"), Del((name,)))),),
        lambda name: (XAdd(name, body(b"v")), Del((name,))),
        lambda name: (SetString(name, b"v", 5),),
        lambda name: (Rename(b"old", name), Rename(name, b"old")),
        lambda name: (SetString(name, b"v"), FlushDatabase(0, is_whole=True)),
    ],
    ids=["deleted", "in one entry", "a stream", "expired", "renamed", "flushed"],
)
@pytest.mark.parametrize("is_freed", [True, False])
def test_only_the_watched_name_counts(commands, is_watched, is_freed, monkeypatch):
    monkeypatch.setattr(keyspace, "SMALL_KEYS", 0)
    if not is_freed:
        monkeypatch.setattr(keyspace, "EXPIRE_STEPS", 0)
        monkeypatch.setattr(flushing, "REMOVAL_STEPS", 0)
    shard = Shard()
    shard.do(Transaction((), (SetString(b"old", b"v"), ELSEWHERE)))
    come_and_go(shard, [NAME])
    transaction = watch(shard)
    for command in commands(NAME if is_watched else NEIGHBOURS[0]):
        shard.do(command)
    shard.tick(10)
    assert aborts(shard, transaction) == is_watched


def test_flushall_hides_no_key_that_came_and_went():
    for last in (FlushAll(), Del((NAME,))):
        transaction = watch(shard := Shard())
        for command in (SetString(NAME, b"v"), last, FlushAll()):
            shard.do(command)
        assert aborts(shard, transaction)
        assert not aborts(shard, watch(shard))


def test_a_key_that_had_expired_before_the_watch_may_be_freed():
    shard = Shard()
    shard.do(SetString(NAME, b"v", 5))
    shard.at_ms += 10
    transaction = watch(shard)
    shard.tick(0)
    assert not aborts(shard, transaction)


def test_older_keys_and_a_busy_lock_fill_no_partition(few):
    shard = Shard()
    for name in NEIGHBOURS:
        shard.do(SetString(name, b"v"))
    transaction = watch(shard)
    shard.do(Del(tuple(NEIGHBOURS)))
    come_and_go(shard, NEIGHBOURS[:KEPT] * 3)
    assert not aborts(shard, transaction)


def test_a_name_that_is_no_longer_kept_still_aborts(few):
    transaction = watch(shard := Shard())
    come_and_go(shard, [NAME, *NEIGHBOURS])
    assert [len(versions) for _, versions, _ in shard.machine.keyspace.deletions.frozen()] == [KEPT]
    assert aborts(shard, transaction)
    assert not aborts(shard, watch(shard))


def test_a_watch_outlasts_80000_jobs():
    deletions = Deletions()
    for number in range(1, 80_001):
        deletions.add(b"arq:job:%d" % number, number)
    assert not any(deletions.forgotten)


def test_the_order_of_deletions_does_not_matter(few):
    random = Random(1)
    for _ in range(200):
        deleted, found = [(random.choice(NEIGHBOURS), random.randrange(1, 9)) for _ in range(12)], set()
        for _ in range(4):
            deletions = Deletions()
            for name, version in random.sample(deleted, len(deleted)):
                deletions.add(name, version)
            assert all(deletions.last_version(name) >= version for name, version in deleted)
            found.add(tuple(map(deletions.last_version, (NAME, *NEIGHBOURS))))
        assert len(found) == 1


def test_the_old_level_aborts_for_a_neighbour_and_its_watch_holds_through_the_upgrade():
    transaction = watch(shard := Shard(level=NAMED_DELETIONS - 1))
    come_and_go(shard, NEIGHBOURS[:1])
    assert aborts(shard, transaction)
    assert not shard.machine.keyspace.deletions.frozen(), "the release before can read the snapshot"
    transaction = watch(shard)
    come_and_go(shard, [NAME])
    shard.machine.store.level = NAMED_DELETIONS
    assert aborts(shard, transaction)


def test_an_entry_that_takes_the_index_of_a_lost_early_one_counts():
    early, rewound = Shard(), Shard()
    early.publish(b"news", b"lost")
    early.machine.early_count = 1
    rewound.do(Transaction((), (SetString(NAME, b"v"), Del((NAME,)))))
    assert aborts(rewound, watch(early))


@pytest.mark.parametrize(
    "record",
    [(PARTITIONS, [1], bytes(8)), (0, [1], bytes(9)), (0, [], b""), (0, [0], bytes(8)), (0, [2, 1], bytes(16))],
)
def test_a_record_that_does_not_add_up_is_refused(record):
    with pytest.raises(ValueError, match="the deletions of partition"):
        Deletions().restore(*record)


@pytest.mark.parametrize("is_watched", [True, False])
@pytest.mark.parametrize("has_steps", [True, False], ids=["in steps", "at once"])
@newest_level
def test_exec_on_a_node(make_node, monkeypatch, has_steps, is_watched):
    if has_steps:
        monkeypatch.setattr(limits, "STEPPED_FROM_WORK", 1)
    node, passing = make_node(), (NAME if is_watched else NEIGHBOURS[0])
    client = node.connect()
    ask(client, f"WATCH {NAME.decode()}")
    node.connect().do(SetString(passing, b"v"), Del((passing,)))
    replies = [ask(client, line) for line in ("MULTI", "INCR n", "INCR n", "EXEC")]
    assert replies[-1] == (None if is_watched else [1, 2])
