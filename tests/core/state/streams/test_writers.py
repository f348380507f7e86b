"""A stream's attempts and ends, in memory and on disk."""

from random import Random

import pytest

from riverbus import commands as c
from riverbus import limits
from riverbus.core.model.levels import KEPT_EXPIRIES, STREAM_WRITERS
from riverbus.core.state.backup import slices_of
from riverbus.core.state.operations import refusal_at
from riverbus.core.state.restore import fed_with
from tests.core.state.shard import fields_of
from tests.core.state.streams.over_http import HttpShard, post, put


@pytest.fixture(params=[False, True], ids=["memory", "disk"])
def shard(request):
    return HttpShard(request.param)


def take(attempt, again="", key=b"s", **terms):
    return c.StreamTake(key, b"w%d" % attempt, c.WriterTerms(b"lease", **terms), again, b"hooked")


def write(attempt, number, *messages, end="", key=b"s"):
    producer = c.StreamProducer(b"w%d" % attempt, attempt, number)
    return c.write_of_writer(key, producer, tuple(map(c.stream_entry, messages)), end)


def hooks_of(shard):
    return [(hook.name, fields_of(hook)) for _, hook in shard.machine.keyspace.tables.hooks.after(0)]


ENDS = {
    "complete": write(1, 2, end="complete"),
    "stopped": c.BusClose(b"s"),
    "failed": write(1, 9, end="failed"),
    "cancelled": write(1, 1, end="cancelled"),
    "abandoned": c.StreamLapse(b"s", b"w1", b"lease"),
}
FAILURES = ("failed", "cancelled", "abandoned")


def begin(shard, end=None, **terms):
    assert shard.send(take(1, **terms)) == "DONE"
    assert shard.send(write(1, 1, b"Hel")) == "DONE"
    if end:
        shard.do(ENDS[end])


@pytest.mark.parametrize("end", ENDS)
def test_readers_webhooks_and_later_requests_learn_the_end(shard, end):
    begin(shard, end)
    assert shard.read(b"s") == [b"Hel"] + [end.encode()] * (end in FAILURES)
    assert shard.facts(b"s").end == end
    assert shard.send(write(1, 1, b"Hel")) == "DUPLICATE"
    assert shard.send(write(1, 3, b"lo")) == shard.send(take(2)) == end.upper()
    assert hooks_of(shard) == [(f"stream_{end}", b'{"attempt":1,"messages":1}')] * (end in ("stopped", "abandoned"))
    assert not shard.machine.keyspace.leases


@pytest.mark.parametrize("retry_ms", [0, 5000])
@pytest.mark.parametrize("end", [None, *FAILURES])
@pytest.mark.parametrize(("again", "kept"), [("restart", []), ("continue", [b"Hel"])])
def test_a_repeated_job_fences_the_attempt_before(shard, end, again, kept, retry_ms):
    begin(shard, end, retry_ms=retry_ms)
    before = shard.facts(b"s")
    assert before.is_closed == bool(end and not retry_ms)
    assert shard.send(take(2)) == (end or "taken").upper()
    assert shard.send(take(2, again)) == "DONE"
    assert (shard.written.epoch, shard.written.seq) == (2, len(kept))
    assert shard.send(write(2, 1, b"lo")) == "DONE"
    assert shard.send(take(2, again)) == "DUPLICATE"
    for late in (take(1, again), write(1, 2, b"x"), ENDS["failed"], ENDS["complete"]):
        assert shard.send(late) == "STALE_EPOCH"
    assert shard.do(ENDS["abandoned"]) == 0
    assert shard.read(b"s") == [*kept, b"lo"]
    reads_on = again == "continue" and not before.is_closed
    assert shard.read(b"s", before.tail, incarnation=before.incarnation) == ([b"lo"] if reads_on else "gone")


@pytest.mark.parametrize("again", ["restart", "continue"])
@pytest.mark.parametrize("end", ["complete", "stopped"])
def test_a_repeated_job_leaves_a_finished_answer_alone(shard, end, again):
    begin(shard, end)
    assert shard.send(take(2, again)) == end.upper()
    assert shard.read(b"s") == [b"Hel"]


def test_a_reader_that_came_before_the_first_message_is_not_restarted(shard):
    shard.send(put(b"s"))
    incarnation = shard.facts(b"s").incarnation
    shard.send(take(1, "restart"))
    shard.send(take(2, "restart"))
    assert shard.facts(b"s").incarnation == incarnation


