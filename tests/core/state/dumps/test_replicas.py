"""Restored keys are the same on all replicas, in memory and on disk, among any other commands."""

from random import Random

import pytest

from riverbus import commands as c
from riverbus._native import Volume
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.model.shortages import STORED_FULL
from tests.core.state.dumps.samples import SAMPLES, stored_payloads
from tests.core.state.dumps.test_unpacking import node, payload_of, unpacked
from tests.core.state.shard import Shard, body
from tests.core.state.test_on_disk import PLENTY, Restless

STREAMS = [name for name, lines in SAMPLES.items() if lines.startswith("X")]
DUMP = c.DumpKey(b"k")


def rules_with(**fields):
    return Rules(default=ChannelRule("*", **fields))


@pytest.mark.parametrize(("storage", "streams"), [("memory", "apart"), ("disk", "shared")])
def test_a_replica_that_flushes_and_restarts_has_the_same_keys(tmp_path, storage, streams):
    dice = Random(1)
    rules = rules_with(storage=storage, streams=streams)
    shard = Shard(rules)
    other = Restless(dice, Volume.open(tmp_path, 1 << 20, 1), rules)
    payloads = stored_payloads()
    restores = [unpacked(payloads["redis-8.8", name]) for name in ("text", "zset", *STREAMS)]
    others = [c.XAdd(b"k", body(b"v")), c.Del((b"k",)), c.FlushAll(), c.PublishOnce(b"k", 0, b"message", b"")]
    shard.do(c.StoredShare(PLENTY))
    other.apply(shard.entries[-1])
    on_disk = set()
    for _ in range(40):
        restore = dice.choice(restores)._replace(terms=c.RestoreTerms(dice.choice((0, 15)), replaces=True))
        shard.at_ms += 10
        shard.do(dice.choice([restore, c.Transaction((), (DUMP, restore, DUMP)), dice.choice(others)]))
        other.apply(shard.entries[-1])
        other.machine.invariants()
        assert other.machine.running_hash == shard.machine.running_hash
        assert other.machine.query(DUMP, shard.at_ms) == shard.ask(DUMP)
        on_disk.add(getattr(shard.machine.keyspace.find(b"k"), "is_on_disk", False))
    assert any(on_disk) == (storage == "disk")


def test_a_stream_is_reported_to_gateways_though_no_events_are_wanted(shard):
    shard.do(unpacked(payload_of(15, 1, node(1), 1, 1, 0, 0)))
    assert ("g", "restore", b"k") in Shard().machine.apply(1, shard.entries[0]).changes


def test_a_full_disk_refuses_a_stream():
    shard = Shard(rules_with(storage="disk"))
    shard.do(c.StoredShare(1))
    restore = unpacked(payload_of(15, 1, node(1), 1, 1, 0, 0))
    assert [shard.do(restore), shard.do(restore._replace(key=b"more"))] == ["OK", STORED_FULL.text]


@pytest.mark.parametrize("items", [(1, 20_000, bytes(20_000)), (15, 1, node(*range(1, 8001)), 8000, 8000, 0, 0)])
def test_a_large_value_is_applied_in_steps(shard, items):
    shard.do(unpacked(payload_of(*items)))
    machine = Shard().machine
    pauses = 0
    while machine.step(1, shard.entries[0], False) is None:
        pauses += 1
    assert pauses >= 4
    assert machine.running_hash == shard.machine.running_hash
