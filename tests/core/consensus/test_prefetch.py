"""Entries wait for what they will read from the archive, and then are applied without a blocking read."""

import random
import tracemalloc

import pytest

from riverbus import commands as c
from riverbus import limits
from riverbus._native import ENTRY_NORMAL, Volume
from riverbus.core.consensus.prefetch import Prefetcher
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.machine import StateMachine
from riverbus.messages import ID_MAX, ID_MIN, PUBLISH, XADD, MessageId
from tests.core.state.shard import body, machine_at
from tests.core.state.test_on_disk import PLENTY, entry_of, finished, make_cold, replies_of, some_setting, some_write

BODY = body(bytes(1000))
RULES = Rules(
    (ChannelRule("room", 400, 10**9, 10**9, storage="disk"), ChannelRule("apart", streams="apart"))
).with_default_streams("shared")
IDS = tuple(MessageId(1, seq) for seq in (0, 150, 299))


class Replicas:
    """One has no cache, and evicts whenever it can. The other keeps everything. This is also their log."""

    def __init__(self, volume=None):
        self.volume = volume or Volume.in_memory(0)
        self.machine, self.warm = StateMachine(RULES, volume=self.volume), machine_at(LEVEL, RULES)
        self.machine.store.level = LEVEL
        self.log, self.jobs = [], []
        self.prefetcher = Prefetcher(0, self, self.jobs.append, lambda: False, {}, self.machine)
        self.do(1, c.StoredShare(PLENTY))

    def last_index(self, shard):
        return len(self.log)

    def entry(self, shard, index):
        return 1, ENTRY_NORMAL, self.log[index - 1]

    def do(self, at_ms, *commands):
        self.log.append(entry_of(at_ms, *commands))
        return self.apply_next()

    def apply_next(self):
        """Returns how often the entry had to wait."""
        index, data, waits = self.machine.applied_index + 1, self.log[self.machine.applied_index], 0
        while not self.prefetcher.is_ready(index, data):
            self.jobs.pop().run()
            self.machine.catalog.evict(0, PLENTY)
            waits += 1
        assert replies_of(self.prefetcher.apply(index, data, True)) == replies_of(self.warm.apply(index, data, True))
        assert self.machine.running_hash == self.warm.running_hash
        return waits


def cold_replicas(volume=None):
    both = Replicas(volume)
    runs = [[name, XADD, [BODY] * 900] for name in (b"s", b"jobs", b"apart")]
    both.do(1, *runs, [b"room", PUBLISH, [BODY] * 400], c.XGroupCreate(b"jobs", b"g", ID_MIN), read_jobs(None, 300))
    make_cold(both.machine)
    return both


def read_jobs(after, count, **options):
    return c.XReadGroup(b"g", b"me", (b"jobs",), (after,), count, **options)


ENTRIES = {
    "append": [[b"s", XADD, [BODY]]],
    "new names": [[b"new", PUBLISH, [BODY]], c.XAdd(b"other", BODY)],
    "apart": [c.XAdd(b"apart", BODY, trim=c.Trim(700))],
    "capped appends": [c.XAdd(b"s", BODY, trim=c.Trim(900))] * 400,
    "a run, and then a cap": [[b"s", XADD, [BODY] * 300], c.XAdd(b"s", BODY, trim=c.Trim(1000))],
    "trims": [c.XTrim(b"s", c.Trim(minid=IDS[2])), c.XTrim(b"s", c.Trim(20, is_approximate=True))],
    "trim with references": [c.XTrim(b"jobs", c.Trim(100, references="delref"))],
    "rule": [[b"room", PUBLISH, [BODY] * 200]],
    "numbered runs": [c.PublishRuns((b"room",), b"producer", 1, ((BODY,) * 200,))],
    "sweep": [c.Sweep((b"room",), 1)],
    "xdel": [c.XDel(b"s", IDS)],
    "xackdel": [c.XAckDel(b"jobs", b"g", "keepref", IDS)],
    "xsetid": [c.XSetId(b"s", MessageId(9, 9))],
    "rename": [c.Rename(b"s", b"room")],
    "group reads": [read_jobs(None, 100)] * 6,
    "setid": [c.Transaction((), (c.XGroupSetId(b"jobs", b"g", ID_MIN), read_jobs(None, 9)))],
    "own pending": [read_jobs(ID_MIN, 300)],
    "claiming read": [read_jobs(None, 400, claim_ms=0)],
    "xclaim": [c.XClaim(b"jobs", b"g", b"you", 0, IDS)],
    "xautoclaim": [c.XAutoClaim(b"jobs", b"g", b"you", 0, ID_MIN, 30)],
    "bus.ack": [c.BusAck(b"jobs", b"g", IDS)],
    "read": [c.Transaction((), (c.XRange(b"s", ID_MIN, ID_MAX, 200, True),))],
    "xinfo": [c.Transaction((), (c.XInfoStream(b"s", full=True, limit=0),))],
    "watch": [c.Transaction(((b"s", 0),), ())],
}


