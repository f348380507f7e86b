"""A small command does not hold up a node because the data that it touches is large."""

from __future__ import annotations

import tracemalloc
from itertools import combinations
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.commands import GetEx, SetString, XAdd, XInfoStream
from riverbus.commands.fields import encode_fields
from riverbus.core.state.keys.key import PIECE_BYTES, StringKey
from riverbus.core.state.machine import StateMachine
from riverbus.limits import MIB, OUTBOX_REPLIES_BYTES_MAX, READ_GROUP_BYTES_MAX
from tests.core.churn import Client, Node
from tests.faults.churn import request

LARGE = "x" * MIB


def send(node: Node, client: Client, data: bytes) -> None:
    node.turn(lambda: client.send(data))
    while client.session.pipeline.has_backlog or client.session.commands_in_flight:
        node.turn()


def node_with(*commands: bytes) -> tuple[Node, Client]:
    node = Node(10**7, 10**6, shards=1)
    client = Client(node)
    for command in commands:
        send(node, client, command)
    assert not node.counts["errors"]
    return node, client


def work_by_step(node: Node, client: Client, data: bytes) -> list[int]:
    """Sends commands that must succeed. Returns the work of each step of their entries."""
    step, works = StateMachine.step, []

    def measuring(machine: StateMachine, *arguments):
        before = machine.keyspace.work if machine.paused else 0
        applied = step(machine, *arguments)
        works.append(machine.keyspace.work - before)
        return applied

    with patch.object(StateMachine, "step", measuring):
        send(node, client, data)
    assert not node.counts["errors"]
    assert not node.engine.shards[0].route.pending_bytes
    return works


def steps_for(node: Node, client: Client, data: bytes) -> int:
    """In how many steps the commands are applied, if a step has the work of copying 1 MiB."""
    with patch.multiple(limits, STEPPED_FROM_WORK=128, STEP_WORK=128):
        return len(work_by_step(node, client, data))


def peak_bytes(node: Node, client: Client, data: bytes) -> int:
    """The most memory that these commands took at a time."""
    tracemalloc.start()
    try:
        send(node, client, data)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "command",
    ["APPEND k y", "GETRANGE k -3 -1", "STRLEN k", "INCR k", "INCRBYFLOAT k 1", "RENAME k l", "SET k v NX"],
)
def test_a_command_on_a_long_string_does_not_copy_it(command: str) -> None:
    node, client = node_with(request("SET", "k", "-" + LARGE))
    assert peak_bytes(node, client, request("APPEND", "k", "y") + request(*command.split())) < MIB / 2


def test_a_string_in_pieces_reads_as_a_whole_and_its_copies_stay_as_they_were() -> None:
    key, whole = StringKey(b"k", 0, 0, b""), b""
    copies = []
    for number, size in enumerate((3, PIECE_BYTES, 0, 2, PIECE_BYTES, PIECE_BYTES, 1, 1)):
        copies.append((key.frozen(), whole))
        key.append(bytes([number]) * size)
        whole += bytes([number]) * size
    places = sorted({max(0, len(value) + by) for _, value in copies for by in (-1, 0, 1, 9)})
    for start, stop in combinations(places, 2):
        assert (key.part(start, stop), key.part(stop, start)) == (whole[start:stop], b"")
    for each, value in [(key, whole), *copies]:
        assert (each.size, each.value, each.size) == (len(value), value, len(value))


def large_pending(ids: list[str]) -> tuple[Node, Client]:
    return node_with(
        request("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM"),
        *[request("XADD", "s", id_, "f", LARGE) for id_ in ids],
        request("XCLAIM", "s", "g", "c", 0, *ids, "FORCE", "JUSTID"),
    )


@pytest.mark.parametrize(
    "command",
    [
        "XCLAIM s g d 0 1-1 JUSTID",
        "XCLAIM s g d 999999 1-1",
        "XAUTOCLAIM s g d 999999 0",
        "XAUTOCLAIM s g d 0 0 JUSTID",
    ],
)
def test_a_claim_does_not_copy_entries_that_it_does_not_hand_out(command: str) -> None:
    node, client = large_pending(["1-1"])
    assert peak_bytes(node, client, request(*command.split())) < MIB / 2
    assert not node.counts["errors"]


@pytest.mark.parametrize(
    "command",
    [
        "GETEX k PERSIST",
        "SET k v NX GET",
        "XCLAIM s g c 0 1-1",
        "XAUTOCLAIM s g c 0 0",
        "XREADGROUP GROUP g c STREAMS s 0",
    ],
)
def test_pipelined_writes_that_answer_with_large_data_get_a_step_each(command: str) -> None:
    node, client = large_pending(["1-1"])
    send(node, client, request("SET", "k", LARGE))
    assert steps_for(node, client, request(*command.split()) * 5) >= 5


@pytest.mark.parametrize(
    "growing",
    [
        request("RENAME", "large", "k"),
        request("MULTI") + request("RENAME", "large", "k") + request("EXEC"),
        request("SELECT", 1) + request("MOVE", "k", 0),
        request("SET", "k", LARGE),
        request("MSET", "j", "v", "k", LARGE),
        request("APPEND", "k", "x" * 2000) * 200,
    ],
    ids=["RENAME", "in a transaction", "MOVE", "SET", "MSET", "APPEND"],
)
def test_data_that_a_write_under_way_brings_counts_as_stored(growing: bytes) -> None:
    node, client = node_with(
        request("SET", "large", LARGE), request("SELECT", 1), request("SET", "k", LARGE), request("SELECT", 0)
    )
    other, before = Client(node), node.engine.host.applied_entries

    def both() -> None:
        other.send(growing)
        client.send(request("GETEX", "k", "PERSIST") * 100)

    node.turn(both)
    send(node, client, b"")
    assert node.engine.host.applied_entries - before >= 5
    assert not node.counts["errors"]
    assert not node.engine.shards[0].route.pending_bytes


