"""Whenever a replica flushes, evicts, compacts or restarts, it answers like one that keeps everything in memory."""

import random

import pytest

from riverbus._native import NotYet, Volume
from riverbus.commands import (
    APART_PREFIX,
    BusAck,
    Del,
    Expire,
    FlushAll,
    FlushDatabase,
    MemoryShare,
    Rename,
    RuleDel,
    StoredShare,
    Sweep,
    Transaction,
    Trim,
    XAdd,
    XDel,
    XGroupDestroy,
    XLen,
    XRange,
    XSetId,
    XTrim,
)
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import ChannelRule, Rules, rules_to_bytes
from riverbus.core.state.backup import slices_of
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import fed_with
from riverbus.messages import ID_MAX, ID_MIN, XADD, MessageId
from tests.core.state.batches import BatchBuilder, Result, results_in
from tests.core.state.shard import FOREVER, Shard, body, machine_at, plain
from tests.core.state.traffic import GROUPS, NAMES, RULES, some_command, visible

PLENTY = 2**40


def finished(job):
    job.run()
    return job.finish()


def make_cold(machine):
    list(slices_of(machine))
    machine.catalog.evict(0, PLENTY)


class Restless:
    """A replica that does something local between any two entries."""

    def __init__(self, dice, volume, rules=RULES):
        self.dice, self.volume = dice, volume
        self.machine = StateMachine(rules, volume=volume)
        self.machine.store.level = LEVEL
        self.log, self.jobs = [], []
        self.writer = self.snapshot = self.compaction = None
        self.restarts = 0

    def apply(self, entry):
        for _ in range(self.dice.randint(0, 5)):
            self.dice.choice([self.write] * 6 + [self.evict] * 2 + [self.compact, self.disturb])()
        self.log.append(entry)
        return self.machine.apply(len(self.log), entry, True)

    def write(self):
        if self.jobs:
            self.jobs.pop().run()
        elif self.writer is None:
            if not self.machine.keyspace.flushed:
                self.writer, self.slices = self.machine.begin_snapshot(self.jobs.append), []
        elif (framed := self.writer.next_slice(self.dice.choice([500, 10**6, 10**6]))) is None:
            self.snapshot, self.writer = (self.slices, self.writer.archive), None
        elif framed:
            self.slices.append(framed)

    def evict(self):
        self.machine.catalog.archive.limit_cache(self.dice.choice([0, 10**6, 10**6]))
        self.machine.catalog.evict(0, self.dice.choice([1, 100]))

    def compact(self):
        archive = self.machine.catalog.archive
        if self.compaction is not None:
            self.compaction = finished(self.compaction) or None
            finished(self.volume.collect())
        elif trees := self.dice.choice([archive.layers, archive.segments]):
            self.compaction = archive.compact(trees[self.dice.randrange(len(trees)) :][:8])

    def disturb(self):
        if self.writer is not None and self.dice.random() < 0.2:
            self.writer = self.writer.abort()
        elif self.snapshot is not None and self.dice.random() < 0.2:
            self.machine, self.writer = fed_with(self.snapshot[0], self.volume).finish(), None
            for index in range(self.machine.applied_index, len(self.log)):
                self.machine.apply(index + 1, self.log[index])
            self.restarts += 1


def replies_of(applied):
    results = results_in(applied)
    return [(plain(each.reply), each.events) if isinstance(each, Result) else each for each in results]


def entry_of(at_ms, *commands):
    builder = BatchBuilder(1)
    for command in commands:
        if isinstance(command, Rules):
            builder.add_rules(rules_to_bytes(command))
        elif isinstance(command, list):
            builder.add_run(*command)
        else:
            builder.add_write(command)
    return encode_entry(at_ms, [builder.finish(1)])


