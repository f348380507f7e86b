"""A payload is refused, within bounds on memory and on each step, or it gives a sound key."""

import tracemalloc
from collections import Counter
from contextlib import suppress
from math import nan
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.msgpack import encode

from riverbus import commands as c
from riverbus import limits
from riverbus.commands.fields import encode_fields
from riverbus.core.loop.steps import whole
from riverbus.core.model.rdb import payloads
from riverbus.core.model.rdb.packed import encode_listpack, listpack_items
from riverbus.core.model.rdb.payloads import WRONG_CHECKSUM, Damaged, encode_length, encode_string, sealed
from riverbus.core.model.rdb.streams import RAW_ID, TIME, encode_node
from riverbus.core.model.rdb.values import SCORE
from riverbus.core.model.rules import Rules
from riverbus.core.state.backup import slices_of
from riverbus.core.state.dumps import unpacking
from riverbus.core.state.dumps.unpacking import unpack
from riverbus.core.state.replies import BAD_DATA_FORMAT
from riverbus.core.state.restore import Restore
from riverbus.limits import MIB
from riverbus.messages import ID_MAX, ID_MIN, ErrorReply, MessageId
from tests.core.state.dumps.samples import stored_payloads
from tests.core.state.shard import Shard

REPLACING = c.RestoreTerms(replaces=True)
FOOTER_BYTES = 10


def payload_of(*items):
    """Numbers become lengths, texts become strings, and bytes stay as they are."""
    encoders = {int: encode_length, str: lambda text: encode_string(text.encode()), bytes: bytes}
    return whole(sealed([encoders[type(item)](item) for item in items], 9))


def unpacked(payload, bytes_max=MIB):
    found = whole(unpack(c.RestoreKey(b"k", payload, REPLACING), bytes_max))
    return found and found.result


def listpack(*items):
    return encode_string(encode_listpack(list(items)))


def node(*times, name=b"f"):
    return encode_node([(MessageId(ms, 0), [name, b"v"]) for ms in times])


def repeated(count, stated=None):
    """A compressed string of 1 + 264 * count bytes."""
    data = b"\0x" + b"\xe0\xff\0" * count
    return b"\xc3" + encode_length(len(data)) + encode_length(stated or 1 + 264 * count) + data


ID, NOW = RAW_ID.pack(1, 0), TIME.pack(5)
STREAM = (15, 1, node(1), 1, 1, 0)  # up to its groups
GROUP = (*STREAM, 1, "g", 1, 0)  # up to its pending entries
DAMAGED = {
    "nothing": (),
    "more than the value": (0, "a", "b"),
    "false length": (0, 2**62, b"a"),
    "false count": (1, 2**62, "a"),
    "unpacks to less": (0, repeated(1, stated=300)),
    "unpacks to more": (0, repeated(100_000, stated=5)),
    "repeats what is not there": (0, b"\xc3\x02\x03\x20\x00"),
    "empty list": (1, 0),
    "empty nodes": (18, 1, 2, listpack()),
    "empty hash": (16, listpack()),
    "same member": (2, 2, "1", b"\xc0\x01"),
    "same member in another part": (2, 3001, *map(str, range(3000)), "0"),
    "same field": (16, listpack(b"f", 1, b"f", 2)),
    "field without value": (16, listpack(b"f")),
    "same scored member": (17, listpack(b"m", 1, b"m", 2)),
    "NaN": (5, 1, "m", SCORE.pack(nan)),
    "NaN as text": (17, listpack(b"m", b"nan")),
    "id 0-0": (15, 1, node(0), 1, 1, 0, 0),
    "falling ids": (15, 1, node(2, 1), 2, 2, 0, 0),
    "same id in two nodes": (15, 2, node(1), node(1), 2, 1, 0, 0),
    "false stream length": (15, 1, node(1), 2, 1, 0, 0),
    "low last id": (15, 1, node(2), 1, 1, 0, 0),
    "fewer added than there are": (19, *STREAM[1:], 1, 0, 0, 0, 0, 0),
    "same group": (*STREAM, 2, *("g", 1, 0, 0, 0) * 2),
    "same consumer": (*GROUP, 0, 2, *("c", NOW, 0) * 2),
    "same pending entry": (*GROUP, 2, *(ID, NOW, 1) * 2, 1, "c", NOW, 1, ID),
    "no owner": (*GROUP, 1, ID, NOW, 1, 0),
    "two owners": (*GROUP, 2, ID, NOW, 1, RAW_ID.pack(2, 0), NOW, 1, 2, "c", NOW, 1, ID, "d", NOW, 1, ID),
    "not pending": (*GROUP, 0, 1, "c", NOW, 1, ID),
    "negative time": (*GROUP, 1, ID, TIME.pack(-5), 1, 1, "c", NOW, 1, ID),
}
EXPANDING = {
    "stated length": (0, repeated(1, stated=2**40)),
    "one string": (0, repeated(100_000)),
    "many strings": (1, 1000, repeated(100) * 1000),
    "empty elements": (1, 900_000, bytes(900_000)),
    "shared fields": (15, 1, node(*range(1, 2001), name=bytes(100_000)), 2000, 2000, 0, 0),
}


