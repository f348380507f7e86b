"""Entries pause by the work that their commands have done, and a heavy client does not starve a light one."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import ListPush, RuleSet, SetString, Transaction
from riverbus.core.consensus.replica import count_for_entry
from riverbus.core.local.state import between_entries
from riverbus.core.model.levels import LEVEL
from riverbus.core.state.entries import encode_batch, encode_entry
from tests.core.churn import Client, Node
from tests.core.fakes import FakeNode, error_text
from tests.core.gateway.rig import Home
from tests.core.state.shard import FOREVER, START_MS, machine_at
from tests.core.test_long_transactions import LINES, parsed, transact
from tests.core.test_many_groups import requests
from tests.core.test_stored_bytes import node_with, send, work_by_step
from tests.faults.churn import request

LARGE = "x" * 80_000  # about 10 small writes
SMALL = [f"z{at}" for at in range(200)]
UNEVEN = {
    "LMOVE k k LEFT LEFT": request("RPUSH", "k", LARGE, *SMALL),
    "HGET k f": request("HSET", "k", "f", LARGE, *SMALL),
    "SMEMBERS k": request("SADD", "k", LARGE, *SMALL),
    "ZRANGE k 0 0": request("ZADD", "k", 0, LARGE, *[word for each in SMALL for word in (1, each)]),
    "XRANGE k - + COUNT 1": request("XADD", "k", "*", "f", LARGE) + requests("XADD k * f v") * 200,
    "GETEX k PERSIST": request("SET", "k", LARGE),
}


@pytest.fixture
def short_turns(monkeypatch):
    monkeypatch.setattr(limits, "STEPPED_FROM_WORK", 64)
    monkeypatch.setattr(limits, "STEP_WORK", 32)


@pytest.fixture
def heavy_searches(monkeypatch):
    """A search of 1,000 elements counts as much as one of 256,000."""
    monkeypatch.setattr("riverbus.core.state.collections.lists._COMPARED_PER_WRITE", 1)


@pytest.mark.parametrize("line", UNEVEN)
def test_a_transaction_that_returns_one_large_element_again_and_again_takes_short_steps(short_turns, line):
    node, client = node_with(UNEVEN[line])
    steps = work_by_step(node, client, requests("MULTI", *[line] * 50, "SET done 1", "EXEC"))
    assert len(steps) >= 10
    *others, most = sorted(steps)  # a rehearsal adds all its work in its last step
    assert max(*others, most / (1 + steps.count(0))) < 2 * limits.STEPPED_FROM_WORK
    assert node.engine.machines[0].keyspace.find(b"done")


def test_pauses_change_neither_results_nor_the_hash(monkeypatch):
    writes = parsed("PUBLISH a m", "DEL a b", "XADD t * f v", "MSET a 1 b 2", "PUBLISH c m", "DEL a")
    ops = [*writes, Transaction((), tuple(parsed(*LINES))), *writes]
    data = encode_entry(START_MS, [encode_batch(1, seq, ops) for seq in (1, 2)])
    at_once, pausing = machine_at(LEVEL, FOREVER), machine_at(LEVEL, FOREVER)
    index = at_once.applied_index + 1
    expected = at_once.step(index, data, True)
    monkeypatch.setattr(limits, "STEPPED_FROM_WORK", 1)
    monkeypatch.setattr(limits, "STEP_WORK", 1)
    pauses = 0
    while (applied := pausing.step(index, data, True)) is None:
        pauses += 1
        assert pausing.database_sizes() == {0: (0, 0)}
    assert pauses > 2 * len(LINES)
    assert pausing.running_hash == at_once.running_hash
    for one, other in zip(applied.results, expected.results, strict=True):
        assert (one.events, one.appended.select()) == (other.events, other.appended.select())


def test_nothing_heavy_follows_an_operation_that_the_gate_does_not_hide(short_turns):
    rule = encode_batch(1, 1, [RuleSet(b"*")])
    heavy = encode_batch(1, 2, [Transaction((), (SetString(b"k", b"v"),) * 100)])
    assert count_for_entry([(None, 0, batch) for batch in (heavy, rule, rule, heavy)]) == 3
    for batches, pauses in (([heavy, rule], True), ([rule, heavy], False)):
        machine = machine_at(LEVEL, FOREVER)
        assert (machine.step(machine.applied_index + 1, encode_entry(START_MS, batches), False) is None) == pauses


@pytest.mark.parametrize("search", ["LREM l 0 y", "LPOS l y"])
def test_a_transaction_is_refused_by_the_work_on_what_it_has_written_itself(monkeypatch, search):
    monkeypatch.setattr(limits, "SHORT_WORK_MAX", 2000)
    monkeypatch.setattr(limits, "TRANSACTION_WORK_MAX", 2000)
    client, push = FakeNode().connect(), ListPush(b"l", (b"x",) * 10_000, "rpush")
    assert "as much work" in error_text(transact(client, [push, *parsed(search) * 200]))
    assert client.do(*parsed("EXISTS l")) == 0
    assert len(transact(client, [push, *parsed(search) * 10])) == 11


def under_heavy_load(lines: list[str], shards: int = 1) -> Node:
    """For each shard, two clients have pipelined these lines 500 times, with its long list for L."""
    node = Node(10**7, 10**6, shards=shards)
    names = {node.engine.shard_of(name.encode()): name for name in "abcdefgh"}
    for name in names.values():
        send(node, Client(node), request("RPUSH", name, *["x"] * 1000))
    for name in [*names.values()] * 2:
        pipeline = requests(*[line.replace(" L ", f" {name} ") for line in lines]) * 500
        node.turn(lambda data=pipeline: Client(node).send(data))
    return node


def removed(node: Node) -> int:
    space = node.engine.machine(b"h").keyspace
    with space.store.between_steps():
        return 1000 - len(space.find(b"h").items)


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize(
    "heavy", [["LREM L 1 x"], ["MULTI", "LREM L 1 x", "LREM L 1 x", "EXEC"]], ids=["alone", "MULTI"]
)
def test_light_clients_wait_for_few_of_the_heavy_writes_that_others_have_pipelined(heavy_searches, heavy, shards):
    node = under_heavy_load(heavy, shards)
    light = Client(node)
    for lines in (["SET k v"], ["GET k"], ["KEYS *"], ["LPOP q"], ["WATCH k"], ["MULTI", "GETDEL k", "EXEC"]):
        before = removed(node)
        send(node, light, requests(*lines))
        assert removed(node) - before <= 24, lines
    assert 0 < removed(node) < 100
    assert not node.counts["errors"]


def test_a_heavy_client_of_a_gateway_does_not_starve_a_light_one(heavy_searches):
    home = Home()
    linked = home.add_gateway()
    heavy, light = linked.connect(), linked.connect()
    heavy.do("RPUSH l" + " x" * 5000)
    heavy.send(*["LREM l 1 x"] * 100)
    for _ in range(10):
        linked.turn()
        home.end_turn()
    light.send("RPUSH l y", "LLEN l")
    home.advance(1)
    pushed, length = light.read()
    assert 4985 < length <= pushed < 5001
    assert heavy.read() == [1] * 100


def test_tasks_and_ticks_find_all_gates_open_while_entries_pause_back_to_back(heavy_searches):
    node = under_heavy_load(["MULTI", *["LREM L 1 y"] * 3, "EXEC"], shards=2)
    costs = iter([limits.TURN_BUDGET_US] * 3)
    node.engine.registry.spawn(between_entries(node.engine.registry, costs))
    gated_ticks = []
    for _ in range(120):
        node.turn()
        gated_ticks.append(node.engine.shards[0].replica.gated_ticks)
    assert next(costs, None) is None
    assert 0 < max(gated_ticks) <= 2 * limits.GATED_TICKS_MAX


def test_a_pipeline_of_light_writes_that_are_not_plain_takes_few_entries():
    node, client = node_with()
    before = node.engine.host.applied_entries
    send(node, client, requests("LPOP missing") * 250)
    assert node.engine.host.applied_entries - before <= 4
