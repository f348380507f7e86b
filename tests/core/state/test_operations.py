"""Keyspace commands in the log: what goes in comes out; what is damaged, unknown or hostile is refused."""

from __future__ import annotations

from types import SimpleNamespace
from typing import NamedTuple, get_type_hints

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus.commands import (
    FACTS,
    Del,
    FlushDatabase,
    HooksSent,
    LongTransaction,
    Publish,
    PublishRuns,
    SetString,
    Transaction,
    Trim,
    XAck,
    XAdd,
    XAddCapped,
    XDel,
    XRange,
    XReadGroup,
)
from riverbus.core.handlers.atomic import PARTS
from riverbus.core.model.levels import DATABASES_AND_SCRIPTS
from riverbus.core.state import execute
from riverbus.core.state import operations as codes
from riverbus.core.state.entries import DamagedEntry, UnknownEntry, decode_batch, encode_entry
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import CODES, TYPES
from riverbus.core.state.streams import deliveries
from riverbus.messages import ID_MAX, ID_MIN, MessageId, Reply
from tests.core.state.batches import BatchBuilder, decode_command, encode_command
from tests.core.state.shard import Shard, body, ids

EXAMPLES = [
    XAdd(b"s", body(b"x"), MessageId(5, 2**64 - 1), True, True, Trim(maxlen=3), b"p", b"i"),
    XAddCapped((b"s", b"t"), (body(b"x"), body(b"")), (1, 100), 5, 0),
    PublishRuns((b"c", b"d"), b"p", 7, ([b"1", b""], [b"3"])),
    XAck(b"s", b"g", ids("1-1 2-0")),
    XReadGroup(b"g", b"c", (b"s", b"t"), (None, ID_MAX), 5, 0, True, 7),
    SetString(b"k", b"v" * 1000, -5, True),
    Transaction(((b"k", 7),), (Del((b"k",)), Publish(b"c", 0, [b"1", b"2"]), XRange(b"s", ID_MIN, ID_MAX, None, True))),
]


@pytest.mark.parametrize("command", EXAMPLES, ids=lambda command: type(command).__name__)
def test_a_command_comes_out_of_the_log_as_it_went_in(command: NamedTuple) -> None:
    builder = BatchBuilder(1)
    builder.add_run(b"c", 0, [b"before"])
    builder.add_write(command)
    builder.add_run(b"c", 0, [b"after"])
    batch = decode_batch(builder.finish(3))
    [op] = [op for op in batch.ops if isinstance(op, tuple)]
    assert op == command
    assert type(op) is type(command)
    assert batch.ops[1] is op


def test_every_command_has_a_code_of_its_own() -> None:
    assert len(TYPES) == sum(facts.log is not None for facts in FACTS.values())


def test_every_command_of_the_log_is_carried_out_as_its_code_says() -> None:
    assert execute.WRITES.keys() | execute.READS.keys() == CODES.keys() - {LongTransaction}
    assert not execute.WRITES.keys() & execute.READS.keys()
    assert {CODES[command] in codes.ONLY_IN_TRANSACTIONS for command in execute.READS} == {True}
    assert {CODES[command] in codes.ONLY_IN_TRANSACTIONS for command in execute.WRITES.keys() - {Publish}} == {False}


def test_a_command_that_may_run_on_a_draft_asks_for_no_more_than_a_draft_has() -> None:
    functions = execute.WRITES | execute.READS
    assert {get_type_hints(functions[kind])["space"] for kind in PARTS} == {BaseKeyspace}


def test_no_command_is_carried_out_by_two_functions(monkeypatch: pytest.MonkeyPatch) -> None:
    def another_xack(space: Keyspace, command: XAck) -> Reply:
        return 0

    monkeypatch.setattr(execute, "_MODULES", (deliveries, SimpleNamespace(another_xack=another_xack)))
    with pytest.raises(AssertionError, match="XAck must have one handler"):
        execute._by_type(2)


@pytest.mark.parametrize("command", EXAMPLES, ids=lambda command: type(command).__name__)
def test_no_cut_or_changed_byte_does_more_than_raise(command: NamedTuple) -> None:
    code, fields = encode_command(command)
    for at in range(min(len(fields), 200)):
        with pytest.raises(DamagedEntry):
            decode_command(code, fields[:at])
        changed = bytearray(fields)
        for bit in (1, 0x80):
            changed[at] ^= bit
            try:
                decode_command(code, bytes(changed))
            except DamagedEntry, UnknownEntry:
                pass


