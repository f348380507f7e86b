"""No producer is forgotten to make room for another: over HTTP, with XADD IDMP, and with BUS.PUBLISHRUN."""

import tracemalloc

import pytest

from riverbus import commands as c
from riverbus import limits
from riverbus.core.model.levels import LASTING_PRODUCERS
from riverbus.core.state.backup import slices_of
from riverbus.core.state.idempotency import keys, sequences
from riverbus.core.state.replies import FORGOTTEN, OUT_OF_MEMORY, TOO_MANY_PRODUCERS
from riverbus.core.state.restore import fed_with
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import body
from tests.core.state.streams.over_http import HttpShard, post, put
from tests.core.state.test_on_disk import entry_of, make_cold

IN_RECORD = limits.STREAM_RECORD_PRODUCERS


@pytest.fixture(params=[False, True], ids=["memory", "disk"])
def shard(request):
    shard = HttpShard(request.param)
    shard.send(put(b"s"))
    return shard


def http(number, seq=0, epoch=1, key=b"s", **more):
    return post(key, b"1", by=(b"%d" % number, epoch, seq), **more)


def idmp(number, key=b"k"):
    return c.XAdd(b"s", body(b"1"), producer=b"%d" % number, idempotent_id=key)


def run(number, first=0):
    return c.PublishRun(b"s", b"%d" % number, first, (b"1",))


def write_each(shard, write, count):
    builder = BatchBuilder(1)
    for number in range(count):
        builder.add_write(write(number))
    shard.apply(builder)


def restart(shard, slices=None):
    shard.machine = fed_with(list(slices or slices_of(shard.machine)), shard.machine.catalog.archive.volume).finish()


def length(shard):
    return shard.ask(c.XLen(b"s"))


@pytest.mark.parametrize(("write", "count"), [(http, IN_RECORD + 1), (http, 600), (idmp, 1025), (run, 600)])
def test_no_retry_is_stored_twice_after_many_others_and_a_restart(shard, monkeypatch, write, count):
    monkeypatch.setattr(sequences, "PUBLISH_STRETCHES_MAX", 20)
    write_each(shard, write, count)
    make_cold(shard.machine)
    restart(shard)
    write_each(shard, write, count)
    assert length(shard) == count


@pytest.mark.parametrize("write", [http, idmp, run])
def test_a_snapshot_lacks_the_producers_that_came_after_it_began(shard, monkeypatch, write):
    monkeypatch.setattr(sequences, "PUBLISH_STRETCHES_MAX", 20)
    write_each(shard, write, 100)
    writer = shard.machine.begin_snapshot()
    write_each(shard, write, 150)
    expected = shard.machine.running_hash
    restart(shard, filter(None, iter(lambda: writer.next_slice(4096), None)))
    write_each(shard, write, 150)
    assert (length(shard), shard.machine.running_hash) == (150, expected)


@pytest.mark.full
@pytest.mark.parametrize("write", [http, idmp])
def test_neither_an_append_nor_a_copy_of_the_key_copies_all_producers(shard, write):
    count = 20_000
    write_each(shard, write, count)
    machine = shard.machine
    entry = entry_of(shard.at_ms, write(count))
    tracemalloc.start()
    try:
        machine.keyspace.find(b"s").frozen()
        machine.apply(machine.applied_index + 1, entry)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert length(shard) == count + 1
    assert peak < 8 * count


# --- over HTTP --------------------------------------------------------------------------------------------------------


def test_the_first_of_many_producers_goes_on_under_another_name_of_the_stream(shard):
    write_each(shard, http, 100)
    shard.do(c.Transaction((), (c.Rename(b"s", b"t"), c.Move(b"t", 3))))
    restart(shard)
    for epoch, seq, verdict in [
        (1, 1, "DONE"),
        (1, 0, "DUPLICATE"),
        (1, 3, "SEQUENCE_GAP"),
        (2, 0, "DONE"),
        (1, 2, "STALE_EPOCH"),
    ]:
        assert shard.send(http(0, seq, epoch, c.stored_name(b"t", 3))) == verdict


