"""How does a crowd of browsers return after a failure, and who else is disturbed meanwhile?

    python -m benchmarks.crowds [--system NAME] [--scenario NAME] [--visitors N] [--publish]

This command prints each run's figures, and then compares them with their floors. `make bench` publishes them, and
docs/benchmarks/failures.md has the method.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from typing import cast

from benchmarks import failure_servers, failures, report, terminal
from benchmarks.crowd_measures import Figures
from benchmarks.crowd_run import Run, gathered
from benchmarks.failure_servers import process_of
from benchmarks.failures import System, follower, kill
from benchmarks.harness import FULL, Budget, Row, described, processor_time, steal_since
from benchmarks.results import Results, this_machine
from benchmarks.silent_failures import freeze

NAME = "crowds"
SIZES = (3500, 7500)
_DOWN_S_MAX = 8  # with all servers down; they must be ready before pusher-js tries again, 16 s after the failure


@dataclass(frozen=True, slots=True)
class Scenario:
    title: str
    inject: Callable[[Run], None]
    edges: int = 0


@dataclass(frozen=True, slots=True)
class Bound:
    """A floor and an aim for one of Riverbus's figures."""

    figure: str
    unit: str
    floor: float
    aim: float | None = None
    is_more_better: bool = False


def _fail_one(fail: Callable[[int], None], run: Run) -> None:
    victim = follower(run.deployment)
    run.deployment.kill_at_end(victim)
    run.observe([victim], partial(fail, victim.pid))


def _restart_in_turn(run: Run) -> None:
    for server in run.deployment.servers:
        run.observe([server], partial(run.deployment.restart, server))


def _start_everything(run: Run) -> None:
    servers = list(run.deployment.servers)

    def fail() -> None:
        for server in servers:
            kill(server.pid)
        for server in servers:
            process_of(server).wait(failure_servers.STOP_SECONDS_MAX)
        run.await_counts(lambda now: now["failed_attempts"] >= run.visitors, _DOWN_S_MAX)
        run.deployment.start_again(servers)

    run.observe(servers, fail)


RIVERBUS = replace(failures.SYSTEMS["riverbus-plain"], title="Riverbus")
CENTRIFUGO = failures.SYSTEMS["centrifugo"]
SYSTEMS = {"riverbus": RIVERBUS, "centrifugo": CENTRIFUGO}
SCENARIOS = {
    "kill": Scenario("One server is killed", partial(_fail_one, kill)),
    "freeze": Scenario("One server freezes", partial(_fail_one, freeze)),
    "restart": Scenario("All servers restart in turn", _restart_in_turn),
    "start": Scenario("All servers start at once", _start_everything),
    "edge": Scenario("An edge is killed", partial(_fail_one, kill), edges=3),
}
_BOUNDS = {
    "missing": Bound("visitors who did not return", "visitors", 0),
    "share_of_paced": Bound("rate of return", "of the paced rate", 0.7, 0.9, is_more_better=True),
    "kept_publish_s": Bound("slowest publish on a kept connection", "s", 2, 0.5),
    "new_publish_s": Bound("slowest publish on a new connection", "s", 2, 0.5),
}
_FREEZE_BOUNDS = _BOUNDS | {"leave_s": Bound("time until the frozen server's visitors have left", "s", 5)}


def run_once(system: System, scenario: Scenario, visitors: int) -> Figures:
    """Runs one scenario on freshly started servers, without webhooks."""
    start = partial(failure_servers.riverbus, edges=scenario.edges) if scenario.edges else system.start
    with start(0) as deployment, gathered(deployment, visitors, system.clients) as run:
        before = processor_time()
        scenario.inject(run)
        return run.figures() | {"steal_percent": steal_since(before)}


