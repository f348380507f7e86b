"""The floors pass each processor's usual results, and fail a planted loss."""

import json
from dataclasses import replace

import pytest

from benchmarks import applications, guards
from benchmarks.harness import Row
from benchmarks.results import Results

PROCESSORS = sorted({processor for usual in guards.load().values() for processor in usual})


def exit_code(monkeypatch, processor, factor_of):
    """Runs the application loads' command, with each usual ratio times a factor in place of a measurement."""

    def compare(key, case, *_, **__):
        is_rate = isinstance(case, applications.Case)
        row = Row("applications", case.text, "messages/s" if is_rate else "B", case.peer, key, is_more_better=is_rate)
        if case.peer.startswith("Riverbus"):
            row.kind = "reference"
        usual = guards.load()[guards.name_of(row)]
        factor = factor_of(case) if is_rate else 1
        return replace(row, ratio=factor * usual.get(processor, min(usual.values())))

    monkeypatch.setattr(applications, "compare", compare)
    monkeypatch.setattr(applications, "this_machine", lambda: {"cpu": processor})
    return applications.main([])


@pytest.mark.parametrize("processor", [*PROCESSORS, "another"])
@pytest.mark.parametrize(("factor", "code"), [(1, 0), (0.9, 0), (2 / 3, 1)])
def test_a_loss_of_a_third_fails_and_one_of_a_tenth_does_not(monkeypatch, processor, factor, code):
    assert exit_code(monkeypatch, processor, lambda _: factor) == code


@pytest.mark.parametrize(("factor", "code"), [(0.6, 0), (0.4, 1)])
def test_one_row_fails_only_beyond_noise(monkeypatch, factor, code):
    assert exit_code(monkeypatch, "another", lambda case: factor if case is applications.CASES["get"] else 1) == code


def test_a_floor_follows_from_the_worst_processor(monkeypatch, tmp_path):
    monkeypatch.setattr(guards, "BASELINES", tmp_path / "baselines.json")
    guards.BASELINES.write_text(json.dumps({"a former row": {"a": 1}}))
    units = {"rate": "/s", "cost": "µs", "size": "B", "p99": "ms"}
    rows = [Row("", "", unit, key=key, is_more_better=key == "rate") for key, unit in units.items()]

    def floors_after(processor, ratio):
        guards.renew(Results({"cpu": processor}, [replace(row, ratio=ratio) for row in rows]))
        return [guards.guarded(row).floor for row in rows]

    assert floors_after("a", 3) == [1, 1, 2.4, None]
    assert floors_after("b", 2) == [1, 1, 1.6, None]
    assert "a former row" not in guards.load()
    assert guards.guarded(replace(rows[0], floor=0.8)).floor == 0.8


def test_every_recorded_ratio_has_a_floor_that_it_reaches():
    rows = filter(guards.needs_baseline, Results.load().rows)
    assert {guards.guarded(row).verdict for row in rows} <= {"floor", "aim"}