@pytest.mark.parametrize(
    "fields",
    [
        (b"s", [[-1, 0]]),
        (b"s", [[0, -1]]),
        (b"s", [[2**64 - 1, 0], [0, -5]]),
        (b"x" * 16_403, [[1, 1]]),
        (b"s", [[1]]),
        (b"s",),
        (b"s", b"1-1"),
        ("s", [[1, 1]]),
    ],
)
def test_what_no_session_sends_is_refused(fields: object) -> None:
    with pytest.raises(DamagedEntry):
        decode_command(CODES[XDel], msgspec.msgpack.encode(fields))


@pytest.mark.parametrize(
    "parsed",
    [
        XAdd(b"s", b"not fields"),
        XAdd(b"s", body(b"x"), trim=Trim()),
        XAdd(b"s", body(b"x"), trim=Trim(maxlen=1, minid=ID_MIN)),
        XAdd(b"s", body(b"x"), trim=Trim(maxlen=-1)),
        XAdd(b"s", body(b"x"), trim=Trim(maxlen=1, references="some")),
        XAddCapped((b"s", b"s"), (body(b"x"), body(b"x") + b"!"), (1, 1), 5, 0),
        XAddCapped((b"s", b"s" * 20_000), (body(b"x"),) * 2, (1, 1), 5, 0),
        XAddCapped((b"s",), (body(b"x"),), (-1,), 5, 0),
        XAddCapped((b"s",), (body(b"x"),), (1,), -1, 0),
        XAddCapped((b"s",), (body(b"x"),), (1,), 5, -1),
        PublishRuns((b"c", b"d"), b"p", 7, ([b"1"], [])),
        PublishRuns((), b"p", 7, ()),
        XReadGroup(b"g", b"c", (b"s",), (None,), -1),
        SetString(b"k", b"v", command="x" * 100),
    ],
)
def test_fields_that_make_no_sense_are_refused(parsed: NamedTuple) -> None:
    with pytest.raises(DamagedEntry):
        decode_command(*encode_command(parsed))


def test_what_a_newer_node_wrote_is_told_apart_from_damage() -> None:
    with pytest.raises(UnknownEntry):
        decode_command(255, b"\x90")
    code, fields = encode_command(XDel(b"s", ()))
    with pytest.raises(UnknownEntry):
        decode_command(code, msgspec.msgpack.encode([*msgspec.msgpack.decode(fields), 1]))
    for number, error in ((255, UnknownEntry), (CODES[XDel], DamagedEntry)):
        builder = BatchBuilder(1)
        builder.add_encoded(number, b"\x90")
        with pytest.raises(error):
            decode_batch(builder.finish(1))


def test_until_an_upgrade_is_finished_the_log_takes_what_the_release_before_knows_and_no_more() -> None:
    assert codes.refusal_at(DATABASES_AND_SCRIPTS - 1, HooksSent((1,))) is None
    assert codes.refusal_at(DATABASES_AND_SCRIPTS - 1, FlushDatabase()) is not None
    assert codes.refusal_at(DATABASES_AND_SCRIPTS, FlushDatabase()) is None


def test_reads_and_transactions_have_their_places() -> None:
    read = XRange(b"s", ID_MIN, ID_MAX, None, False)
    with pytest.raises(DamagedEntry):
        decode_command(*encode_command(read))
    nested = Transaction((), (Transaction((), ()),))
    with pytest.raises(DamagedEntry):
        decode_command(*encode_command(nested))


@settings(max_examples=300, deadline=None)
@given(code=st.sampled_from(sorted(TYPES)), fields=st.binary(max_size=40), depth=st.integers(0, 1))
def test_any_bytes_are_a_command_or_an_error(code: int, fields: bytes, depth: int) -> None:
    try:
        if depth:
            [command] = decode_command(
                CODES[Transaction], msgspec.msgpack.encode(((), [(code, msgspec.Raw(fields))]))
            ).commands
        else:
            command = decode_command(code, fields)
    except DamagedEntry, UnknownEntry:
        return
    assert isinstance(command, codes.TYPES[code])


def test_a_damaged_command_changes_nothing(shard: Shard) -> None:
    shard.add(b"s", "1-0")
    before = shard.machine.running_hash
    builder = BatchBuilder(1)
    builder.add_write(XDel(b"s", ids("1-0")))
    builder.add_encoded(CODES[XDel], b"\x90")
    with pytest.raises(DamagedEntry):
        shard.machine.apply(shard.machine.applied_index + 1, encode_entry(1, [builder.finish(1)]))
    assert shard.machine.running_hash == before
    assert shard.machine.length(b"s") == 1
