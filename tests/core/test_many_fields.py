"""A small command does not hold up a node because the entries that it reads have very many fields."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

import pytest

from riverbus._native import RespEncoder
from riverbus.commands.fields import decode_fields, encode_fields, field_count
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.sessions.long_replies import StreamingEncoder
from riverbus.limits import COPIED_FIELDS_MAX, MIB
from riverbus.messages import XADD, Entries, EntryRun, MessageId, Reply
from tests.core.churn import RESP2, Client, Node
from tests.core.test_many_groups import requests
from tests.core.test_stored_bytes import node_with, send
from tests.faults.churn import request

FIELDS = 16_000
WIDE = request("XADD", "s", "2-*", *["a"] * FIELDS)
GROUP = requests("XGROUP CREATE s g 1-9999 MKSTREAM")
IDS = " ".join([f"2-{seq}" for seq in range(12)])
PENDING = requests(f"XCLAIM s g c 0 {IDS} FORCE JUSTID")


def fields_by_turn(monkeypatch: pytest.MonkeyPatch, node: Node) -> Counter[float]:
    """From now on: the names and values that were taken out of entries in each turn."""
    counts = Counter[float]()

    def counted(body: bytes) -> list[bytes]:
        fields = decode_fields(body)
        counts[node.now] += len(fields)
        return fields

    def fields_in(reply: Reply) -> int:
        if isinstance(reply, EntryRun):
            return sum(map(field_count, reply.bodies)) if reply.kind == XADD else 0
        return sum(map(fields_in, reply)) if isinstance(reply, list | tuple) else 0

    def written(encoder: RespEncoder, reply: Reply) -> bytes:
        counts[node.now] += fields_in(reply)
        return RespEncoder.encode(encoder, reply)

    def written_within(encoder: RespEncoder, reply: Reply, bytes_max: int) -> bytes | None:
        return RespEncoder.encode_within(encoder, reply, bytes_max) and written(encoder, reply)

    monkeypatch.setattr("riverbus.wire.redis.encoders.Resp2Encoder.encode_within", written_within)
    monkeypatch.setattr("riverbus.core.state.entries.decode_fields", counted)
    monkeypatch.setattr("riverbus.wire.redis.encoders.Resp2Encoder.encode", written)
    return counts


@pytest.mark.parametrize(
    "commands",
    [
        requests("XCLAIM s g c 0 2-0") * 12,
        requests("XAUTOCLAIM s g c 0 0 COUNT 1") * 12,
        requests("XREADGROUP GROUP g c COUNT 1 STREAMS s 0") * 12,
        requests("XREADGROUP GROUP g c STREAMS s 0"),
        requests(f"XCLAIM s g c 0 {IDS}"),
        requests("XRANGE s 2 +"),
        requests("XREAD COUNT 1 STREAMS" + " s" * 12 + " 1-9999" * 12),
    ],
    ids=["XCLAIMs", "XAUTOCLAIMs", "own entries", "all own entries", "XCLAIM of all", "XRANGE", "XREAD"],
)
def test_wide_entries_among_narrow_ones_are_read_in_several_turns(
    monkeypatch: pytest.MonkeyPatch, commands: bytes
) -> None:
    node, client = node_with(requests("XADD s 1-* f v") * 2000, WIDE * 12, GROUP, PENDING)
    counts = fields_by_turn(monkeypatch, node)
    send(node, client, commands)
    assert (counts.total(), node.counts["errors"]) == (12 * FIELDS, 0)
    assert max(counts.values()) <= 2 * COPIED_FIELDS_MAX


@pytest.mark.parametrize("command", ["XAUTOCLAIM s g c 0 0", "XREADGROUP GROUP g c CLAIM 0 STREAMS s >"])
def test_a_command_that_may_leave_entries_over_takes_few_wide_ones(
    monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    node, client = node_with(WIDE * 12, GROUP, PENDING)
    counts = fields_by_turn(monkeypatch, node)
    send(node, client, requests(command))
    assert counts.total() == COPIED_FIELDS_MAX // FIELDS * FIELDS


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_transaction_whose_writes_answer_with_too_many_fields_is_refused(is_stored: bool, monkeypatch) -> None:
    monkeypatch.setattr("riverbus.limits.TRANSACTION_WORK_MAX", 4096)
    node, client = node_with(GROUP, WIDE if is_stored else b"")
    begin = request("MULTI") + (b"" if is_stored else WIDE)
    for count in (12, 2):
        send(node, client, begin + requests("XCLAIM s g c 0 2-0 FORCE") * count + request("EXEC"))
        assert node.counts["errors"] == 1


@pytest.mark.parametrize("are_new", [False, True])
def test_a_reply_with_few_entries_of_many_fields_is_encoded_in_steps(are_new: bool) -> None:
    fields = [b"a"] * FIELDS
    reply: Reply = [[b"1-1", list(fields)] for _ in range(12)]
    if are_new:
        reply = Entries((EntryRun(MessageId(1, 1), XADD, [encode_fields(fields)] * 12),))
    expected = RESP2.encode(reply)
    made, steps = [], 0

    def encode():
        made.append((yield from StreamingEncoder(RESP2, 0, lambda _: None).encode(reply)))

    task = encode()
    while not RunQueue().advance(task):
        steps += 1
    assert steps >= 3
    assert RESP2.encode(made[0]) == expected


def test_pipelined_questions_about_a_stream_of_one_wide_entry_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    node, client = node_with(request("XADD", "s", "*", *["a"] * 65_000))
    counts = fields_by_turn(monkeypatch, node)
    send(node, client, requests("XINFO STREAM s") * 4)
    assert max(counts.values()) <= counts.total() / 2


@pytest.mark.parametrize("entry", [WIDE, request("XADD", "s", "*", "f", "x" * MIB)], ids=["fields", "bytes"])
def test_reads_that_one_large_entry_wakes_take_turns(monkeypatch: pytest.MonkeyPatch, entry: bytes) -> None:
    node, client = node_with()
    readers = [Client(node) for _ in range(24)]
    for reader in readers:
        reader.send(requests("XREAD BLOCK 0 STREAMS s 0"))
    while node.engine.registry.blocked.count < len(readers):
        node.turn()
    counts = fields_by_turn(monkeypatch, node)
    node.turn(lambda: client.send(entry))
    blocked = [len(readers)]
    for _ in range(50):
        blocked.append(node.engine.registry.blocked.count)
        node.turn()
    assert blocked[-1] == 0
    assert max(before - after for before, after in pairwise(blocked)) <= len(readers) / 2
    assert counts.total() == (FIELDS if entry is WIDE else 2), "it is encoded once"
    assert not node.counts["errors"]