def some_write(dice, machine):
    name = dice.choice(NAMES)
    known = [each.id for each in machine.range(machine.store.log_name(name), ID_MIN, ID_MAX)] or [MessageId(1, 1)]
    if dice.random() < 0.3:
        return [name, dice.choice([0, XADD]), [body(dice.randbytes(dice.choice([0, 9, 900])))] * dice.randint(1, 12)]
    if dice.random() < 0.7:
        return some_command(dice, machine)
    last = machine.last_id(machine.store.log_name(name))
    reuse = XSetId(name, last, max_deleted=MessageId(0, 1)), XSetId(name, known[-2:][0])
    return dice.choice(
        [
            XTrim(name, Trim(minid=dice.choice(known))),
            Transaction((), (XDel(name, (known[-1],)), *reuse, XAdd(name, body(b"again"), known[-1]))),
            Transaction((), (XAdd(name, body(b"x")), XRange(name, ID_MIN, dice.choice(known), 3, True))),
            Transaction((), tuple(XGroupDestroy(name, group) for group in GROUPS)),
            Rename(name, dice.choice(NAMES)),
            RuleDel(b"*"),
        ]
    )


def some_setting(dice, at_ms):
    storage, streams = dice.choice(["disk", "disk", "memory"]), dice.choice(["shared", "shared", "apart"])
    rule = ChannelRule("[ab]", 40, dice.choice([300, 5000]), 9000, storage=storage, streams=streams)
    names = tuple(dice.sample([*NAMES, *(APART_PREFIX + name for name in NAMES)], 4))
    sweep = Sweep(names, dice.choice([0, 0, at_ms - 200]), dice.choice([0, at_ms]))
    share = StoredShare(dice.choice([9000, PLENTY, PLENTY]))
    flush = dice.choice([FlushAll(), FlushDatabase(0), MemoryShare(10**6), MemoryShare(10**6)])
    return dice.choice([Rules((rule,), RULES.default), sweep, sweep, share, flush])


def check_replicas(seed, volume):
    dice, at_ms = random.Random(seed), 10**6
    calm, restless = machine_at(LEVEL, RULES), Restless(dice, volume)
    for index in range(1, 400):
        at_ms += dice.choice([0, 1, 60])
        settings = [StoredShare(PLENTY)] * (index == 9) + [some_setting(dice, at_ms)] * (dice.random() < 0.15)
        entry = entry_of(at_ms, *settings, *(some_write(dice, calm) for _ in range(dice.randint(1, 2))))
        assert replies_of(restless.apply(entry)) == replies_of(calm.apply(index, entry, True))
        assert restless.machine.running_hash == calm.running_hash
        if not index % 40:
            restless.machine.invariants()
            assert visible(restless.machine) == visible(calm)
    assert restless.restarts
    assert volume.blocking_reads


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 300))])
def test_replicas_agree(seed):
    check_replicas(seed, Volume.in_memory(0))


def test_replicas_agree_on_files(tmp_path):
    check_replicas(1000, Volume.open(tmp_path, 10**5, 0))


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(4))
def test_streams_on_disk_answer_like_those_in_memory(seed):
    """BUS.ACK is left out, as it drops whole chunks. So is what depends on the budget, or on a sweep."""
    dice, at_ms = random.Random(seed), 10**6
    in_memory, on_disk = machine_at(LEVEL, RULES), Restless(dice, Volume.in_memory(0))
    on_disk.apply(entry_of(at_ms, StoredShare(PLENTY)))
    for _ in range(500):
        at_ms += dice.choice([0, 1, 60])
        if not isinstance(command := some_write(dice, in_memory), BusAck | MemoryShare | FlushAll | FlushDatabase):
            replies = replies_of(on_disk.apply(entry := entry_of(at_ms, command)))
            assert replies == replies_of(in_memory.apply(len(on_disk.log), entry, True))
    assert visible(on_disk.machine)[2:] == visible(in_memory)[2:]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
