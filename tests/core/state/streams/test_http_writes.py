"""The writes of Durable Streams, sections 5.1 to 5.4, and what other commands do to such a stream."""

import pytest

from riverbus import commands as c
from riverbus import limits
from riverbus._native import Volume
from riverbus.commands.fields import encode_fields
from riverbus.core.model.levels import HTTP_STREAMS, LEVEL
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.model.shortages import OUT_OF_MEMORY, STORED_FULL
from riverbus.core.state.backup import slices_of
from riverbus.core.state.entries import DamagedEntry, encode_batch, encode_entry
from riverbus.core.state.keys.key import HttpState
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import refusal_at
from riverbus.core.state.replies import STREAM_CLOSED
from riverbus.core.state.restore import fed_with
from riverbus.messages import XADD, MessageId, NotAccepted
from tests.core.state.batches import decode_command, encode_command
from tests.core.state.shard import FOREVER, body
from tests.core.state.streams.over_http import HttpShard, messages_of, page_of, post, put
from tests.core.state.test_on_disk import PLENTY, entry_of, make_cold

TEXT = b"text/plain"


@pytest.fixture(params=[False, True], ids=["memory", "disk"])
def shard(request):
    return HttpShard(request.param)


def test_a_message_is_an_entry_with_the_field_data(shard):
    assert c.stream_entry(b"1") == encode_fields([b"data", b"1"])
    assert shard.send(put(b"s", b"1", b"2", content_type=b"Text/Plain; charset=utf-8")) == "CREATED"
    assert shard.send(post(b"s", b"3", content_type=TEXT)) == "DONE"
    assert shard.read(b"s") == [b"1", b"2", b"3"]
    facts = shard.facts(b"s")
    assert (facts.content_type, facts.tail) == (b"Text/Plain; charset=utf-8", shard.written.tail)


def test_a_repeated_put_must_have_the_same_configuration(shard):
    commands = [put(b"s"), put(b"s", content_type=TEXT), put(b"s", closes=True), put(b"s", ttl_s=5), put(b"s", ttl_s=6)]
    commands += [put(b"s", expire_ms=2 * 10**6), put(b"s", expire_ms=3 * 10**6)]
    for first in commands:
        assert shard.send(first) == "CREATED"
        for second in commands:
            with_data = second._replace(bodies=(c.stream_entry(b"1"),))
            assert shard.send(with_data) == ("EXISTS" if second is first else "OTHER_CONFIGURATION")
        assert shard.read(b"s") == []
        assert shard.send(c.StreamDelete(b"s")) == "DONE"


def test_the_default_ttl_of_an_app_is_no_part_of_the_configuration(shard):
    shard.send(put(b"s", ttl_s=5, is_default_ttl=True))
    shard.add(b"of xadd", "1")
    for key in (b"s", b"of xadd"):
        assert shard.send(put(key, ttl_s=9, is_default_ttl=True)) == shard.send(put(key)) == "EXISTS"
        assert shard.send(put(key, ttl_s=5)) == "OTHER_CONFIGURATION"
    assert (shard.facts(b"s").ttl_s, shard.facts(b"of xadd").ttl_s) == (5, None)


def test_only_a_stream_is_written_or_deleted(shard):
    shard.do(c.SetString(b"string", b"v"))
    shard.publish(b"channel", b"m")
    for key, verdict in ((b"string", "OTHER_TYPE"), (b"channel", "ABSENT"), (b"missing", "ABSENT")):
        for command in (post(key, b"1"), post(key, closes=True), c.StreamWrite(key, "renew"), c.StreamDelete(key)):
            assert shard.send(command) == verdict
    assert shard.send(put(b"string")) == "OTHER_TYPE"
    assert (shard.ask(c.GetString(b"string")), shard.machine.length(b"channel")) == (b"v", 1)