@pytest.mark.parametrize("name", ENTRIES)
def test_an_entry_waits_and_does_not_block(name):
    both = cold_replicas()
    assert both.do(10**7, *ENTRIES[name])
    assert both.volume.blocking_reads == 0
    assert both.machine.catalog.archive.cached_bytes < 100_000


def test_an_entry_does_not_block_when_it_meets_a_flush_after_deletions():
    """A flush of deletions outdates the cached pages. The probe must notice that before the entry does."""
    both = cold_replicas()
    catalog = both.machine.catalog
    both.do(2, c.XDel(b"jobs", (MessageId(1, 500),)))
    catalog.begin_flush()
    for _ in catalog.finish_flush(lambda job: job.run()):
        pass
    catalog.begin_flush()
    data = entry_of(3, read_jobs(None, 5))
    both.log.append(data)
    while not both.prefetcher.is_ready(len(both.log), data):
        both.jobs.pop().run()
    both.prefetcher.apply(len(both.log), data, True)
    assert both.volume.blocking_reads == 0


def test_keys_that_expire_are_fetched_together():
    both, names = Replicas(), [b"%03d" % number for number in range(600)]
    both.do(1, *[each for name in names for each in (c.XAdd(name, BODY), c.Expire(name, 50, False))])
    make_cold(both.machine)
    assert all(both.do(99, c.XAdd(name, BODY)) <= 4 for name in names[:3])
    assert (both.machine.key_count, both.volume.blocking_reads) == (3, 0)


def test_one_job_serves_the_entries_that_are_not_committed_yet():
    both = cold_replicas()
    both.log += [entry_of(2, c.XAdd(name, BODY)) for name in (b"s", b"apart", b"new", b"lost")]
    both.prefetcher.look_ahead()
    both.jobs.pop().run()
    both.log[-1] = entry_of(2, c.XAdd(b"of the next leader", BODY))
    assert [both.apply_next() for _ in range(4)] == [0, 0, 0, 1]
    assert both.volume.blocking_reads == 0


def test_a_record_from_before_a_flush_is_not_used():
    both = cold_replicas()
    both.log += [entry_of(2, c.XAdd(b"s", BODY))] * 2
    both.prefetcher.look_ahead()
    both.prefetcher.apply(3, both.log[2], False)  # while the job still runs
    both.warm.apply(3, both.log[2])
    make_cold(both.machine)
    assert both.apply_next() == 2
    assert both.machine.length(b"s") == 902


@pytest.mark.parametrize("limit", ["PREFETCH_JOBS_MAX", "PREFETCH_BYTES_MAX"])
def test_an_entry_reads_at_once_what_exceeds_a_limit(monkeypatch, limit):
    monkeypatch.setattr(limits, limit, 1)
    both = cold_replicas()
    assert both.do(2, read_jobs(None, 600)) == 1
    assert both.volume.blocking_reads