def test_data_that_is_gone_counts_no_longer() -> None:
    reads = request("GETEX", "k", "PERSIST") * 5
    node, client = node_with(request("SET", "k", LARGE) + reads, request("DEL", "k"))
    before = node.engine.host.applied_entries
    send(node, client, reads)
    assert node.engine.host.applied_entries - before == 1


def test_claims_of_one_large_entry_among_small_ones_do_not_share_an_entry_by_the_hundred() -> None:
    node, client = large_pending(["1-1"])
    send(node, client, request("XADD", "s", "*", "f", "v") * 2000)
    before = node.engine.host.applied_entries
    send(node, client, request("XAUTOCLAIM", "s", "g", "d", 0, 0, "COUNT", 1) * 100)
    assert node.engine.host.applied_entries - before >= 100 / 16
    assert not node.counts["errors"]


def test_large_strings_that_one_entry_answers_with_are_encoded_in_several_turns(make_node) -> None:
    """A write of another node has made the key large, so this one could not know."""
    node = make_node()
    client = node.connect()
    client.do(SetString(b"k", LARGE.encode()))
    client.session.handle([GetEx(b"k")] * 20)
    node.commit()
    assert client.session.reply_bytes < 10 * MIB
    node.settle()
    assert client.read() == [LARGE.encode()] * 20


def test_long_replies_of_a_pipeline_are_not_all_made_in_one_turn(make_node) -> None:
    node = make_node()
    client = node.connect()
    client.do(XAdd(b"s", encode_fields([b"field"] * 1200)))
    machine = node.machine(b"s")
    with patch.object(type(machine), "query_in_steps", side_effect=machine.query_in_steps) as made:
        client.session.handle([XInfoStream(b"s", False, 0)] * 50)
        most = 0
        for _ in range(50):
            before = made.call_count
            node.release_reads()
            node.end_turn()
            most = max(most, made.call_count - before)
    assert 0 < most <= 8


def test_xclaim_of_too_many_bytes_is_refused_unless_it_asks_only_for_ids() -> None:
    ids = [f"1-{seq}" for seq in range(READ_GROUP_BYTES_MAX // MIB)]
    node, client = large_pending(ids)
    send(node, client, request("XCLAIM", "s", "g", "d", 0, *ids[1:]))
    errors_before = node.counts["errors"]
    send(node, client, request("XCLAIM", "s", "g", "d", 0, *ids))
    assert (errors_before, node.counts["errors"]) == (0, 1)


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_transaction_whose_writes_answer_with_too_many_bytes_is_refused(is_stored: bool) -> None:
    write = request("SET", "k", LARGE)
    node, client = node_with(write if is_stored else b"")
    begin = request("MULTI") + (b"" if is_stored else write)
    for count, errors in ((OUTBOX_REPLIES_BYTES_MAX // MIB + 1, 1), (4, 1)):
        send(node, client, begin + request("GETEX", "k", "PERSIST") * count + request("EXEC"))
        assert node.counts["errors"] == errors


def test_a_transaction_that_reads_too_many_bytes_of_entries_is_refused_as_a_whole() -> None:
    node, client = large_pending(["1-1"])
    reads = request("XINFO", "STREAM", "s") * (OUTBOX_REPLIES_BYTES_MAX // MIB // 2 + 1)  # each has the entry twice
    send(node, client, request("MULTI") + request("SET", "k", "v") + reads + request("EXEC"))
    assert node.engine.machines[0].key_bytes(b"k", 0) is None


def test_a_transaction_that_pops_more_than_a_reply_holds_pops_nothing() -> None:
    count = OUTBOX_REPLIES_BYTES_MAX // MIB + 1
    node, client = node_with(*[request("RPUSH", "list", LARGE)] * count)
    before = node.engine.machines[0].key_bytes(b"list", 0)
    send(node, client, request("MULTI") + request("LPOP", "list") * count + request("EXEC"))
    assert (node.counts["errors"], node.engine.machines[0].key_bytes(b"list", 0)) == (1, before)


def test_xdel_of_an_id_that_does_not_exist_copies_nothing() -> None:
    node, client = node_with(
        request("XADD", "s", "1-1", "f", "v"), *[request("XADD", "s", id_, "f", LARGE) for id_ in ("2-1", "3-1")]
    )
    assert peak_bytes(node, client, request("XDEL", "s", "2-2")) < MIB / 2


@pytest.mark.parametrize("is_made_in_the_pipeline", [False, True])
def test_pipelined_reads_of_large_new_entries_get_a_step_each(is_made_in_the_pipeline: bool) -> None:
    node, client = large_pending(["1-1"])
    groups = [f"late{number}" for number in range(5)]
    making = b"".join([request("XGROUP", "CREATE", "s", group, "0") for group in groups])
    if not is_made_in_the_pipeline:
        send(node, client, making)
        making = b""
    assert (
        steps_for(
            node, client, making + b"".join([request(*f"XREADGROUP GROUP {g} c STREAMS s >".split()) for g in groups])
        )
        >= 5
    )


def test_reads_of_groups_that_have_caught_up_share_an_entry() -> None:
    node, client = large_pending(["1-1"])
    send(node, client, request("XADD", "s", "2-1", "small", "one"))
    send(node, client, request(*["XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"]))
    before = node.engine.host.applied_entries
    send(node, client, request(*["XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"]) * 5)
    assert node.engine.host.applied_entries - before == 1
