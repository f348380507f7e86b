"""The rows with peers of the same promise run, and a write counts at Valkey only if enough disks have it."""

from dataclasses import replace

import pytest

from benchmarks import same_promise
from benchmarks.application_loads import SET
from benchmarks.applications import compare
from benchmarks.harness import QUICK, BenchmarkError
from benchmarks.peers import VALKEY, riverbus_node
from tests.benchmarks.test_quick import missing


@pytest.mark.variation
@pytest.mark.needs("cc")
def test_a_reply_of_waitaof_with_too_few_disks_voids_the_run():
    def run_with_reply(reply):
        load = replace(SET, commands=(*SET.commands, f"EVAL 'return {reply}' 0"), synced_replicas=1, pipeline=2)
        with load([node], QUICK) as run:
            return run(0.01)

    with riverbus_node() as node:
        assert run_with_reply("{1, 1}").messages > 0
        assert run_with_reply("{1, 2}").messages > 0
        for reply, reason in {"{1, 0}": "0 replicas", "{0, 2}": "0 primary", "1": "not a reply of WAITAOF"}.items():
            with pytest.raises(BenchmarkError, match=reason):
                run_with_reply(reply)


@pytest.mark.long
@pytest.mark.variation
@pytest.mark.needs("cc")
@pytest.mark.parametrize("name", same_promise.CASES)
def test_every_row_is_measured(name):
    row = compare(name, same_promise.CASES[name], QUICK)
    assert row.ours, row.error
    assert row.ratio or row.error.startswith(tuple(missing(VALKEY, "nats-server"))), row.error