def test_an_entry_that_needs_a_damaged_file_halts_and_names_it(tmp_path):
    both = cold_replicas(Volume.open(tmp_path, 0, 0))
    for file in filter(lambda path: path.is_file(), tmp_path.rglob("*")):
        file.write_bytes(bytes(file.stat().st_size))
    data = entry_of(2, c.XAdd(b"s", BODY))
    assert not both.prefetcher.is_ready(3, data)
    both.jobs.pop().run()
    assert not both.prefetcher.is_ready(3, data)
    assert str(tmp_path) in both.prefetcher.halt
    assert not both.jobs


@pytest.mark.parametrize("seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 40))])
def test_probes_change_nothing(seed):
    both, dice = Replicas(), random.Random(seed)
    for at_ms in range(10**6, 10**6 + 4000, 20):
        settings = [some_setting(dice, at_ms)] * (dice.random() < 0.15)
        both.do(at_ms, *settings, *(some_write(dice, both.warm) for _ in range(4)))
        if dice.random() < 0.2 and not both.machine.keyspace.flushed:
            make_cold(both.machine)
    both.machine.invariants()


@pytest.mark.parametrize("seed", range(4))
def test_long_trims_skip_messages_among_holes(seed, monkeypatch):
    both, dice = Replicas(), random.Random(seed)
    for _ in range(2):
        both.do(1, [b"s", XADD, [BODY] * 6000])
        make_cold(both.machine)
    for holes in (dice.sample(range(12_000), 200), range(2000, 2600), dice.sample(range(12_000), 9000 * (seed > 1))):
        if seed % 2:
            finished(both.machine.catalog.archive.compact(both.machine.catalog.archive.segments))
        both.do(2, c.XDel(b"s", tuple(MessageId(1, seq) for seq in holes)))
        assert both.machine.catalog.unflushed_bytes >= 100 * len(holes), "holes take memory until a flush"
        make_cold(both.machine)
    monkeypatch.setattr(limits, "PREFETCH_BYTES_MAX", 4 * limits.MIB)
    monkeypatch.setattr("riverbus.core.state.probing._DOUBLINGS_MAX", 0)  # reading ahead would use up that budget
    before = both.volume.blocking_reads
    for trim in (c.Trim(minid=MessageId(1, dice.randrange(1000))), c.Trim(dice.randrange(1, 1000))):
        both.do(3, c.XTrim(b"s", trim))
    assert both.volume.blocking_reads == before
    assert both.machine.keyspace.store.disk_bytes == both.warm.keyspace.store.disk_bytes
    assert both.machine.range(b"s", ID_MIN, ID_MAX) == both.warm.range(b"s", ID_MIN, ID_MAX)


def test_a_claim_holds_few_of_the_pending_entries_at_once():
    both, size = Replicas(), 30_000
    both.do(1, [b"jobs", XADD, [body(bytes(size))] * 400], c.XGroupCreate(b"jobs", b"g", ID_MIN), read_jobs(None, 400))
    make_cold(both.machine)
    claim = c.XAutoClaim(b"jobs", b"g", b"you", 60_000, ID_MIN, 100)
    tracemalloc.start()
    try:
        both.do(2, claim)
        assert tracemalloc.get_traced_memory()[1] < 100 * size
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("has_new", [False, True])
@pytest.mark.parametrize("at_ms", [10**9 + 10, 10**10])
@pytest.mark.parametrize(
    "write", [[b"room", XADD, [BODY]], c.XAdd(b"room", BODY), c.XGroupCreate(b"room", b"g", ID_MIN, mkstream=True)]
)
def test_a_channel_that_becomes_a_stream_drops_its_aged_messages_without_blocking(write, at_ms, has_new):
    both = Replicas()
    for published_ms in (1, 100):
        both.do(published_ms, [b"room", PUBLISH, [BODY] * 150])
    make_cold(both.machine)
    both.do(at_ms, *[[b"room", PUBLISH, [BODY]]] * has_new, write)
    assert both.machine.length(b"room") < 300
    assert both.volume.blocking_reads == 0
