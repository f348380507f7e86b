"""A row's verdict, ratio and files, without any server."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from benchmarks import harness, report
from benchmarks.harness import QUICK, BenchmarkError, Row, interleave

ON = report.recorded(report.RESULTS)[0]["on"]


def a_row(**fields: Any) -> Row:
    return Row("fanout", "to 10", "deliveries/s", "redis", **fields)


@pytest.mark.parametrize(("ours", "verdict"), [(50.0, "below floor"), (90.0, "floor"), (120.0, "aim"), (121.0, "aim")])
def test_a_ratio_is_judged_by_floor_and_aim(ours: float, verdict: str) -> None:
    row = a_row(floor=0.8, aim=1.2).take([ours], [100.0])
    assert row.verdict == verdict


@pytest.mark.parametrize(("ours", "verdict"), [(30.0, "below floor"), (25.0, "floor"), (4.0, "aim")])
def test_a_bound_of_less_is_better_is_judged_by_our_figure(ours: float, verdict: str) -> None:
    row = a_row(judged="ours", is_more_better=False, floor=25, aim=5).take([ours], [1.0])
    assert row.verdict == verdict


def test_a_ratio_is_that_of_the_medians_and_turned_when_less_is_better() -> None:
    assert a_row().take([2.0, 30.0, 4.0], [1.0, 10.0, 1.0]).ratio == 4.0
    assert a_row(is_more_better=False).take([2.0], [8.0]).ratio == 4.0


def test_a_system_that_fails_is_not_asked_again_and_the_others_are_still_measured() -> None:
    asked = []

    def peer(name: str) -> dict[str, float]:
        asked.append(name)
        if name == "redis":
            raise BenchmarkError("it is not on this machine")
        return {"rate": 10.0}

    pairs = interleave(lambda: {"rate": 5.0}, peer, ("redis", "valkey"), replace(QUICK, pairs=3))
    assert asked == ["redis", "valkey", "valkey", "valkey"]
    row = pairs.fill(a_row(floor=1), "rate")
    assert row.samples_ours == [5.0, 5.0, 5.0]
    assert (row.verdict, row.error) == ("error", "it is not on this machine")
    other = pairs.fill(Row("fanout", "to 10", "deliveries/s", "valkey"), "rate")
    assert (other.ratio, other.error) == (0.5, "")


def test_a_row_can_be_compared_with_another_figure_of_its_peer() -> None:
    pairs = interleave(lambda: {"forwarded": 5.0}, lambda _: {"leader": 10.0}, ("redis",), QUICK)
    assert pairs.fill(a_row(), "forwarded", "leader").ratio == 0.5


@pytest.mark.full
def test_a_partial_run_keeps_the_rows_of_other_benchmarks(tmp_path: Path) -> None:
    fanout = a_row(floor=0.8, aim=1.2).take([100.0], [100.0])
    pause = Row("pause", "worst pause", "ms", judged="ours", is_more_better=False, floor=20, aim=8).take([9.0], [4.0])
    report.save([fanout, pause], tmp_path, ON)
    report.amend([a_row(floor=0.8, aim=1.2).take([200.0], [100.0])], tmp_path, ON | {"measured": "a day later"})
    rows = json.loads((tmp_path / "results.json").read_text())["rows"]
    assert [(row["benchmark"], row["ratio"], row["verdict"]) for row in rows] == [
        ("fanout", 2.0, "aim"),
        ("pause", 4.0 / 9.0, "floor"),
    ]
    text = (tmp_path / "results.md").read_text()
    assert "| to 10 | 200 deliveries/s | 100 redis | 2.00x |\n" in text
    assert text.count("Measured on") == 1
    assert (tmp_path / "results.png").stat().st_size < 200_000


def test_the_results_of_two_commits_are_not_mixed_unasked(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "_plot", lambda *_: None)
    report.save([Row("pause", "worst pause", "ms")], tmp_path, ON)
    later = ON | {"riverbus": "a later commit"}
    with pytest.raises(BenchmarkError, match="another commit"):
        report.amend([a_row()], tmp_path, later)
    report.save([a_row()], tmp_path, later)
    assert [(each["benchmark"], each["on"]) for each in report.recorded(tmp_path)] == [("fanout", later)]


def test_a_merged_benchmark_names_its_own_commit_and_machine(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "_plot", lambda *_: None)
    report.save([a_row()], tmp_path, ON)
    report.merge([Row("pause", "worst pause", "ms")], tmp_path, ON | {"riverbus": "later", "cpu": "another"})
    head, _, merged, _ = (tmp_path / "results.md").read_text().split("\n## ")
    assert f"at commit {ON['riverbus']}," in head
    assert "at commit later," in merged
    assert "(another)" in report.headlines(report.recorded(tmp_path))


@pytest.mark.parametrize(
    ("cost", "worst", "ratio"), [(1.0, "1 node, 100 subscribers", "0.50x"), (4.0, "a cost", "0.25x")]
)
def test_the_headlines_end_with_the_worst_row(cost, worst, ratio):
    wide, narrow = report.WEAKER_HEADLINES
    rows = [
        replace(a_row(), figure=wide).take([1.0], [2.0]),
        replace(a_row(), figure=narrow).take([2.0], [1.0]),
        replace(a_row(judged="share", is_more_better=False), figure="a cost").take([cost], [1.0]),
    ]
    *_, table, _ = report.headlines(report.entries_of(rows, ON)).split("\n\n")
    *_, other, last = lines = table.splitlines()
    assert other.startswith(f"| {report.WEAKER_HEADLINES[narrow]} | 2 deliveries/s | 1 redis | 2.00x |")
    assert last.startswith(f"| **the worst:** {worst}")
    assert last.endswith(f"| {ratio} |")
    assert sum("100 subscribers" in line for line in lines) == 1


@pytest.mark.parametrize(("steal", "load"), [(None, "to 10"), (5.0, "to 10"), (12.9, "to 10 (steal 13 %)")])
@pytest.mark.parametrize("page", [report.markdown, report.headlines])
def test_a_row_from_a_busy_host_says_so(page, steal, load):
    row = a_row(steal_percent=steal).take([1.0], [2.0])
    assert f" {load} | 1 deliveries/s |" in page(report.entries_of([row], ON))


def test_only_a_peer_that_syncs_to_a_majority_stands_in_the_first_table():
    load = replace(a_row(), figure="3 nodes, 1 publisher, 256 in flight")
    rows = [load.take([1.0], [2.0]), replace(load, peer_name=report.NATS_SYNCED).take([1.0], [0.5])]
    _, equal, _, weaker, _ = report.headlines(report.entries_of(rows, ON)).split("\n\n")
    assert [line.split("|")[-2] for line in equal.splitlines()[2:]] == [" 2.00x "]
    assert [line.split("|")[-2] for line in weaker.splitlines()[2:]] == [" 0.50x "]


def test_each_table_ends_with_the_worst_row_of_its_own_peers():
    ratios = {report.NATS_SYNCED: 0.8, report.VALKEY_SYNCED: 0.4, "redis": 0.1, "Centrifugo": 0.2}
    rows = [replace(a_row(), peer_name=name).take([ratio], [1.0]) for name, ratio in ratios.items()]
    _, equal, _, weaker, _ = report.headlines(report.entries_of(rows, ON)).split("\n\n")
    assert equal.endswith(f"{report.VALKEY_SYNCED} | 0.40x |")
    assert weaker.endswith("redis | 0.10x |")


@pytest.mark.parametrize("page", [report.README, report.RESULTS / "results.md", report.RESULTS / "history.md"])
def test_each_printed_ratio_is_that_of_the_figures_beside_it(page):
    def number(cell):
        return float(cell.split()[0].replace(",", ""))

    lines = re.findall(r"^\| .+ \| (.+) \| (.+) \| (.*\d(?:x| of it)) \|$", page.read_text(), re.M)
    assert len(lines) >= 4
    for ours, peers, ratios in lines:
        for peer, ratio in zip(peers.split("<br>"), ratios.split("<br>"), strict=True):
            printed = ratio.removesuffix("x").removesuffix(" of it")
            digits = len(printed.partition(".")[2])
            quotients = [number(ours) / number(peer), number(peer) / number(ours)]
            assert printed in [f"{each:.{digits}f}" for each in quotients], (ours, peer)


def test_each_headline_names_a_recorded_load():
    figures = [each["figure"] for each in report.recorded(report.RESULTS)]
    for start in report.EQUAL_HEADLINES | report.WEAKER_HEADLINES:
        assert any(figure.startswith(start) for figure in figures), start


def test_the_readme_shows_every_fan_out():
    figures = {each["figure"] for each in report.recorded(report.RESULTS) if each["benchmark"] == "fanout"}
    assert len(figures) > 1
    assert all(figure.startswith(tuple(report.WEAKER_HEADLINES)) for figure in figures)


def test_an_unforeseen_error_spoils_only_its_own_samples():
    row = interleave(lambda: {"rate": 5.0}, lambda _: {"rate": 1 / 0}, ("redis",), QUICK).fill(a_row(), "rate")
    assert (row.ours, row.error) == (5.0, "ZeroDivisionError: division by zero")


def test_a_load_stands_once_with_all_its_peers_and_their_errors(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "_plot", lambda *_: None)
    absent = replace(a_row(), peer_name="valkey", error="it is missing").take([200.0], [])
    report.save([a_row().take([200.0], [100.0]), absent], tmp_path, ON)
    line = "| to 10 | 200 deliveries/s | 100 redis<br>- valkey | 2.00x<br>**error**: it is missing |"
    assert [each for each in (tmp_path / "results.md").read_text().splitlines() if "to 10" in each] == [line]


def test_the_published_results_are_the_recorded_ones_with_one_value_for_each_load():
    entries = report.recorded(report.RESULTS)
    assert (report.RESULTS / "results.md").read_text() == report.markdown(entries), "run python -m benchmarks.report"
    assert report.headlines(entries) in report.README.read_text(), "run python -m benchmarks.report"
    assert len({(each["figure"], each["ours"]) for each in entries}) == len({each["figure"] for each in entries})


@pytest.mark.parametrize(
    ("steals", "peer", "ours", "void"),
    [
        ([1, 2, 3, 5], [1, 3], [2, 5], 0),
        ([20, 1, 9, 6, 2], [1, 6], [9, 2], 1),
        ([10, 30, 20, 40, 50], [10, 40], [20, 50], 1),  # a machine that is never quiet
    ],
)
def test_a_sample_with_much_steal_is_taken_again(
    monkeypatch: pytest.MonkeyPatch, steals: list[float], peer: list[float], ours: list[float], void: int
) -> None:
    """The figure of each sample is its steal."""
    figures, told = iter(steals), iter(steals)
    monkeypatch.setattr(harness, "steal_since", lambda _: next(told))

    def measure(name: str = "") -> dict[str, float]:
        return {"rate": next(figures)}

    row = interleave(measure, measure, ("redis",), replace(QUICK, pairs=2, steal_max=5)).fill(a_row(), "rate")
    assert (row.samples_peer, row.samples_ours, row.void_samples) == (peer, ours, void)
    assert row.steal_percent == round(sum(peer + ours) / 4, 1)
    assert next(figures, None) is None
