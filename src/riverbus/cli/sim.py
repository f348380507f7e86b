"""`riverbus sim` runs clusters in the deterministic simulator, and reports whether they kept their invariants.

If an invariant is violated, the command prints a minimized run and how to replay it, and exits with 1.
`--scenario FILE` runs a script from tests/scenarios instead, and prints the script with its results.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from riverbus.cli import output
from riverbus.cli.options import as_minutes, as_seconds
from riverbus.quoting import echoed
from riverbus.text_files import read_text

if TYPE_CHECKING:
    from riverbus.sim.campaign import Outcome
    from riverbus.sim.world import Options

_GATEWAYS_MAX = 1000
_CHAOS_S = 60.0
# The defaults with --plant: many short runs of a small cluster find a bug sooner, and are quicker to minimize.
_PLANTED_SEEDS, _PLANTED_NODES, _PLANTED_CHAOS_S = 100, 3, 10.0

Seeds = Annotated[
    int | None,
    typer.Option(min=1, help=f"Number of consecutive seeds to run. Default: 1, or {_PLANTED_SEEDS} with --plant."),
]
Nodes = Annotated[
    int | None,
    typer.Option(min=1, max=7, help=f"Cluster size. Default: chosen by the seed, or {_PLANTED_NODES} with --plant."),
]
Chaos = Annotated[
    float | None,
    typer.Option(
        metavar="SECONDS",
        parser=as_seconds,
        help=f"Inject faults for this much virtual time. Default: {_CHAOS_S:g}, or {_PLANTED_CHAOS_S:g} with --plant.",
    ),
]
Rate = Annotated[
    float | None,
    typer.Option(metavar="N", min=0.1, help="Total publishes per second. Default: chosen by the seed."),
]
Gateways = Annotated[
    str | None,
    typer.Option(metavar="N[-N]", help="Number of gateways (workers and edges), or a range. Default: 0-4."),
]
Crowd = Annotated[
    int, typer.Option(metavar="N", min=0, help="Give each gateway one subscriber that is counted as N subscribers.")
]
Apps = Annotated[bool | None, typer.Option(help="Add, change and remove apps, and ban users. Default: one seed in 4.")]
HttpStreams = Annotated[
    bool | None, typer.Option(help="Add readers and writers of HTTP streams. Default: one seed in 4.")
]
SmallPresence = Annotated[
    bool | None, typer.Option(help="Shrink the presence table so that browsers fill it. Default: one seed in 6.")
]
Slow = Annotated[bool | None, typer.Option(help="Make all disks or all network links slow. Default: one seed in 16.")]
Minutes = Annotated[
    float, typer.Option(metavar="N", parser=as_minutes, help="Start no new seed after N minutes. 0 means no limit.")
]
OnlyFaults = Annotated[
    str | None,
    typer.Option(metavar="N,N,...", help="Inject only the faults with these numbers, to replay a minimized failure."),
]
Shrink = Annotated[
    float,
    typer.Option("--shrink", metavar="SECONDS", parser=as_seconds, help="Time limit for minimizing a failed run."),
]
Plant = Annotated[
    str | None,
    typer.Option(
        metavar="BUG",
        help="Plant a known Raft bug (unchecked-vote or skipped-fsync), and stop at the first seed that detects it.",
    ),
]
Scenario = Annotated[
    Path | None, typer.Option("--scenario", metavar="FILE", help="Run this scenario file instead of a random seed.")
]
Verbose = Annotated[
    bool, typer.Option("--verbose", help="Also print the raw counters, and the full text of violations.")
]


def sim(
    seed: Annotated[int, typer.Option(help="Random seed. The same seed always produces the same run.")] = 1,
    seeds: Seeds = None,
    nodes: Nodes = None,
    chaos: Chaos = None,
    rate: Rate = None,
    gateways: Gateways = None,
    crowd: Crowd = 0,
    apps: Apps = None,
    http_streams: HttpStreams = None,
    small_presence: SmallPresence = None,
    slow: Slow = None,
    jobs: Annotated[int, typer.Option(min=0, help="Number of processes. 0 means one per CPU core.")] = 0,
    minutes: Minutes = 0,
    faults: Annotated[bool, typer.Option(help="Inject faults.")] = True,
    only_faults: OnlyFaults = None,
    shrink_s: Shrink = 120.0,
    plant: Plant = None,
    scenario: Scenario = None,
    verbose: Verbose = False,
    json: Annotated[bool, typer.Option("--json", help="Print only the raw counters, as one JSON object.")] = False,
) -> None:
    """Simulate clusters in virtual time, inject faults, and check that no guarantee is violated."""
    from riverbus.sim.campaign import GATEWAYS, figures_of, run_seeds
    from riverbus.sim.summary import Summary
    from riverbus.sim.world import Options

    if scenario is not None:
        _run_scenario(scenario)
        return
    only = None if only_faults is None else _numbers(only_faults)
    if plant is None:
        first = Options(seed, nodes, _CHAOS_S if chaos is None else chaos, crowd=crowd)
        first = replace(first, has_http_streams=http_streams, has_added_apps=apps, has_small_presence=small_presence)
        first = replace(first, is_slow=slow, gateways=GATEWAYS if gateways is None else _range(gateways))
    else:
        workloads = {"gateways": gateways, "crowd": crowd, "apps": apps, "http-streams": http_streams}
        _reject_with_plant(workloads | {"small-presence": small_presence, "slow": slow})
        first = _planted(plant, seed, nodes or _PLANTED_NODES, _PLANTED_CHAOS_S if chaos is None else chaos)
        seeds = seeds or (_PLANTED_SEEDS if only is None else 1)
        jobs = jobs or 1  # other processes would run later seeds in vain while the first failure is minimized
    first = replace(first, has_faults=faults, only_faults=only, publishes_per_s=rate)
    all_options = [replace(first, seed=number) for number in range(seed, seed + (seeds or 1))]
    summary = Summary()

    def reported() -> Iterator[Outcome]:
        until = time.monotonic() + minutes * 60
        for outcome in run_seeds(all_options, jobs or os.cpu_count() or 1):
            yield outcome
            summary.add(outcome)
            if outcome.is_failed:
                _print_failure(outcome, shrink_s if only is None else 0.0, is_verbose=verbose or json)
            if (plant is not None and outcome.is_failed) or (minutes and time.monotonic() >= until):
                break

    figures = {"first_seed": seed, **figures_of(reported())}
    if json:
        output.print_json(figures)
    else:
        if verbose:
            output.say(*(f"{name:20} {value}" for name, value in figures.items()), "")
        if plant is None:
            output.say(*summary.unfinished(len(all_options)), *summary.lines())
        else:
            output.say(summary.verdict_on_planted_bug())
    if figures["failed"]:
        raise typer.Exit(output.FAILED)


def _reject_with_plant(workloads: Mapping[str, object]) -> None:
    if given := [f"--{name}" for name, value in workloads.items() if value]:
        output.fail(f"--plant requires a cluster without optional workloads, got {', '.join(given)}", code=output.USAGE)


def _planted(name: str, seed: int, nodes: int, chaos_s: float) -> Options:
    from riverbus.sim.campaign import planted_options
    from riverbus.sim.planted_bugs import BUGS

    if name not in BUGS:
        output.fail(f"--plant must be one of {', '.join(BUGS)}, got {echoed(name)}", code=output.USAGE)
    output.errors.print(f"Planted bug: {BUGS[name].description}")
    return planted_options(name, seed, nodes, chaos_s)


def _numbers(text: str) -> tuple[int, ...]:
    try:
        return tuple(int(number) for number in text.split(",") if number)
    except ValueError:
        output.fail(f"--only-faults must be numbers with commas between them, got {echoed(text)}", code=output.USAGE)


def _range(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9]{1,4})(?:-([0-9]{1,4}))?", text)
    if found is None or not int(found[1]) <= int(found[2] or found[1]) <= _GATEWAYS_MAX:
        output.fail(
            f"--gateways must be a number up to {_GATEWAYS_MAX}, or a range such as 1-4, got {echoed(text)}",
            code=output.USAGE,
        )
    return int(found[1]), int(found[2] or found[1])


def _run_scenario(file: Path) -> None:
    from riverbus.sim import scenario

    try:
        output.write_line(scenario.run(read_text(file)).rstrip("\n").encode())
    except scenario.ScenarioError as error:
        output.fail(f"{file}: {error}")


def _print_failure(outcome: Outcome, shrink_s: float, is_verbose: bool) -> None:
    """Prints the minimized failing run, and the command that replays it, on standard error."""
    from riverbus.sim.campaign import replay_command, run_seed, shrink
    from riverbus.sim.summary import counted, failure_lines

    say = output.errors.print
    say(f"seed {outcome.options.seed} failed")
    if shrink_s and outcome.struck:
        count = len(outcome.struck)
        outcome = shrink(outcome, seconds=shrink_s)
        say(f"{counted(count, 'fault')} shrunk to {len(outcome.struck)}")
    for line in failure_lines(outcome, is_verbose):
        say(line)
    if outcome.options.planted_bug is not None:
        control = run_seed(replace(outcome.options, planted_bug=None))
        say(f"  Without the planted bug, the same run {'also fails' if control.is_failed else 'passes'}.")
    say(f"replay: {replay_command(outcome.options)}")