def test_an_append_is_checked_in_the_order_of_the_protocol(shard):
    shard.send(put(b"s"))
    shard.send(post(b"s", b"1", by=(b"p", 1, 0), seq=b"5"))
    wrong = post(b"s", b"2", content_type=TEXT, by=(b"p", 0, 1), seq=b"10", bytes_max=1)
    assert shard.send(wrong) == "OTHER_CONTENT_TYPE"
    assert shard.send(command := wrong._replace(content_type=b"application/json")) == "STALE_EPOCH"
    assert shard.send(command._replace(producer=c.StreamProducer(b"p", 1, 0))) == "DUPLICATE"
    assert shard.send(command := command._replace(producer=c.StreamProducer(b"p", 1, 1))) == "STALE_SEQ"
    assert shard.send(command := command._replace(seq=b"6")) == "TOO_LARGE"
    assert shard.send(command._replace(bytes_max=2 * len(command.bodies[0]))) == "DONE"
    assert shard.send(post(b"s", content_type=TEXT, closes=True)) == "DONE"
    assert (shard.send(wrong), shard.written.is_closed) == ("CLOSED", True)
    assert shard.read(b"s") == [b"1", b"2"]


def test_producers_have_epochs_and_numbers(shard):
    shard.send(put(b"s"))
    for by, answer in [
        ((b"p", 3, 1), ("SEQUENCE_GAP", 3, 0)),
        ((b"p", 3, 0), ("DONE", 3, 0)),
        ((b"p", 3, 1), ("DONE", 3, 1)),
        ((b"q", 0, 0), ("DONE", 0, 0)),
        ((b"p", 3, 0), ("DUPLICATE", 3, 1)),
        ((b"p", 3, 3), ("SEQUENCE_GAP", 3, 2)),
        ((b"p", 4, 2), ("EPOCH_NOT_AT_ZERO", 3, 1)),
        ((b"p", 4, 0), ("DONE", 4, 0)),
        ((b"p", 3, 2), ("STALE_EPOCH", 4, 0)),
    ]:
        assert (shard.send(post(b"s", b"1", by=by)), *shard.written[3:5]) == answer
    assert len(shard.read(b"s")) == 4


def test_an_old_level_forgets_the_producer_that_was_silent_longest(shard):
    shard.machine.store.level = HTTP_STREAMS
    shard.send(put(b"s"))
    for number in range(limits.STREAM_RECORD_PRODUCERS):
        shard.send(post(b"s", b"1", by=(b"%d" % number, 0, 0)))
    shard.send(post(b"s", b"1", by=(b"0", 0, 1)))
    shard.send(post(b"s", b"1", by=(b"new", 0, 0)))
    assert [shard.send(post(b"s", b"1", by=(id_, 0, 0))) for id_ in (b"0", b"2", b"1")] == [*["DUPLICATE"] * 2, "DONE"]


def test_only_the_request_that_closed_a_stream_may_be_repeated(shard):
    shard.send(put(b"s"))
    shard.send(post(b"s", b"1", by=(b"p", 0, 0)))
    last = post(b"s", b"2", by=(b"p", 0, 1), closes=True)
    assert [shard.send(last), shard.send(last), shard.send(post(b"s", closes=True))] == ["DONE", "DUPLICATE", "DONE"]
    for other in (
        post(b"s", b"3", closes=True),
        post(b"s", b"1", by=(b"p", 0, 0)),
        post(b"s", closes=True, by=(b"q", 0, 0)),
    ):
        assert (shard.send(other), shard.written.tail) == ("CLOSED", shard.facts(b"s").tail)
    assert shard.read(b"s") == [b"1", b"2"]


def test_a_closed_stream_refuses_every_append_and_can_still_be_trimmed_and_made_anew(shard):
    first = shard.do(once := c.XAdd(b"s", body(b"1"), producer=b"p"))
    assert [shard.do(c.BusClose(b"s")) for _ in range(2)] == [1, 0]
    appends = [
        c.XAdd(b"s", body(b"2")),
        c.XAdd(b"s", body(b"2"), MessageId(2**50, 0)),
        c.PublishOnce(b"s", 0, b"2", b"k"),
    ]
    assert [*map(shard.do, appends), shard.publish(b"s", b"2"), shard.publish(b"s", body(b"2"), kind=XADD)] == [
        STREAM_CLOSED.text
    ] * 5
    assert shard.do(c.PublishRun(b"s", b"p", 0, (b"2",))) == [STREAM_CLOSED.text]
    assert (shard.do(once), shard.read(b"s")) == (first, [b"1"])
    assert shard.do(c.XTrim(b"s", c.Trim(maxlen=0))) == shard.do(c.Del((b"s",))) == 1
    shard.do(c.XAdd(b"s", body(b"3")))
    assert (shard.read(b"s"), shard.facts(b"s").is_closed) == ([b"3"], False)


