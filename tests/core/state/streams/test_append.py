"""Appends to streams, and their trims."""

from __future__ import annotations

import struct
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import most_fields
from riverbus.commands import (
    BusAck,
    Del,
    Expire,
    FlushAll,
    PublishRuns,
    Rename,
    SetString,
    Trim,
    XAdd,
    XAddCapped,
    XGroupCreate,
    XSetId,
    XTrim,
)
from riverbus.commands.fields import DamagedFields, decode_fields
from riverbus.core.model.rules import Rules
from riverbus.core.state.operations import AnyCommand
from riverbus.messages import PUBLISH, SEQ_MAX, XADD, MessageId
from tests.core.seeds import seeds
from tests.core.state.batches import BatchBuilder, results_in
from tests.core.state.shard import Shard, body

NAMES = [b"a", b"b", b"", b"long" * 50]


def something_else(dice: Random, at_ms: int) -> list[AnyCommand]:
    name = dice.choice(NAMES)
    id_ = MessageId(dice.choice([5, at_ms, at_ms + 30, SEQ_MAX]), dice.choice([0, SEQ_MAX - 2]))
    choices: list[list[AnyCommand]] = [
        [Del((name,))],
        [Del((name,)), XAdd(name, body(b"below the floor"), MessageId(5, 0))],
        [SetString(name, b"text", 20)],
        [Expire(name, dice.choice([1, 20, 10**6]), is_absolute=False)],
        [Rename(name, dice.choice(NAMES))],
        [XAdd(name, body(b"x"), id_)],
        [XSetId(name, id_, dice.choice([None, 77]))],
        [XTrim(name, Trim(dice.choice([0, 3])))],
        [XGroupCreate(name, b"g", None), BusAck(name, b"g", ())],
        [FlushAll()],
    ]
    return dice.choice(choices)


def some_batch(dice: Random, at_ms: int, is_bundled: bool) -> BatchBuilder:
    builder = BatchBuilder(1)
    for _ in range(dice.randint(1, 3)):
        for command in something_else(dice, at_ms) if dice.random() < 0.25 else ():
            builder.add_write(command)
        count = dice.choice([1, 4, 20])
        keys, nodes = dice.choices(NAMES, k=count), dice.choices([1, 3, 10], k=count)
        bodies = [body(dice.randbytes(size)) for size in dice.choices([0, 100, 3000], [3, 9, 2], k=count)]
        maxlen, limit = dice.choice([0, 1, 7, 30, 2**63 - 1]), dice.choice([0, 0, 2, 15])
        if dice.random() < 0.4:
            for key, each in zip(keys, bodies, strict=True):
                builder.add_run(key, dice.choice([XADD, XADD, PUBLISH]), [each] * dice.choice([1, 1, 3]))
        elif is_bundled:
            builder.add_write(XAddCapped(tuple(keys), tuple(bodies), tuple(nodes), maxlen, limit))
        else:
            for key, each, node in zip(keys, bodies, nodes, strict=True):
                builder.add_write(XAdd(key, each, trim=Trim(maxlen, None, True, limit, node_entries=node)))
    return builder


def disk_number_of(seed: int, is_bundled: bool) -> list[object]:
    """All that can be seen of a shard, with snapshots that are written meanwhile."""
    dice, seen, writer = Random(seed), list[object](), None
    shard = Shard(Rules(shard_bytes_max=dice.choice([40_000, 10**9])))
    machine = shard.machine
    for index in range(80):
        shard.at_ms += dice.choice([0, 0, 1, 20])
        applied, events = shard.apply(some_batch(dice, shard.at_ms, is_bundled)), []
        for result in results_in(applied):
            seen += result.reply if isinstance(result.reply, list) else [result.reply]
            events += result.events
        seen += applied.results[0].appended.select()
        seen += [*events, *applied.events, machine.store.memory_bytes, *(machine.version(name, 0) for name in NAMES)]
        if index % 5 == 0 and not machine.keyspace.flushed:
            while writer is not None and (framed := writer.next_slice(10**5)) is not None:
                seen.append(framed)
            machine.running_hash = bytes(16)  # it covers the bytes of the entries, which differ
            writer = machine.begin_snapshot()
    return seen


@pytest.mark.parametrize("seed", seeds(40))
def test_the_bundles_of_old_logs_do_what_single_commands_do(seed: int) -> None:
    assert disk_number_of(seed, is_bundled=True) == disk_number_of(seed, is_bundled=False)


@given(st.integers(1, 30), st.integers(0, 9), st.integers(0, 30), st.integers(0, 20), st.integers(1, 8))
def test_an_approximate_trim_takes_whole_nodes(length: int, gone: int, maxlen: int, limit: int, node: int) -> None:
    shard = Shard()
    shard.publish(b"s", *[body(b"x")] * (gone + length), kind=XADD)
    shard.do(XTrim(b"s", Trim(length)))
    ends = [count for count in range(length + 1) if count in (0, length) or (gone + count) % node == 0]
    expected = max(count for count in ends if count <= min(max(0, length - maxlen), limit or length))
    assert shard.do(XTrim(b"s", Trim(maxlen, None, True, limit, node_entries=node))) == expected


@pytest.mark.parametrize("short", ["keys", "bodies", "nodes"])
def test_lists_of_different_lengths_end_with_the_shortest(short: str) -> None:
    shard, command = Shard(), XAddCapped((b"s",) * 5, (body(b"x"),) * 5, (1,) * 5, 100, 0)
    shard.do(command._replace(**{short: getattr(command, short)[:3]}))
    assert shard.machine.length(b"s") == 3


@pytest.mark.parametrize(("channels", "runs"), [(0, 2), (2, 3), (3, 2)])
def test_so_do_those_of_numbered_runs(channels: int, runs: int) -> None:
    shard = Shard()
    for _ in range(2):
        shard.do(PublishRuns((b"s",) * channels, b"producer", 0, ([b"x"],) * runs))
        assert shard.machine.length(b"s") == min(channels, runs)


@given(st.lists(st.integers(0, 2) | st.just(2**32 - 1), max_size=4), st.binary(max_size=4))
def test_the_native_check_of_a_body_agrees_with_its_reader(numbers: list[int], rest: bytes) -> None:
    for count in (0, 1, 2, 4, 2**32 - 2):
        for end in range(len(rest) + 1):
            data = struct.pack(f"<{1 + len(numbers)}I", count, *numbers) + rest[:end]
            try:
                decode_fields(data)
            except DamagedFields:
                with pytest.raises(ValueError, match="do not fit"):
                    most_fields((body(b"sound"), data))
            else:
                assert most_fields((data, body(b"sound"))) == count