def test_the_stream_that_the_damaged_ones_differ_from_is_taken():
    assert type(unpacked(payload_of(*GROUP, 1, ID, NOW, 1, 1, "c", NOW, 1, ID))) is c.RestoreStream


@pytest.mark.parametrize("name", DAMAGED)
def test_a_damaged_payload_is_refused(name):
    assert unpacked(payload_of(*DAMAGED[name])) is BAD_DATA_FORMAT


def test_the_checksum_covers_every_byte():
    payload = payload_of(0, "value")
    for at, byte in enumerate(payload):
        assert unpacked(payload[:at]) is WRONG_CHECKSUM
        assert unpacked(payload[:at] + bytes([byte ^ 1]) + payload[at + 1 :]) is WRONG_CHECKSUM


@pytest.mark.parametrize("name", EXPANDING)
def test_an_expanding_payload_is_refused_within_a_multiple_of_the_limit(name):
    payload = payload_of(*EXPANDING[name])
    assert len(payload) < MIB
    tracemalloc.start()
    try:
        assert unpacked(payload) is None
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 4 * MIB


@pytest.mark.parametrize(
    ("limit", "items", "text"),
    [
        ("VALUE_BYTES_MAX", (0, "ab"), "a string must have at most 1 bytes, but one has 2"),
        ("FIELDS_BYTES_MAX", (*STREAM, 0), "an entry must have at most 1 bytes"),
        ("CHANNEL_BYTES_MAX", (*GROUP, 0, 1, "ab", NOW, 0), "a name must have at most 1 bytes"),
        ("GROUPS_PER_STREAM_MAX", (*STREAM, 2, "g", 1, 0, 0, 0, "h", 1, 0, 0, 0), "at most 1 groups"),
        ("CONSUMERS_PER_GROUP_MAX", (*GROUP, 0, 2, "c", NOW, 0, "d", NOW, 0), "at most 1 consumers"),
    ],
)
def test_the_limits_of_other_commands_hold(monkeypatch, limit, items, text):
    monkeypatch.setattr(limits, limit, 1)
    assert text in unpacked(payload_of(*items)).text


@pytest.mark.parametrize("stated", [5000, 5001])
def test_the_trial_copy_is_not_left_to_be_freed_at_once(monkeypatch, stated):
    builder = unpacking.value_builder(b"k", "list")
    monkeypatch.setattr(unpacking, "value_builder", lambda *_: builder)
    unpacked(payload_of(1, stated, bytes(5000)))
    assert 0 < len(builder.key.items) <= limits.CHUNK_ELEMENTS


def test_a_payload_without_items_takes_steps_too():
    payload = payload_of(18, 2000, (b"\2" + listpack()) * 2000)
    costs = list(unpack(c.RestoreKey(b"k", payload, REPLACING), MIB))
    assert max(costs) < limits.QUANTUM_US < sum(costs)


@pytest.mark.parametrize(
    "command",
    [
        c.RestoreValue(b"k", "string", (), REPLACING),
        c.RestoreValue(b"k", "hash", (b"\xc1",), REPLACING),
        c.RestoreStream(b"k", (encode([c.DumpedHeld(ID_MAX)]),), REPLACING),
        c.RestoreStream(b"k", (encode([c.DumpedEntry(ID_MAX, b"x")]),), REPLACING),
    ],
)
def test_a_replica_changes_nothing_for_parts_that_no_node_would_make(shard, command):
    shard.do(c.SetString(b"k", b"old"))
    assert shard.do(command) == BAD_DATA_FORMAT.text
    assert shard.ask(c.GetString(b"k")) == b"old"


