"""The keyspace in snapshots: taken in the middle of traffic, restored equal; old ones; damage."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest
from xxhash import xxh3_64_intdigest, xxh3_128

from riverbus.commands import (
    Keys,
    PublishOnce,
    SetString,
    XAdd,
    XGroupCreate,
    XReadGroup,
)
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import DamagedSnapshot, Restore
from riverbus.core.state.snapshot import records
from riverbus.core.state.snapshot.writer import END, FRAME, HEAD, MAGIC_WITHOUT_KEYS, RECORD, RECORD_END, RECORD_HEAD
from riverbus.messages import ID_MAX, ID_MIN
from tests.core.seeds import seeds
from tests.core.state.batches import BatchBuilder, results_in
from tests.core.state.shard import START_MS, body, plain
from tests.core.state.traffic import RULES, some_entry, visible


def restore(slices: Sequence[bytes]) -> StateMachine:
    restoring = Restore(Rules())
    for each in slices:
        restoring.feed(each)
    machine = restoring.finish()
    machine.invariants()
    return machine


@pytest.mark.parametrize("seed", seeds(12))
def test_a_snapshot_in_the_middle_of_traffic_is_the_state_where_it_began(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("riverbus.core.state.keys.key.BLOCK_ENTRIES", 8)
    monkeypatch.setattr(records, "ITEMS_PER_RECORD", 3)
    dice = random.Random(seed)
    machine = StateMachine(RULES)
    at_ms = START_MS
    kept: list[bytes] = []
    for _ in range(60):
        at_ms += dice.choice([0, 1, 40, 200])
        machine.apply(machine.applied_index + 1, some_entry(dice, machine, at_ms))
        machine.invariants()
    for turn in range(3):
        expected = visible(machine)
        writer = machine.begin_snapshot()
        slices: list[bytes] = []
        later: list[bytes] = []
        while (framed := writer.next_slice(dice.choice([200, 2000]))) is not None:
            slices.append(framed)
            at_ms += dice.choice([0, 1, 40])
            later.append(some_entry(dice, machine, at_ms))
            machine.apply(machine.applied_index + 1, later[-1])
            machine.invariants()
            if turn == 1 and len(slices) == 3:
                writer.abort()
                break
        if turn == 1:
            continue
        restored = restore(slices)
        assert visible(restored) == expected
        for each in later:
            restored.apply(restored.applied_index + 1, each)
            restored.invariants()
        assert visible(restored) == visible(machine)
        kept = slices
    assert kept


def test_two_replicas_that_apply_the_same_agree_in_every_reply() -> None:
    dice = random.Random(7)
    machines = StateMachine(RULES), StateMachine(RULES)
    at_ms = START_MS
    for index in range(1, 200):
        at_ms += dice.choice([0, 1, 40, 200])
        data = some_entry(dice, machines[0], at_ms)
        first, second = (machine.apply(index, data, wants_events=True) for machine in machines)
        assert first.events == second.events
        for one, other in zip(results_in(first), results_in(second), strict=True):
            assert (plain(one.reply), one.events) == (plain(other.reply), other.events)
        assert machines[0].running_hash == machines[1].running_hash
    assert visible(machines[0]) == visible(machines[1])


def small_bus() -> StateMachine:
    machine = StateMachine(Rules())
    builder = BatchBuilder(1)
    for command in (
        XAdd(b"s", body(b"x"), producer=b"p", idempotent_id=b"i"),
        XAdd(b"s", body(b"y")),
        XGroupCreate(b"s", b"g", ID_MIN),
        XReadGroup(b"g", b"ann", (b"s",), (None,)),
        SetString(b"k", b"v", 1000),
        PublishOnce(b"c", 0, b"once", b"key"),
    ):
        builder.add_write(command)
    machine.apply(1, encode_entry(START_MS, [builder.finish(1)]))
    return machine


def slices_of(machine: StateMachine, bytes_max: int = 10_000) -> list[bytes]:
    writer = machine.begin_snapshot()
    return list(iter(lambda: writer.next_slice(bytes_max), None))


def test_every_flipped_bit_is_found() -> None:
    [framed] = slices_of(small_bus())
    for at in range(len(framed)):
        damaged = bytearray(framed)
        damaged[at] ^= 1 << at % 8
        with pytest.raises(DamagedSnapshot):
            restore([bytes(damaged)])


@pytest.mark.full
def test_damage_below_the_checksum_is_found_too() -> None:
    """The writer is wrong, not the disk: all checksums are right."""
    [framed] = slices_of(small_bus())
    payload = framed[FRAME.size :]
    for at in range(len(payload)):
        damaged = bytearray(payload)
        damaged[at] ^= 1 << at % 8
        with pytest.raises(DamagedSnapshot):
            restore([FRAME.pack(len(damaged), xxh3_64_intdigest(bytes(damaged))) + damaged])


def test_a_snapshot_of_before_there_were_keys_is_read_and_its_streams_get_keys() -> None:
    machine = StateMachine(Rules())
    builder = BatchBuilder(1)
    builder.add_run(b"c", 0, [b"implicit"])
    builder.add_run(b"s", 2, [body(b"explicit")] * 3)
    machine.apply(1, encode_entry(START_MS, [builder.finish(1)]))
    restored = restore([as_version_1(slices_of(machine)[0], machine)])
    for name in (b"c", b"s"):
        assert restored.range(name, ID_MIN, ID_MAX) == machine.range(name, ID_MIN, ID_MAX)
    assert restored.query(Keys(b"*"), START_MS) == [b"s"]
    assert restored.store.memory_bytes == machine.store.memory_bytes


def as_version_1(framed: bytes, machine: StateMachine) -> bytes:
    """The first format had no keyspace: neither its records, nor its memory in the totals."""
    payload = framed[FRAME.size :]
    parts: list[bytes] = []
    at = 0
    while at < len(payload):
        kind, size = RECORD.unpack_from(payload, at)
        record = payload[at : at + RECORD.size + size]
        at += len(record)
        if kind == RECORD_HEAD:
            fields = list(HEAD.unpack_from(record, RECORD.size))
            held = machine.keyspace.memory
            fields[0] = MAGIC_WITHOUT_KEYS
            fields[9:11] = fields[9] - held, fields[10] - held
            parts.append(RECORD.pack(kind, size) + HEAD.pack(*fields) + record[RECORD.size + HEAD.size :])
        elif kind == RECORD_END:
            tombstones, chunks, _ = END.unpack_from(record, RECORD.size)
            digest = xxh3_128(b"".join(parts)).digest()
            parts.append(RECORD.pack(kind, size) + END.pack(tombstones, chunks, digest))
        elif kind not in records.RECORDS:
            parts.append(record)
    old = b"".join(parts)
    return FRAME.pack(len(old), xxh3_64_intdigest(old)) + old


def test_a_snapshot_of_a_newer_level_is_refused_and_says_so() -> None:
    machine = StateMachine(Rules())
    machine.store.level = LEVEL + 1
    with pytest.raises(
        DamagedSnapshot, match=f"level {LEVEL + 1} is in force, and this release knows levels up to {LEVEL}: install"
    ):
        restore(slices_of(machine))
