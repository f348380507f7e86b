"""The benchmark of workers runs against real servers, and the model follows from what it records."""

from __future__ import annotations

import shutil

import pytest

from benchmarks import model, pages, worker_loads, workers
from benchmarks.harness import QUICK, BenchmarkError, Row
from benchmarks.load import pages as browsers
from benchmarks.results import FILE_NAME, PUBLISHED, Results, this_machine
from tests.benchmarks.test_quick import missing


@pytest.mark.variation
@pytest.mark.needs("cc")
def test_a_row_is_printed_with_the_profiles_of_the_node_and_its_workers(capsys):
    assert workers.main(["--quick", "--profile", "--workers", "1", "fanout"]) == 0
    shown = capsys.readouterr().out
    for text in ("the node's CPU time", "all processes' CPU time", "without workers", "core/feeds/", "core/gateway/"):
        assert text in shown


@pytest.mark.variation
@pytest.mark.needs("cc")
def test_a_crowd_from_several_addresses_gets_an_event_and_a_stray_event_voids_the_run():
    with worker_loads.riverbus(2) as server:
        assert worker_loads.crowd(server, QUICK)[worker_loads.LAST_MS] > 0
        ports = [server.cluster.pages]
        with browsers(pages=2, channels=2, ports=ports) as two, pages.backends_of(server.cluster, ports) as backend:
            two.do("open")
            two.begin("expect")
            backend.do("publish", 1, 0, 0)  # to the first page's channel
            backend.do("publish", 1, 0, 0)
            with pytest.raises(BenchmarkError, match="an event that was not sent"):
                two.end()


@pytest.mark.long
@pytest.mark.needs("cc")
def test_every_row_is_measured_and_the_model_reads_them(tmp_path):
    rows = workers.measure(QUICK)
    assert all(row.ours and (not row.error or row.error.startswith(tuple(missing("centrifugo")))) for row in rows)
    Results(this_machine(), rows).save(tmp_path / FILE_NAME)
    page = tmp_path / "sizing.md"
    page.write_text("before\n<!-- benchmarks.model -->\nold\n<!-- end -->\nafter\n")
    shutil.copy(PUBLISHED / model.DEPTH_RESULTS, tmp_path)
    model.update(tmp_path, page, page)
    assert ("10 million" in page.read_text()) != bool(missing("centrifugo"))


@pytest.mark.parametrize(("ours", "code"), [(0.1, 0), (4.0, 0), (4.1, 1)])
def test_a_cost_beyond_its_floor_fails_the_run(monkeypatch, ours, code):
    row = Row("workers", "a cost", "µs", is_more_better=False, floor=2.5, aim=5).take([ours], [10])
    monkeypatch.setitem(workers.CASES, "rooms", lambda _: [row])
    assert workers.main(["rooms"]) == code
    assert (row.verdict == "aim") == (ours < 2)


@pytest.mark.parametrize("arguments", [["room"], ["--pairs", "0"], ["--seconds", "nan"], ["--workers", "-1"]])
def test_bad_arguments_are_refused(arguments):
    with pytest.raises(SystemExit, match="2"):
        workers.main(arguments)