# --- fuzzing ----------------------------------------------------------------------------------------------------------


def mutated(dice, body):
    """Changes, drops or repeats a few bytes."""
    data = bytearray(body)
    for _ in range(dice.choice((1, 1, 2, 4))):
        at = dice.randrange(len(data) + 1)
        some = data[at : at + dice.choice((1, 1, 1, 2, 8, 16))]
        edges = bytes(dice.choices(b"\0\1\x3f\x40\x7f\x80\x81\xc3\xf0\xf4\xfe\xff", k=len(some)))
        flipped = bytes(byte ^ 1 << dice.randrange(8) for byte in some)
        data[at : at + len(some)] = dice.choice((edges, flipped, flipped, b"", some * 2, b"\x81" + dice.randbytes(8)))
    return bytes(data)


def fuzz(seed, rounds, monkeypatch):
    """Mutates real payloads, under a right checksum, or the containers that they have compressed."""
    dice = Random(seed)
    bodies = [payload[:-FOOTER_BYTES] for (_, name), payload in stored_payloads().items() if "long" not in name]
    decompressed = payloads._decompressed
    shard = Shard()
    results = Counter()

    def decompressed_and_mutated(data, size):
        return mutated(dice, (yield from decompressed(data, size)))

    for _ in range(rounds):
        body = dice.choice(bodies)
        is_inner = b"\xc3" in body and dice.random() < 0.5
        monkeypatch.setattr(payloads, "_decompressed", decompressed_and_mutated if is_inner else decompressed)
        result = unpacked(payload_of(body if is_inner else mutated(dice, body)))
        results[type(result)] += 1
        if isinstance(result, c.RestoreValue | c.RestoreStream):
            assert shard.do(result) == "OK"  # which checks the invariants
            dump = shard.ask(c.DumpKey(b"k"))
            assert type(unpacked(dump)) is type(result)
            if type(result) is c.RestoreStream:
                assert from_snapshot(shard.machine).query(c.DumpKey(b"k"), shard.at_ms) == dump
    return results


def from_snapshot(machine):
    restore = Restore(Rules())
    for piece in slices_of(machine):
        restore.feed(piece)
    return restore.finish()


def test_a_mutated_payload_is_refused_or_gives_a_sound_key(monkeypatch):
    results = fuzz(1, 2000, monkeypatch)
    assert min(results[kind] for kind in (ErrorReply, c.RestoreValue, c.RestoreStream)) > 30


@settings(max_examples=40)
@given(st.lists(st.binary(max_size=200) | st.integers(-(2**63), 2**63 - 1)), st.randoms(use_true_random=False))
def test_a_listpack_gives_its_items_back_and_a_mutated_one_raises_nothing_else(items, dice):
    data = encode_listpack(items)
    assert list(listpack_items(data)) == items
    with suppress(Damaged):
        assert len(list(listpack_items(mutated(dice, data)))) < len(data)


U64 = st.integers(0, 2**64 - 1)
FIELDS = st.lists(st.tuples(st.sampled_from([b"", b"a", b"1"]), st.binary(max_size=5)), min_size=1, max_size=3)


@settings(max_examples=40)
@given(st.dictionaries(st.builds(MessageId, U64, U64).filter(any), FIELDS, min_size=1, max_size=5))
def test_any_entries_come_back(entries):
    shard = Shard()
    adds = [c.XAdd(b"s", encode_fields(sum(pairs, ())), id_) for id_, pairs in sorted(entries.items())]
    shard.do(c.Transaction((), tuple(adds)))
    assert shard.do(unpacked(shard.ask(c.DumpKey(b"s")))) == "OK"
    assert shard.machine.range(b"k", ID_MIN, ID_MAX) == shard.machine.range(b"s", ID_MIN, ID_MAX)


def test_the_cost_of_sealing_a_payload_is_part_of_the_format():
    """It counts as the work of a logged DUMP, so replicas of different releases must agree on it."""
    pieces = [b"a", bytes(1000), b"", bytes(300 * 1024)]
    assert list(sealed(pieces, 9)) == [1, 4, 1025, 177, 1]
