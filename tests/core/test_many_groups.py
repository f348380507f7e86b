"""A small command does not hold up a node because a stream has many groups, consumers or pending entries."""

from __future__ import annotations

import random
from unittest.mock import Mock, patch

import pytest

from riverbus._native import Pending
from riverbus.commands import (
    Command,
    Publish,
    Trim,
    XAdd,
    XClaim,
    XDel,
    XGroupCreate,
    XInfoGroups,
    XLen,
    XPending,
    XRange,
    XReadGroup,
    XTrim,
)
from riverbus.limits import GROUPS_PER_STREAM_MAX
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId
from tests.core.churn import Client, Node
from tests.core.fakes import FakeClient, FakeNode
from tests.core.heavy import ENTRY, MeteredNode
from tests.core.seeds import seeds
from tests.core.test_stored_bytes import node_with, send, steps_for
from tests.faults.churn import request


def requests(*lines: str) -> bytes:
    return b"".join([request(*line.split()) for line in lines])


ADD = requests("XADD s 1-* f v")
GROUPS = requests(*[f"XGROUP CREATE s g{number} 0 MKSTREAM" for number in range(GROUPS_PER_STREAM_MAX)])
IDS = "IDS 64 " + " ".join([f"1-{seq}" for seq in range(64)])


def length_of_stream(node: Node) -> int:
    return node.engine.machines[0].query(XLen(b"s"), 0)


def entries_for(node: Node, client: Client, data: bytes) -> int:
    before = node.engine.host.applied_entries
    send(node, client, data)
    assert not node.counts["errors"]
    assert not node.engine.shards[0].route.pending_bytes
    return node.engine.host.applied_entries - before


@pytest.mark.parametrize(
    "command", ["XDELEX s DELREF IDS 1 5-5", "XACKDEL s g0 ACKED IDS 1 5-5", "XADD s DELREF MAXLEN 0 * f v"]
)
@pytest.mark.parametrize("is_made_in_the_pipeline", [False, True])
def test_writes_that_ask_many_groups_share_a_step_with_few(command: str, is_made_in_the_pipeline: bool) -> None:
    node, client = node_with(b"" if is_made_in_the_pipeline else GROUPS)
    assert steps_for(node, client, (GROUPS if is_made_in_the_pipeline else b"") + requests(command) * 60) >= 12


@pytest.mark.parametrize("command", [f"XDELEX s DELREF {IDS}", f"XACKDEL s g0 DELREF {IDS}", "XTRIM s MAXLEN 0 DELREF"])
def test_a_write_that_asks_many_groups_about_many_ids_is_one_operation_in_several_steps(command: str) -> None:
    node, client = node_with(ADD * 64, GROUPS, requests("XREADGROUP GROUP g0 c STREAMS s >"))
    before = node.engine.host.applied_entries
    assert steps_for(node, client, requests(command)) >= 4
    assert (node.engine.host.applied_entries - before, node.counts["errors"]) == (1, 0)
    assert length_of_stream(node) == 0


@pytest.mark.parametrize("lines", [[f"XDELEX s DELREF {IDS}"], ["MULTI", f"XDELEX s DELREF {IDS}", "EXEC"]], ids=len)
def test_a_write_that_asks_too_many_groups_about_too_many_ids_is_refused(monkeypatch, lines: list[str]) -> None:
    monkeypatch.setattr("riverbus.limits.TRANSACTION_WORK_MAX", 4096)
    node, client = node_with(ADD * 64, GROUPS)
    send(node, client, requests(*lines))
    assert (node.counts["errors"], length_of_stream(node)) == (1, 64)


@pytest.mark.parametrize("is_set_back_in_the_pipeline", [False, True])
def test_reads_of_entries_that_are_pending_already_get_a_step_each(is_set_back_in_the_pipeline: bool) -> None:
    back, read = requests("XGROUP SETID s g 0"), requests("XREADGROUP GROUP g c COUNT 512 STREAMS s >")
    node, client = node_with(ADD * 2048, requests("XGROUP CREATE s g 0"), read * 4)
    if not is_set_back_in_the_pipeline:
        send(node, client, back)
    assert steps_for(node, client, (back if is_set_back_in_the_pipeline else b"") + read * 4) >= 4


