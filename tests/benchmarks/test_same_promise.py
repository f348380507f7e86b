"""The rows with peers of the same promise run, and a write counts at Valkey only if enough disks have it."""

from dataclasses import replace

import pytest

from benchmarks import report, same_promise
from benchmarks.application_loads import SET
from benchmarks.applications import compare
from benchmarks.harness import QUICK, BenchmarkError, Row
from benchmarks.peers import VALKEY, VALKEY_SYNCED, riverbus_node
from tests.benchmarks.test_quick import missing


def test_the_readme_shows_whichever_row_against_valkey_is_worst():
    texts = {case.text for case in same_promise.CASES.values() if case.peer == VALKEY_SYNCED}
    assert len(texts) == 6
    on = report.recorded(report.RESULTS)[0]["on"]
    for worst in texts:
        rows = [Row("same_promise", text, "", VALKEY_SYNCED).take([1 if text == worst else 2], [3]) for text in texts]
        assert f"**the worst:** {worst} |" in report.headlines(report.entries_of(rows, on))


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
    row = compare(same_promise.CASES[name], QUICK)
    assert row.ours, row.error
    assert row.ratio or row.error.startswith(tuple(missing(VALKEY, "nats-server"))), row.error