RENEWING = [
    post(b"s", b"1"),
    post(b"s", closes=True),
    put(b"s", ttl_s=8),
    c.StreamWrite(b"s", "renew"),
    c.BusClose(b"s"),
    c.XAdd(b"s", body(b"1")),
    c.PublishOnce(b"s", 0, b"1", b"key"),
]


@pytest.mark.parametrize("command", RENEWING, ids=lambda it: type(it).__name__)
@pytest.mark.parametrize(("later_ms", "left_ms"), [(1000, 8000), (1001, 9000)])
def test_a_sliding_ttl_moves_once_an_eighth_has_passed(shard, command, later_ms, left_ms):
    shard.send(put(b"s", ttl_s=8))
    shard.tick(later_ms)
    assert shard.facts(b"s").needs_renewal(shard.at_ms) == (left_ms == 9000)
    shard.do(command)
    shard.tick(left_ms - 1)
    assert shard.ask(c.Ttl(b"s", False)) == 1
    shard.tick(1)
    assert shard.read(b"s") == "absent"


@pytest.mark.parametrize(("command", "left_ms"), [(c.Expire(b"s", 3000, False), 1000), (c.Persist(b"s"), -1)])
def test_expire_and_persist_replace_a_sliding_ttl(shard, command, left_ms):
    shard.send(put(b"s", ttl_s=8))
    assert shard.do(command) == 1
    shard.tick(2000)
    shard.send(post(b"s", b"1"))
    assert (shard.facts(b"s").ttl_s, shard.ask(c.Ttl(b"s", False))) == (None, left_ms)


@pytest.mark.parametrize("expiry", [{"ttl_s": 0}, {"expire_ms": 0}])
def test_a_stream_may_expire_as_it_is_created(shard, expiry):
    assert shard.send(put(b"s", b"1", **expiry)) == "CREATED"
    assert (shard.read(b"s"), shard.machine.key_count) == ("absent", 0)


def test_every_change_but_an_append_is_reported_without_keyspace_events():
    machine = HttpShard().machine
    for index, (command, changes) in enumerate(
        [
            (put(b"s", ttl_s=80), ["xcreate", "expire"]),
            (post(b"s", b"1", by=(b"p", 0, 0)), []),
            (c.XAdd(b"s", body(b"1")), ["expire"]),
            (c.BusClose(b"s"), ["xclose"]),
            (c.Expire(b"s", 10**6, False), ["expire"]),
            (c.Persist(b"s"), ["persist"]),
            (c.StreamDelete(b"s"), ["del"]),
        ],
        1,
    ):
        assert [event for _, event, _ in machine.apply(index, entry_of(6000 * index, command)).changes] == changes


@pytest.mark.usefixtures("no_reserves")
def test_a_full_shard_refuses_a_write_as_a_whole_and_still_closes(shard):
    shard.send(put(b"s", b"1"))
    on_disk = shard.machine.store.stored_max > 0
    shard.do(c.StoredShare(1) if on_disk else c.MemoryShare(shard.machine.store.memory_bytes + 3000))
    refusal = (STORED_FULL if on_disk else OUT_OF_MEMORY).text
    assert (
        shard.do(put(b"t", bytes(3000))) == shard.do(post(b"s", bytes(3000), by=(b"p", 0, 0), closes=True)) == refusal
    )
    assert (shard.read(b"t"), shard.facts(b"s").is_closed) == ("absent", False)
    assert shard.send(post(b"s", by=(b"p", 0, 0), closes=True)) == "DONE"


def test_a_put_that_is_too_large_creates_nothing(shard):
    assert (shard.send(put(b"s", bytes(100), bytes_max=100)), shard.read(b"s")) == ("TOO_LARGE", "absent")