def test_deleting_a_consumer_counts_the_pending_entries_of_its_group() -> None:
    node, client = node_with(ADD * 4096, requests("XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"))
    lines = requests("XCLAIM s g d 0 1-0 FORCE JUSTID", "XGROUP DELCONSUMER s g d")
    assert steps_for(node, client, lines * 200) >= 12


def stream_of(count: int) -> tuple[FakeClient, list[MessageId]]:
    client = FakeNode().connect()
    client.do(*[XAdd(b"s", ENTRY)] * count)
    return client, [
        message.id for message in client.node.machine(b"s").stream_view(b"s").range(ID_MIN, ID_MAX, count, False)
    ]


def test_a_trim_does_not_ask_each_group_about_each_id(monkeypatch: pytest.MonkeyPatch) -> None:
    client, ids = stream_of(100)
    client.do(*[XGroupCreate(b"s", b"g%d" % number, ids[-1]) for number in range(10)])
    monkeypatch.delattr(Pending, "find")
    client.do(XTrim(b"s", Trim(0, references="acked")))
    assert client.do(XLen(b"s")) == 0


@pytest.mark.parametrize("seed", seeds(20))
def test_a_trim_keeps_exactly_the_entries_that_groups_need(seed: int) -> None:
    chance = random.Random(seed)
    client, ids = stream_of(20)
    needed: set[MessageId] = set()
    for group in (b"a", b"b", b"c"):
        last, held = chance.choice(ids[15:]), chance.sample(ids, chance.choice((1, 3, 12)))
        client.do(XGroupCreate(b"s", group, last), XClaim(b"s", group, b"c", 0, tuple(held), force=True))
        needed |= {*held, *[id_ for id_ in ids if id_ > last]}
    deleted = chance.sample(ids, 8)
    client.do(XDel(b"s", tuple(deleted)), XTrim(b"s", Trim(0, references="acked")))
    left = client.do(XRange(b"s", ID_MIN, ID_MAX, None, False))
    assert [entry[0] for entry in left] == [id_.to_bytes() for id_ in sorted(needed - set(deleted))]


@pytest.mark.full
@pytest.mark.parametrize("question", [XPending(b"s", b"g0"), XInfoGroups(b"s")])
def test_pipelined_questions_about_many_consumers_or_groups_take_turns(question: Command) -> None:
    node = MeteredNode()
    client = node.connect()
    client.do(XAdd(b"s", ENTRY), *[XGroupCreate(b"s", b"g%d" % number, ID_MIN) for number in range(1000)])
    client.do(Publish(b"s", Kind.XADD, [ENTRY] * 2000, "id"))
    client.do(*[XReadGroup(b"g0", b"c%d" % number, (b"s",), (None,), 1) for number in range(2000)])
    node.turns = 0
    client.do(*[question] * 40)
    assert node.turns >= 10


def test_acknowledgements_that_may_ask_many_groups_share_a_step_with_few() -> None:
    node, client = node_with(GROUPS)
    assert entries_for(node, client, requests("BUS.ACK s g0 1-1") * 60) >= 12


def test_an_acknowledgement_does_not_list_the_pending_entries_of_every_group() -> None:
    reads = [(f"XGROUP CREATE s g{at} 0", f"XREADGROUP GROUP g{at} c STREAMS s >") for at in range(32)]
    node, client = node_with(requests("BUS.RULE SET s COUNT 1"), ADD * 256, *[requests(*both) for both in reads])
    entries, listed = Pending.entries, Mock(side_effect=lambda entry: entry)
    with patch.object(Pending, "entries", lambda *asked: map(listed, entries(*asked))):
        send(node, client, requests("BUS.ACK s g0"))
    assert 0 < listed.call_count < 4 * 256
