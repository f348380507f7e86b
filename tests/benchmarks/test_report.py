"""What is published: one complete run, no regression checks, ratios in one direction, and the true worst result."""

from __future__ import annotations

import re
from collections import defaultdict
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from benchmarks import (
    answers,
    applications,
    chart,
    cost_table,
    failures,
    guards,
    model,
    report,
    retained,
    run,
    silent_failures,
)
from benchmarks.harness import FULL, Budget, Pairs, Row
from benchmarks.peers import CENTRIFUGO, NATS_SYNCED, REDIS, VALKEY_SYNCED
from benchmarks.results import FILE_NAME, PUBLISHED, Results, this_machine

MACHINE = Results.load().machine


def a_row(ours: float = 1, peer: float = 2, **fields: object) -> Row:
    return replace(Row("fanout", "a load", "/s", "a peer"), **fields).take([ours], [peer])


def declared_rows() -> list[Row]:
    """Returns the rows of a complete run without starting a server, and therefore without figures."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Pairs, "add", lambda *_: None)
        patch.setattr(retained, "_measured", lambda _: defaultdict(int))
        patch.setattr(answers, "riverbus_nodes", lambda: nullcontext([None]))
        patch.setattr(answers.loads, "distant_seconds", AsyncMock(return_value=1))
        patch.setattr(answers.loads, "waiting_cores", AsyncMock(return_value=0))
        patch.setattr(applications, "this_machine", lambda: MACHINE)
        # The benchmarks of failures do not take their samples through Pairs.
        return [row for name in report.NAMES if name not in report.OWN_SECTIONS for row in run.measure(name, FULL)]


@pytest.fixture(scope="module")
def declared() -> list[Row]:
    return declared_rows()


@pytest.fixture
def published(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """Redirects everything that a complete run publishes to one directory, and replaces the measurements."""
    directory = tmp_path / "published"
    directory.mkdir()
    (directory / "README.md").write_text("<!-- benchmarks.report -->\n<!-- end -->\n")
    monkeypatch.setattr(run, "PUBLISHED", directory)
    monkeypatch.setattr(run, "UNFINISHED", tmp_path / "unfinished")
    monkeypatch.setattr(run, "this_machine", lambda: MACHINE)
    monkeypatch.setattr(run, "measure", lambda name, _: [a_row(benchmark=name)])
    monkeypatch.setattr(report, "PUBLISHED", directory)
    monkeypatch.setattr(report, "README", directory / "README.md")
    monkeypatch.setattr(report, "TITLES", {"fanout": "Fan-out", "pause": "Pauses"})
    monkeypatch.setattr(report, "NAMES", tuple(report.TITLES))
    monkeypatch.setattr(model, "update", lambda: (directory / "model").touch())
    monkeypatch.setattr(chart, "plot", lambda _, path: path.touch())
    return directory


def names_in(directory: Path) -> set[str]:
    return {path.name for path in directory.iterdir()}


def test_a_complete_run_publishes_every_page(published):
    assert run.main([]) == 0
    assert names_in(published) == {"README.md", "results.json", "results.md", "results.png", "model"}
    assert "Worst of 2." in report.README.read_text()


@pytest.mark.parametrize("arguments", [["fanout"], ["fanout", "pause"], ["--quick"]])
def test_any_other_run_publishes_nothing(published, arguments):
    assert run.main(arguments) == 0
    assert names_in(published) == {"README.md"}
    with pytest.raises(SystemExit, match="2"):
        run.main([*arguments, "--out", str(published)])


def test_only_benchmarks_with_an_error_are_repeated_and_the_page_names_them(published, monkeypatch):
    below_floor = a_row(floor=1)
    Results(MACHINE, [below_floor, a_row(benchmark="pause", error="no port")]).save(published / FILE_NAME)
    monkeypatch.setattr(Results, "differences_from_now", lambda _: [])
    assert run.main(["--repeat-errors"]) == 1
    assert Results.load(published / FILE_NAME).rows == [below_floor, a_row(benchmark="pause")]
    assert "ended in an error: *Pauses*." in (published / "results.md").read_text()


@pytest.mark.parametrize("name", ["cpu", "measured", "riverbus"])
def test_errors_are_not_repeated_on_another_machine_or_day_or_with_another_source(published, name):
    Results(this_machine() | {name: "other"}, [a_row(error="no port")]).save(published / FILE_NAME)
    with pytest.raises(SystemExit, match=name):
        run.main(["--repeat-errors"])


def test_a_separate_run_replaces_only_its_own_rows_and_names_its_machine(published, monkeypatch):
    counts = {"owed": 9, "lost": 0, "pause_s": 2.5, "steal_percent": 0}
    monkeypatch.setattr(failures, "drill", lambda *_: dict(counts))
    monkeypatch.setattr(failures, "this_machine", lambda: MACHINE | {"cpu": "another processor"})
    monkeypatch.setattr(report, "TITLES", {"silent_failures": "Silent failures", "fanout": "Fan-out"})
    monkeypatch.setattr(report, "NAMES", tuple(report.TITLES))
    Results(MACHINE, [a_row(benchmark="silent_failures"), a_row()]).save(published / FILE_NAME)
    assert silent_failures.SUITE.main("", ["--publish"]) == 0
    results = Results.load(published / FILE_NAME)
    assert (results.machine, results.rows[-1]) == (MACHINE, a_row())
    assert len(results.rows) == 1 + len(silent_failures.SCENARIOS) * len(silent_failures.SYSTEMS)
    assert "| A server freezes |" + " none, 2.5 s |" * len(silent_failures.SYSTEMS) in report.README.read_text()
    assert (published / "results.md").read_text().count("(another processor)") == 1


def test_an_interrupted_run_keeps_its_rows_but_publishes_nothing(published, monkeypatch):
    def measure(name: str, _: Budget) -> list[Row]:
        if name == "pause":
            raise KeyboardInterrupt
        return [a_row()]

    monkeypatch.setattr(run, "measure", measure)
    with pytest.raises(KeyboardInterrupt):
        run.main([])
    assert names_in(published) == {"README.md"}
    assert Results.load(run.UNFINISHED / FILE_NAME).rows == [a_row()]


def test_the_rows_survive_a_failure_to_render_them(published, monkeypatch):
    monkeypatch.setattr(run, "measure", lambda name, _: [a_row(benchmark=name, figure="[/a]", details={"set": {1}})])
    monkeypatch.setattr(report, "readme_tables", lambda _: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        run.main([])
    assert len(Results.load(published / FILE_NAME).rows) == 2


def test_a_regression_check_fails_the_run_but_is_not_a_result(published, monkeypatch):
    check = a_row(1, 100, figure="a guard", kind="check", floor=1, details={"its detail": 1})
    monkeypatch.setattr(run, "measure", lambda name, _: [a_row(benchmark=name), check])
    assert run.main([]) == 1
    assert "a guard" not in report.README.read_text() + (published / "results.md").read_text()
    assert check in Results.load(published / FILE_NAME).rows


def test_the_mean_of_the_baselines_is_a_regression_check(declared):
    rates = [replace(row, ratio=1) for row in declared if row.benchmark == "applications"]
    assert guards.mean_row(rates, "any processor").kind == "check"


def test_a_reference_has_no_ratio_and_is_never_the_worst():
    results = Results(MACHINE, [a_row(), a_row(1, 100, figure="a variant", kind="reference")])
    assert "| a variant | 1 /s | a peer | 100 /s |\n" in report.results_page(results)
    assert "a variant" not in report.readme_tables(results)


def test_riverbus_is_never_its_own_peer(declared):
    assert [row.figure for row in declared if row.kind == "peer" and "Riverbus" in row.peer_name] == []


def test_every_row_has_its_own_key_and_description(declared):
    assert [row.error for row in declared if row.error or not row.key] == []
    assert len({guards.name_of(row) for row in declared}) == len(declared)
    assert len({row.figure for row in declared}) == len({(row.benchmark, row.key) for row in declared})


def test_no_description_uses_the_benchmarks_shorthand(declared):
    assert [row.figure for row in declared if re.search(r"in flight|\bp\d\d\b|the same|\brooms\b", row.figure)] == []


def test_every_ratio_that_needs_a_floor_has_one(declared):
    assert [guards.name_of(row) for row in declared if guards.needs_baseline(row) and row.floor is None] == []


def test_every_headline_is_measured_and_both_fan_outs_are_headlines(declared):
    names = {(row.benchmark, row.key, row.peer_name) for row in declared if row.kind == "peer"}
    fan_outs = {name for name in names if name[0] == "fanout" and name[2] == REDIS}
    assert fan_outs < set(cost_table.HEADLINES) < names


def test_any_comparison_can_be_the_worst_including_the_response_time_of_posts(declared):
    compared = [row for row in declared if row.kind == "peer" and row.peer_name]
    assert ("pages", "post", CENTRIFUGO) in [(row.benchmark, row.key, row.peer_name) for row in compared]
    for worst in compared:
        loss = (1, 20) if worst.is_more_better else (20, 1)
        rows = [a_row(*loss if row is worst else (1, 1), **_identity(row)) for row in compared]
        _, _, *lines = cost_table.cost_table(rows)
        [line] = [line for line in lines if line.endswith("| 0.05x |")]
        assert re.match(rf"\| \*Worst of \d+\.\* {re.escape(worst.figure)} \|", line)
        assert len(lines) <= 10


def _identity(row: Row) -> dict[str, object]:
    return {name: getattr(row, name) for name in ("benchmark", "figure", "key", "peer_name", "is_more_better")}


def test_the_readme_separates_the_peers_that_sync_to_a_quorum_and_shows_the_worst_of_each_kind():
    ratios = {NATS_SYNCED: 0.8, VALKEY_SYNCED: 0.4, REDIS: 0.1, CENTRIFUGO: 0.2}
    assert cost_table.cost_table([a_row(ratio, 1, peer_name=name) for name, ratio in ratios.items()])[2:] == [
        "| **Peers that also sync to a quorum** |  |  |  |",
        "| *Worst of 2.* a load | 0.4 /s | Valkey (3 servers, synced to disk) | 0.4x |",
        "| **Peers that guarantee less** |  |  |  |",
        "| *Worst of 2.* a load | 0.1 /s | Redis (1 server, memory only) | 0.1x |",
    ]


@pytest.mark.parametrize(
    ("ours", "peer", "is_more_better", "cells"),
    [(54_952, 17_791, True, "| 55,000 /s | a peer | 3.1x |"), (1.88, 0.9, False, "| 1.9 /s | a peer | 0.48x |")],
)
def test_the_readme_rounds_its_figures(ours, peer, is_more_better, cells):
    assert cost_table.cost_table([a_row(ours, peer, is_more_better=is_more_better)])[-1].endswith(cells)


def test_only_the_page_of_results_names_the_repeated_benchmarks():
    results = Results(MACHINE, [a_row(1, 1)], ["fanout"])
    assert "*Fan-out*" in report.results_page(results)
    assert "*Fan-out*" not in report.readme_tables(results)


def test_a_headline_that_failed_stays_in_the_readme():
    benchmark, key, peer = next(iter(cost_table.HEADLINES))
    *_, line = cost_table.cost_table([Row(benchmark, "a load", "/s", peer, key, error="it crashed")])
    assert line.endswith("| **error** |")


@pytest.mark.parametrize(("ours", "peer", "marks"), [(None, None, []), (5, 5, []), (2, 10, ["2"]), (10, 2, ["1"])])
def test_the_side_that_had_too_much_steal_is_marked(ours, peer, marks):
    results = Results(MACHINE, [a_row(steal_ours=ours, steal_peer=peer)])
    page, readme = report.results_page(results), report.readme_tables(results)
    assert re.findall(r"(\d) /s †", page) == marks
    assert ("1 /s †" in readme, "a peer †" in readme) == (marks == ["1"], marks == ["2"])
    assert ("*steal*" in page) == ("*steal*" in readme) == bool(marks)


def test_a_load_stands_once_with_all_its_peers_and_their_errors():
    absent = Row("fanout", "a load", "/s", "another", error="it is missing").take([200], [])
    lines = report.results_page(Results(MACHINE, [a_row(200, 100), absent])).splitlines()
    line = "| a load | 200 /s | a peer<br>another | 100 /s<br>- | 2.00x<br>**error**: it is missing |"
    assert [each for each in lines if "a load" in each] == [line]


@pytest.mark.full
@pytest.mark.parametrize("figures", [([], []), ([0], [0]), ([-1], [2]), ([2], [1])], ids=str)
def test_every_row_is_rendered_whatever_was_measured(declared, tmp_path, figures):
    rows = [replace(row).take(*figures) for row in declared if figures == ([2], [1]) or row.benchmark == "pages"]
    report.render(Results(MACHINE, rows), tmp_path)
    assert (tmp_path / "results.png").stat().st_size < 500_000


@pytest.mark.parametrize("page", [PUBLISHED / f"{name}.md" for name in ("results", "history", "depth")])
def test_each_printed_ratio_is_above_one_only_if_riverbus_is_better(page):
    def number(cell: str) -> float:
        return float(cell.split()[0].replace(",", ""))

    lines = re.findall(r"^\| .+ \| (.+) \| .+ \| (.+) \| ([\d.x<br>]+x) \|$", page.read_text(), re.M)
    assert len(lines) >= 4
    for ours, peers, ratios in lines:
        is_rate = "/s" in ours or "per CPU second" in ours
        for peer, ratio in zip(peers.split("<br>"), ratios.split("<br>"), strict=True):
            expected = number(ours) / number(peer) if is_rate else number(peer) / number(ours)
            assert ratio == f"{expected:.{len(ratio.partition('.')[2]) - 1}f}x", (ours, peer)


def test_the_published_pages_follow_from_the_stored_results():
    results = Results.load()
    assert (PUBLISHED / "results.md").read_text() == report.results_page(results), "run python -m benchmarks.report"
    assert report.readme_tables(results) in report.README.read_text(), "run python -m benchmarks.report"
    rows = [row for row in results.rows if row.benchmark not in report.OWN_SECTIONS]
    assert len({(row.figure, row.ours) for row in rows}) == len({row.figure for row in rows})
