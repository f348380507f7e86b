"""The benchmarks work: each runs for a moment against real servers. Their figures are not looked at.

`pytest -m long` runs the rest, which takes two minutes more; so does `make bench`, with figures.
"""

from __future__ import annotations

import shutil
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from benchmarks import chart, fanout, growth, pause, pipelines, publish_channels, run, snapshot
from benchmarks.harness import QUICK, BenchmarkError, Row, find_program
from benchmarks.load import generate
from benchmarks.peers import REDIS, VALKEY, resp_call, riverbus_node
from benchmarks.results import FILE_NAME, Results
from tests.benchmarks.test_load import COUNTED

pytestmark = pytest.mark.variation


def missing(*programs: str) -> list[str]:
    """What the benchmarks say of the peers that this machine doesn't have."""
    errors = []
    for program in programs:
        try:
            find_program(program, "")
        except BenchmarkError:
            errors.append(f"{program} is not on this machine")
    return errors


def test_pauses_are_measured_and_put_on_paper(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert run.main(["--quick", "--out", str(tmp_path), "pause"]) == (1 if missing(REDIS) else 0)
    shown = capsys.readouterr().out
    assert f"retains {QUICK.scaled(pause.RETAINED):,}" in shown
    assert {path.name for path in tmp_path.iterdir()} == {"results.json", "results.md", "results.png"}


@pytest.mark.long
def test_pauses_while_snapshots_are_written_are_measured_for_both(capsys: pytest.CaptureFixture[str]) -> None:
    code = run.main(["--quick", "snapshot"])
    shown = capsys.readouterr().out
    assert code == (1 if missing(REDIS) else 0), shown
    assert f"snapshots {QUICK.scaled(snapshot.RETAINED):,}" in shown


@pytest.mark.long
def test_streams_are_measured_for_both(capsys: pytest.CaptureFixture[str]) -> None:
    code = run.main(["--quick", "streams_group", "pipelines", "one_node"])
    shown = capsys.readouterr().out
    assert code == (1 if missing(REDIS) else 0), shown
    assert "XADD with MAXLEN" in shown
    assert "4 consumers of one group" in shown


@pytest.mark.long
def test_latency_is_measured_for_both(capsys: pytest.CaptureFixture[str]) -> None:
    code = run.main(["--quick", "latency"])
    shown = capsys.readouterr().out
    assert code == (1 if missing("nats-server") else 0), shown
    assert "publish to delivery" in shown


def test_publishers_go_round_all_channels_and_the_subscriber_gets_all(monkeypatch) -> None:
    monkeypatch.setattr(publish_channels, "generate", partial(generate, **COUNTED))
    with riverbus_node() as node:
        assert publish_channels.acked_rate(replace(node, others=node.all), QUICK, publishers=1, window=256)
        lengths = [
            int(resp_call(node.leader, "BUS.LEN", f"bench.{at:03}")[1:]) for at in range(publish_channels.CHANNELS)
        ]
    assert 0 < max(lengths) - 1 <= min(lengths)


def test_each_form_of_pipeline_is_answered_and_a_refusal_is_no_answer() -> None:
    brief = replace(QUICK, seconds=0.02, warmup_seconds=0.0)
    with riverbus_node() as node:
        assert all(pipelines.acked_rate(node.leader, brief, form) for form in pipelines.FORMS.values())
        with pytest.raises(BenchmarkError, match="wrong number"):
            pipelines.acked_rate(node.leader, brief, pipelines.Form("", "XADD stream * field"))


def test_a_run_that_is_ended_early_keeps_what_it_has(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(fanout, "measure", lambda _: [Row("fanout", "a finished row", "/s").take([2], [1])])
    monkeypatch.setattr(pause, "measure", lambda _: sys.exit(1))
    with pytest.raises(SystemExit):
        run.main(["--out", str(tmp_path), "fanout", "pause"])
    assert "a finished row" in (tmp_path / FILE_NAME).read_text()


def test_a_benchmark_that_raises_gets_the_error_and_the_others_go_on(monkeypatch, tmp_path):
    monkeypatch.setattr(fanout, "measure", lambda _: {}["[/a|b]"])
    monkeypatch.setattr(pause, "measure", lambda _: [Row("pause", "a later row", "/s").take([2], [1])])
    monkeypatch.setattr(chart, "plot", lambda *_: None)
    assert run.main(["--out", str(tmp_path), "fanout", "pause"]) == 1
    outcomes = [(row.figure, row.error) for row in Results.load(tmp_path / FILE_NAME).rows]
    assert outcomes == [("Fan-out", "KeyError: '[/a|b]'"), ("a later row", "")]
    assert r"KeyError: '[/a\|b]' |" in (tmp_path / "results.md").read_text()


@pytest.mark.long
def test_pages_are_measured_for_both(capsys: pytest.CaptureFixture[str]) -> None:
    code = run.main(["--quick", "pages"])
    shown = capsys.readouterr().out
    assert code == (1 if missing("centrifugo") else 0), shown
    assert "subscribed again" in shown


def test_an_absent_peer_is_an_error_that_names_the_command(monkeypatch: pytest.MonkeyPatch, is_long) -> None:
    if not is_long:
        monkeypatch.setattr(fanout, "CASES", fanout.CASES[:1])
    which = shutil.which
    monkeypatch.setattr(shutil, "which", lambda name, **path: None if name == VALKEY else which(name, **path))
    rows = fanout.measure(QUICK)
    assert [row.peer_name for row in rows] == [REDIS, VALKEY] * len(fanout.CASES)
    assert all(row.samples_ours for row in rows), rows[0].error
    assert all("`make peers`" in row.error for row in rows if row.peer_name == VALKEY)
    assert all(bool(row.error) == bool(missing(REDIS)) for row in rows if row.peer_name == REDIS)


def test_growth_is_measured_of_each_curve(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(growth, "TURNS", 5)
    assert all(curve.prepare(1_000 if name == "retained" else 3)() > 0 for name, curve in growth.CURVES.items())


def test_an_unknown_name_is_refused() -> None:
    with pytest.raises(SystemExit):
        run.main(["fan-out"])