def plan(systems: Sequence[str], scenarios: Sequence[str], sizes: Sequence[int]) -> list[tuple[System, Scenario, int]]:
    """Returns the runs for a selection. Centrifugo runs only the kill, with the largest crowd."""
    return [
        (SYSTEMS[system], SCENARIOS[scenario], visitors)
        for scenario, visitors, system in product(scenarios, sizes, systems)
        if system == "riverbus" or (scenario, visitors) == ("kill", max(sizes))
    ]


def measure(budget: Budget) -> list[Row]:
    if budget.is_quick:
        return with_checks([_row(RIVERBUS, SCENARIOS["kill"], budget.scaled(max(SIZES)))])
    return with_checks([_row(*run) for run in plan(list(SYSTEMS), list(SCENARIOS), SIZES)])


def _row(system: System, scenario: Scenario, visitors: int) -> Row:
    """The row's figure is the number of disconnected clients of healthy servers, and its details are all figures."""
    figure = f"{scenario.title}, {visitors:,} visitors: {system.title}"
    row = Row(NAME, figure, "clients of healthy servers disconnected", judged="ours", is_more_better=False)
    row.details = {"scenario": scenario.title, "system": system.title, "visitors": visitors}
    row.floor = 0 if system is RIVERBUS else None
    try:
        figures = run_once(system, scenario, visitors)
    except Exception as error:  # noqa: BLE001 - the other runs continue
        row.error = described(error)
        return row
    row.steal_ours = round(figures.pop("steal_percent"), 1)
    row.details |= {name: round(value, 3) for name, value in figures.items()}
    row.ours = figures["bystanders"]
    return row


def with_checks(runs: Sequence[Row]) -> list[Row]:
    """Returns the rows of these runs, each followed by a row for each further floor that applies to the run."""
    return [row for run in runs for row in (run, *_checks(run, runs))]


def _checks(run: Row, runs: Sequence[Row]) -> Iterator[Row]:
    if run.error or run.details["system"] != RIVERBUS.title:
        return
    figures = cast("Figures", run.details)
    is_freeze = run.details["scenario"] == SCENARIOS["freeze"].title
    for name, bound in (_FREEZE_BOUNDS if is_freeze else _BOUNDS).items():
        row = Row(NAME, f"{run.figure}, {bound.figure}", bound.unit, kind="check", judged="ours", ours=figures[name])
        yield replace(row, floor=bound.floor, aim=bound.aim, is_more_better=bound.is_more_better)
    for peer in runs:
        is_same_load = all(peer.details[name] == run.details[name] for name in ("scenario", "visitors"))
        if is_same_load and peer is not run and not peer.error:
            figure = f"{run.figure}, time until the crowd is back"
            row = Row(NAME, figure, "s", CENTRIFUGO.title, kind="check", is_more_better=False, floor=1, aim=2)
            yield row.take([figures["back_s"]], [cast("float", peer.details["back_s"])])


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--system", choices=SYSTEMS, action="append")
    parser.add_argument("--scenario", choices=SCENARIOS, action="append")
    parser.add_argument("--visitors", type=int, action="append", metavar="N", help=f"instead of {SIZES}")
    parser.add_argument("--publish", action="store_true", help="replace this benchmark's published results")
    options = parser.parse_args(arguments)
    if options.publish and (options.system or options.scenario or options.visitors):
        parser.error("--publish needs all runs, so it takes no other arguments")
    selection = plan(options.system or list(SYSTEMS), options.scenario or list(SCENARIOS), options.visitors or SIZES)
    if not selection:
        parser.error("Centrifugo runs only the scenario kill")
    machine, runs = this_machine(), []
    for selected in selection:
        runs.append(run := _row(*selected))
        print(f"{run.figure}: {run.error}" if run.error else json.dumps(run.details), flush=True)
    rows = with_checks(runs)
    terminal.show(rows, terminal.new_console())
    if options.publish:
        report.publish_separately(NAME, Results(machine, rows))
    return int(any(row.fails(FULL) for row in rows))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # exit every `with` block, so that the servers stop
    sys.exit(main())
