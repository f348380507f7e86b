"""`riverbus sim` runs clusters in a simulated world. A seed decides everything that happens there.

If a cluster breaks a promise, the exit code is 1, and the command prints how to replay the run. `--scenario FILE` runs
a story of tests/scenarios instead, and prints the story with its results.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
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

_PROBLEMS_SHOWN = 10
_GATEWAYS_MAX = 1000

# What a seed draws, unless it is given.
Apps = Annotated[
    bool | None, typer.Option(help="Add, change and remove apps, and ban users. By default one seed in four does.")
]
HttpStreams = Annotated[
    bool | None, typer.Option(help="Add readers and writers of streams over HTTP. By default each seed decides.")
]
SmallPresence = Annotated[
    bool | None, typer.Option(help="Let web clients fill a small presence table. By default one seed in six does.")
]
Slow = Annotated[bool | None, typer.Option(help="Make all disks or all links slow. By default one seed in 16 does.")]


def sim(
    seed: Annotated[int, typer.Option(help="Decides everything that happens.")] = 1,
    seeds: Annotated[int, typer.Option(min=1, help="Run this many seeds, beginning with --seed.")] = 1,
    nodes: Annotated[
        int | None, typer.Option(min=1, max=7, help="Nodes of each cluster. By default each seed decides.")
    ] = None,
    chaos: Annotated[
        float, typer.Option(metavar="SECONDS", parser=as_seconds, help="Simulated time during which faults happen.")
    ] = 60.0,
    rate: Annotated[
        float | None,
        typer.Option(
            metavar="N", min=0.1, help="Publishes a second, of all clients together. By default each seed decides."
        ),
    ] = None,
    gateways: Annotated[
        str | None,
        typer.Option(metavar="N[-N]", help="Gateways of each cluster, or a range for the seed. By default 0-4."),
    ] = None,
    crowd: Annotated[
        int, typer.Option(metavar="N", min=0, help="Give each gateway a subscriber that is counted N times.")
    ] = 0,
    apps: Apps = None,
    http_streams: HttpStreams = None,
    small_presence: SmallPresence = None,
    slow: Slow = None,
    jobs: Annotated[int, typer.Option(min=0, help="Number of processes. 0: one for each core.")] = 0,
    minutes: Annotated[
        float, typer.Option(metavar="N", parser=as_minutes, help="Begin no new seed after this time. 0: run all.")
    ] = 0,
    faults: Annotated[bool, typer.Option(help="Inject faults.")] = True,
    only_faults: Annotated[
        str | None,
        typer.Option(metavar="N,N,...", help="Inject only these of the seed's faults. A failure names them."),
    ] = None,
    shrink_s: Annotated[
        float,
        typer.Option(
            "--shrink", metavar="SECONDS", parser=as_seconds, help="Search this long for fewer faults that still fail."
        ),
    ] = 120.0,
    story: Annotated[
        Path | None, typer.Option("--scenario", metavar="FILE", help="Run this story, and nothing else.")
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print the figures as one JSON object.")] = False,
) -> None:
    """Run whole clusters in virtual time, inject faults, and check that the clusters keep their promises."""
    from riverbus.sim.campaign import GATEWAYS, figures_of, run_seeds
    from riverbus.sim.world import Options

    if story is not None:
        _play_story(story)
        return
    only = None if only_faults is None else _numbers(only_faults)
    first = Options(seed, nodes, chaos, faults, only, rate, crowd=crowd)
    first = replace(first, has_http_streams=http_streams, has_added_apps=apps, has_small_presence=small_presence)
    first = replace(first, is_slow=slow)
    first.gateways = GATEWAYS if gateways is None else _range(gateways)
    all_options = [replace(first, seed=number) for number in range(seed, seed + seeds)]
    outcomes = run_seeds(all_options, jobs or os.cpu_count() or 1)
    figures = {"first_seed": seed, **figures_of(_watched(outcomes, minutes, shrink_s if only is None else 0.0))}
    _print_figures(figures, json)
    if figures["failed"]:
        raise typer.Exit(output.FAILED)


def _print_figures(figures: dict[str, object], json: bool) -> None:
    if json:
        output.print_json(figures)
    else:
        for name, value in figures.items():
            output.write_line(f"{name:20} {value}".encode())


def _watched(outcomes: Iterator[Outcome], minutes: float, shrink_s: float) -> Iterator[Outcome]:
    """Reports each failure as it comes, and ends after `minutes`."""
    until = time.monotonic() + minutes * 60
    for outcome in outcomes:
        yield outcome
        if outcome.is_failed:
            _print_failure(outcome, shrink_s)
        if minutes and time.monotonic() >= until:
            break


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


def _play_story(file: Path) -> None:
    from riverbus.sim import scenario

    try:
        output.write_line(scenario.run(read_text(file)).rstrip("\n").encode())
    except scenario.ScenarioError as error:
        output.fail(f"{file}: {error}")


def _print_failure(outcome: Outcome, shrink_s: float) -> None:
    """Print on standard error what broke, the fewest faults that break it, and the command to replay it."""
    from riverbus.sim.campaign import replay_command, shrink

    say = output.errors.print
    say(f"seed {outcome.options.seed} failed")
    if shrink_s and len(outcome.struck) > 1:
        count = len(outcome.struck)
        outcome = shrink(outcome, seconds=shrink_s)
        say(f"{count} faults shrunk to {len(outcome.struck)}")
    for line in (*outcome.fault_log, *outcome.problems[:_PROBLEMS_SHOWN]):
        say(f"  {line}")
    if len(outcome.problems) > _PROBLEMS_SHOWN:
        say(f"  ... and {len(outcome.problems) - _PROBLEMS_SHOWN} more")
    say(f"replay: {replay_command(outcome.options)}")