def test_a_full_stream_refuses_only_new_producers_and_still_closes(shard, monkeypatch):
    monkeypatch.setattr(limits, "STREAM_PRODUCERS_MAX", 70)
    write_each(shard, http, 70)
    assert shard.send(http(70)) == shard.send(http(70, 1)) == "TOO_MANY_PRODUCERS"
    assert length(shard) == 70
    assert shard.send(http(0, 1)) == shard.send(post(b"s", b"1")) == shard.send(http(70, closes=True)) == "DONE"
    assert shard.send(http(70, closes=True)) == "DUPLICATE"


@pytest.mark.parametrize("end", [c.BusClose(b"s"), c.StreamDelete(b"s"), c.Expire(b"s", 0, False)])
def test_producers_count_as_memory_until_their_stream_ends(shard, end):
    store = shard.machine.store
    before = store.key_bytes
    write_each(shard, http, 200)
    assert store.key_bytes > before + 200 * 100
    shard.do(end)
    assert store.key_bytes <= before
    assert not store.catalog.pinned


@pytest.mark.parametrize("count", [IN_RECORD, 100])
@pytest.mark.usefixtures("no_reserves")
def test_without_memory_a_stream_on_disk_serves_only_the_producers_that_it_has(count):
    shard = HttpShard(on_disk=True)
    shard.send(put(b"s"))
    write_each(shard, http, count)
    shard.do(c.MemoryShare(1))
    assert shard.do(http(count)) == OUT_OF_MEMORY.text
    assert (shard.send(http(0, 1)), length(shard)) == ("DONE", count + 1)


# --- XADD IDMP and BUS.PUBLISHRUN -------------------------------------------------------------------------------------


@pytest.mark.parametrize(("write", "window_ms"), [(idmp, 100_000), (run, limits.PUBLISH_KEYS_MS)])
def test_a_full_window_refuses_a_new_producer_and_its_whole_transaction(shard, monkeypatch, write, window_ms):
    monkeypatch.setattr(limits, "IDMP_PRODUCERS_MAX", 5)
    monkeypatch.setattr(sequences, "PUBLISH_PRODUCERS_MAX", 5)
    monkeypatch.setattr(sequences, "PUBLISH_STRETCHES_MAX", 2)
    write_each(shard, write, 5)
    shard.tick(window_ms - 1)
    assert TOO_MANY_PRODUCERS.text in shard.do(write(5))
    assert shard.do(c.Transaction((), (c.SetString(b"k", b"v"), write(5)))) == TOO_MANY_PRODUCERS.text
    assert (shard.ask(c.GetString(b"k")), length(shard)) == (None, 5)
    shard.do(c.Transaction((), (write(0, b"next" if write is idmp else 1),)))
    assert length(shard) == 6
    shard.tick(1)
    for number in range(5, 10):
        shard.do(write(number))
    assert length(shard) == 10


def test_one_append_frees_a_bounded_number_of_silent_producers(shard, monkeypatch):
    monkeypatch.setattr(keys, "FORGET_STEPS", 4)
    write_each(shard, idmp, 10)
    shard.tick(100_000)
    shard.do(idmp(10))
    assert shard.ask(c.XInfoStream(b"s", False, 0))[b"pids-tracked"] == 7


def test_a_producer_whose_runs_were_pushed_out_goes_on_and_repeats_nothing(shard, monkeypatch):
    monkeypatch.setattr(sequences, "PUBLISH_STRETCHES_MAX", 2)
    write_each(shard, run, 3)
    assert shard.do(run(0)) == [FORGOTTEN.text]
    assert shard.do(run(0, 1)) == shard.do(run(0, 1))
    assert (shard.do(run(0)), length(shard)) == ([FORGOTTEN.text], 4)


def test_without_memory_a_shard_takes_only_its_minimum_of_producers(monkeypatch):
    monkeypatch.setattr(sequences, "PUBLISH_PRODUCERS_MIN", 3)
    shard = HttpShard()
    shard.do(c.MemoryShare(1))
    assert [shard.do(run(number)) == [TOO_MANY_PRODUCERS.text] for number in range(4)] == [False, False, False, True]


def test_an_old_level_forgets_the_oldest_producer_of_runs(monkeypatch):
    monkeypatch.setattr(sequences, "PUBLISH_PRODUCERS_MIN", 3)
    shard = HttpShard(level=LASTING_PRODUCERS - 1)
    write_each(shard, run, 4)
    shard.do(run(1))
    shard.do(run(0))
    assert length(shard) == 5