def test_lost_writes_fail_the_answer(shard):
    begin(shard)
    assert shard.send(write(1, 3, b"!", end="complete")) == "SEQUENCE_GAP"
    assert shard.read(b"s") == [b"Hel", b"failed"]


def test_a_repeat_gets_its_own_id_though_others_have_appended(shard):
    begin(shard)
    own = shard.written.tail
    assert shard.send(post(b"s", b"tool")) == "DONE"
    assert (shard.send(write(1, 1, b"Hel")), shard.written.tail) == ("DUPLICATE", own)


def test_only_an_unchanged_stream_without_a_writer_is_idle(shard):
    def idle(key):
        facts = shard.facts(key)
        return c.StreamIdle(key, facts.incarnation, facts.tail)

    begin(shard)
    shard.send(put(b"plain", b"1"))
    outdated = idle(b"plain")
    shard.send(post(b"plain", b"2"))
    assert [shard.do(each) for each in (idle(b"s"), outdated, idle(b"plain"))] == [0, 0, 1]
    assert shard.read(b"plain") == [b"1", b"2", b"abandoned"]


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.usefixtures("no_reserves")
def test_a_full_shard_takes_renewals_and_ends(shard, end):
    begin(shard)
    shard.do(c.MemoryShare(1))
    if shard.machine.store.stored_max:
        shard.do(c.StoredShare(1))
    assert shard.do(write(1, 2, b"lo")).startswith("OOM")
    assert shard.do(take(2, "restart")).startswith("OOM")
    assert shard.do(c.LeaseRenew(b"lease")) == 1
    shard.do(ENDS[end])
    assert shard.facts(b"s").end == end
    assert shard.read(b"s") == [b"Hel"] + [end.encode()] * (end in FAILURES)


def test_a_lease_has_a_limit(shard, monkeypatch):
    monkeypatch.setattr(limits, "LEASE_STREAMS_MAX", 1)
    begin(shard)
    assert shard.send(take(1, key=b"t")) == "LEASE_FULL"
    assert shard.read(b"t") == "absent"


@pytest.mark.parametrize("command", [take(1), write(1, 1), ENDS["failed"], ENDS["abandoned"], c.LeaseRenew(b"l")])
def test_the_level_before_has_no_writers(command):
    assert refusal_at(STREAM_WRITERS - 1, command) is not None


def holders(machine):
    return {id_: lease.writers for id_, lease in machine.keyspace.leases.items()}


@pytest.mark.parametrize("seed", range(3))
def test_leases_follow_any_command_and_come_back_from_a_snapshot(shard, seed):
    random = Random(seed)
    for step in range(120):
        key, other = random.sample([b"a", b"b", b"c"], 2)
        attempt = random.randint(1, 2)
        again = random.choice(["", "restart", "continue"])
        commands = [take(attempt, again, key, retry_ms=random.choice([0, 9]))] * 6
        commands += [write(attempt, 1, b"1", key=key), write(attempt, 1, end="failed", key=key)] * 2
        commands += [c.BusClose(key), c.Del((key,)), c.Rename(key, other), c.SetString(key, b"v"), c.FlushAll()]
        commands += [c.StreamLapse(key, b"w1", b"lease"), c.Transaction((), (c.Rename(key, other), c.BusClose(other)))]
        shard.do(random.choice(commands))
        shard.machine.invariants()
        if step % 20 == 0:
            copy = fed_with(list(slices_of(shard.machine)), shard.machine.catalog.archive.volume).finish()
            copy.invariants()
            assert holders(copy) == holders(shard.machine)


def test_a_default_ttl_is_logged_only_once_the_upgrade_is_finalized():
    default = take(1)._replace(is_default_ttl=True)
    assert refusal_at(KEPT_EXPIRIES - 1, default) is not None
    assert (default.at_level(KEPT_EXPIRIES - 1), default.at_level(KEPT_EXPIRIES)) == (take(1), default)


@pytest.mark.parametrize("again", ["", "restart"])
def test_a_writer_with_a_default_ttl_keeps_and_renews_a_sliding_ttl(shard, again):
    shard.send(put(b"s", b"1", ttl_s=80))
    assert shard.send(take(1, again)._replace(is_default_ttl=True)) == "DONE"
    assert shard.written.ttl_ms == 80_000
    before = shard.facts(b"s").expire_ms
    shard.at_ms += 40_000
    assert shard.send(write(1, 1)) == "DONE"
    assert shard.facts(b"s").ttl_s == 80
    assert shard.facts(b"s").expire_ms >= before + 40_000
