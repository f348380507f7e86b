"""The tables of the failure benchmark: a summary for the README, and all counts for results.md."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import cast

from benchmarks import labels
from benchmarks.harness import Row
from benchmarks.tables import number, rounded, table

BENCHMARKS = ("failures", "silent_failures")
HEADLINES = (  # the scenarios that the README shows
    "A server is killed",
    "The leader or Redis primary is killed",
    "A server freezes",
    "The leader or Redis primary freezes",
)
CONTROL = "Clients lose their network for 2 s"  # the scenario in which no server fails
_OVERLOADED = "{} was overloaded even while no server failed, so its counts cannot be compared with the others."
_SECTION = """\
Each column is one run of the busy site's load with one failure. The [method](failures.md) defines the counts."""
_COUNTS = {
    "owed": "Deliveries of acknowledged events that were due",
    "lost": "Lost deliveries",
    "late_s": "Shortest wait before a delivery counted as lost, in seconds",
    "reported": "Lost deliveries that were reported to the subscriber",
    "gaps": "Notices of a possible gap",
    "duplicated": "Duplicates",
    "reordered": "Reordered events",
    "webhooks": "Webhook events that were due",
    "lost_webhooks": "Lost webhooks",
    "false_departures": "False presence departures",
    "grace_s": "Grace period that hides a reconnect from presence, in seconds",
    "failed_publishes": "Failed publishes",
    "abandoned": "Failed publishes that no retry repaired",
    "failed_views": "Failed page views",
    "unrecovered": "Visitors whose pause never ended",
}


def headline_table(rows: Sequence[Row]) -> list[str]:
    """Returns a table with a line for each of the README's scenarios, and a column for each comparable system."""
    systems = [system for system in grouped(rows, "system") if system not in _overloaded(rows)]
    lines = []
    for scenario, runs in grouped(rows, "scenario").items():
        if scenario in HEADLINES:
            outcomes = {run.details["system"]: _outcome(run) for run in runs}
            lines.append([scenario, *(outcomes.get(system, "not measured") for system in systems)])
    return table(["Failure", *systems], lines, "---")


def overload_notes(rows: Sequence[Row]) -> list[str]:
    """Returns a paragraph for each system that could not sustain the load."""
    return [line for system in _overloaded(rows) for line in (_OVERLOADED.format(system), "")]


def _overloaded(rows: Sequence[Row]) -> list[str]:
    """Returns the systems that turned visitors away although all of their servers were running."""
    runs = grouped(rows, "scenario").get(CONTROL, [])
    return [str(run.details["system"]) for run in runs if _count(run, "failed_views")]


def section(rows: Sequence[Row]) -> list[str]:
    """Returns a table for each scenario."""
    tables = (["", f"### {scenario}", "", *_all_counts(runs)] for scenario, runs in grouped(rows, "scenario").items())
    return [_SECTION, *chain.from_iterable(tables)]


def grouped(rows: Iterable[Row], detail: str) -> dict[str, list[Row]]:
    groups: dict[str, list[Row]] = {}
    for row in rows:
        groups.setdefault(str(row.details[detail]), []).append(row)
    return groups


def _count(run: Row, name: str) -> int:
    return cast("int", run.details.get(name, 0))


def _pause(run: Row, shown: Callable[[float], str] = number) -> str:
    pause = f"{shown(cast('float', run.details['pause_s']))} s{labels.steal_mark(run.steal_ours)}"
    return f"no recovery within {pause}" if _count(run, "unrecovered") else pause


def _outcome(run: Row) -> str:
    if run.error:
        return "**error**"
    lost = f"{rounded(100 * _count(run, 'lost') / _count(run, 'owed'))} %" if _count(run, "lost") else "none"
    return f"{lost}, {_pause(run, rounded)}"


def _all_counts(runs: Sequence[Row]) -> list[str]:
    lines = [
        [title, *(f"{run.details[name]:,}" if name in run.details else "-" for run in runs)]
        for name, title in _COUNTS.items()
    ]
    lines.append(["Longest pause", *(f"**error**: {run.error}" if run.error else _pause(run) for run in runs)])
    return table(["Count", *grouped(runs, "system")], lines, "---:")