def test_a_stream_keeps_its_state_under_other_names_and_in_snapshots(shard):
    shard.send(put(b"s", content_type=TEXT, ttl_s=80))
    shard.send(post(b"s", b"1", content_type=TEXT, by=(b"p", 2, 0), seq=b"5"))
    state = shard.machine.keyspace.find(b"s").http
    for command in (
        c.XGroupCreate(b"s", b"g", None),
        c.Rename(b"s", b"t"),
        c.XGroupDestroy(b"t", b"g"),
        c.Move(b"t", 3),
    ):
        shard.do(command)
        shard.machine = fed_with(list(slices_of(shard.machine)), shard.machine.catalog.archive.volume).finish()
    key = shard.machine.keyspace.find(c.stored_name(b"t", 3))
    assert (key.http, key.is_cataloged) == (state, key.is_on_disk)


def test_a_publish_takes_nothing_from_a_stream_that_it_sets_apart(shard):
    shard.send(put(b"s", b"1", closes=True))
    shard.machine.apply(shard.machine.applied_index + 1, entry_of(1, Rules(default=ChannelRule(streams="apart"))))
    shard.tick(1)
    assert type(shard.publish(b"s", b"m")) is MessageId
    assert (shard.read(b"s"), shard.facts(b"s").is_closed) == ([b"1"], True)


def test_the_running_hash_covers_the_state_of_a_key_in_the_catalog():
    shards = [HttpShard(on_disk=True) for _ in range(2)]
    for shard in shards:
        shard.send(put(b"s", content_type=TEXT))
    shards[0].machine.keyspace.find(b"s").http = HttpState(b"text/other", shards[0].written.tail)
    for shard in shards:
        shard.do(c.BusClose(b"s"))
    assert shards[0].machine.running_hash != shards[1].machine.running_hash


@pytest.mark.parametrize("command", [put(b"s"), c.StreamDelete(b"s"), c.BusClose(b"s")])
def test_the_commands_wait_for_their_level(command):
    assert (type(refusal_at(HTTP_STREAMS - 1, command)), refusal_at(HTTP_STREAMS, command)) == (NotAccepted, None)


@pytest.mark.parametrize(
    "fields",
    [
        {"verb": "fork"},
        {"bodies": (b"no fields",)},
        {"content_type": bytes(257)},
        {"ttl_s": limits.STREAM_TTL_S_MAX + 1},
        {"producer": c.StreamProducer(b"p", -1, 0)},
    ],
)
def test_the_log_takes_no_malformed_write(fields):
    with pytest.raises(DamagedEntry):
        decode_command(*encode_command(put(b"s")._replace(**fields)))


@pytest.mark.parametrize("count", [1000, pytest.param(1_000_000, marks=pytest.mark.long)])
def test_closed_streams_with_producers_leave_memory(count, tmp_path):
    machine = StateMachine(FOREVER, volume=Volume.open(tmp_path, 1 << 20, 1))
    machine.store.level = LEVEL

    def fill(start, stop):
        for first in range(start, stop, 1000):
            names = [b"stream:runs/%d" % number for number in range(first, first + 1000)]
            commands = [put(name, ttl_s=86_400) for name in names]
            commands += [post(name, b'"answer"', by=(name, 0, 0), closes=True) for name in names]
            machine.apply(machine.applied_index + 1, encode_entry(1, [encode_batch(1, first, commands)]))
            if first % 20_000 == 0 or first + 1000 == stop:
                make_cold(machine)

    machine.apply(1, entry_of(1, c.StoredShare(PLENTY)))
    fill(0, count)
    store = machine.store
    assert (machine.key_count, store.absent, store.memory_bytes, store.resident_bytes) == (count, count, 0, 0)
    assert not any(map(any, map(dict.values, store.resident)))
    assert not any(machine.keyspace.partitions)
    assert len(machine.keyspace._expiries.heap) + len(machine.keyspace._expiries.old) < 25_000
    page = page_of(machine, name := b"stream:runs/7")
    assert (messages_of(page), page.facts.is_closed) == ([b'"answer"'], True)
    assert machine.keyspace.find(name).http.producers == ((name, 0, 0),)