def test_long_trims_skip_rows_and_mind_holes(seed):
    dice = random.Random(seed)
    in_memory, on_disk = machine_at(LEVEL, FOREVER), Restless(dice, Volume.in_memory(0), FOREVER)
    on_disk.apply(entry_of(1, StoredShare(PLENTY)))
    for index in range(2, 120):
        ids = sorted(MessageId(dice.randint(max(2, index - 40), index), dice.randrange(300)) for _ in range(2))
        trims = [Trim(minid=ids[0]), Trim(maxlen=dice.randrange(9000))]
        run = [b"s", XADD, [body(bytes(dice.randrange(2000))) for _ in range(300)]]
        entry = entry_of(index, run, XDel(b"s", ids[:1]) if index % 9 else XTrim(b"s", dice.choice(trims)))
        assert replies_of(on_disk.apply(entry)) == replies_of(in_memory.apply(index, entry, True))
        ours, theirs = on_disk.machine.store.get(b"s"), in_memory.store.get(b"s")
        assert (ours.retained_bytes, ours.dropped_id) == (theirs.retained_bytes, theirs.dropped_id)
        assert ours.count_below(ids[1]) == theirs.count_below(ids[1])
        assert on_disk.machine.range(b"s", *ids, 200, index % 2 == 0) == in_memory.range(
            b"s", *ids, 200, index % 2 == 0
        )


def test_keys_that_left_memory_expire_in_order_and_in_parts():
    dice, shards = random.Random(1), [Shard(), Shard()]
    names = [b"%d" % number for number in range(700)]
    writes = [each for name in names for each in (XAdd(name, body(b"x")), Expire(name, dice.randint(10, 99), False))]
    for shard in shards:
        shard.do(StoredShare(PLENTY))
        shard.do(Transaction((), tuple(writes)))
    make_cold(shards[0].machine)
    assert shards[0].machine.keyspace.store.resident_bytes == 0 == shards[0].machine.store.memory_bytes
    assert shards[0].machine.next_expiry_ms == shards[1].machine.next_expiry_ms
    for left in (444, 188, 0):
        for shard in shards:
            shard.tick(100)
            assert shard.machine.key_count == left
        assert shards[0].applied.changes == shards[1].applied.changes


def test_a_read_that_may_not_block_asks_for_the_record_and_then_the_messages():
    shard = Shard()
    shard.do(StoredShare(PLENTY))
    shard.add(b"s", "1-1 2-2")
    make_cold(shard.machine)
    shard.machine.catalog.archive.volume.may_block = False
    for read in (XLen(b"s"), XRange(b"s", ID_MIN, ID_MAX, None, False)):
        with pytest.raises(NotYet) as caught:
            shard.ask(read)
        finished(caught.value.args[0])
    assert [id_ for id_, _ in shard.ask(read)] == [b"1-1", b"2-2"]


def test_eviction_goes_on_until_a_long_stream_has_left_memory():
    machine = machine_at(LEVEL, FOREVER)
    for index in range(1, 200):
        machine.apply(index, entry_of(1, StoredShare(PLENTY), [b"s", XADD, [body(b"x")] * 1000]))
    list(slices_of(machine))
    machine.apply(200, entry_of(2, XAdd(b"s", body(b"keeps it resident"))))
    for _ in range(5):
        machine.catalog.evict(0, PLENTY)
    assert machine.catalog.store.resident_bytes < 50_000


def test_replicas_agree_on_a_stream_made_of_a_channel_that_flushall_has_emptied():
    shards = [Shard(Rules(default=ChannelRule(storage="disk"))) for _ in range(2)]
    for shard in shards:
        shard.do(StoredShare(PLENTY))
        shard.publish(b"c", b"m")
        shard.do(FlushAll())
    make_cold(shards[0].machine)
    for shard in shards:
        for command in (XAdd(b"c", body(b"x")), Del((b"c",)), Sweep((b"c",))):
            shard.do(command)
    assert shards[0].machine.running_hash == shards[1].machine.running_hash
