"""The tables of the failure benchmark: a summary for the README, and all counts for results.md."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import cast

from benchmarks import labels
from benchmarks.harness import Row
from benchmarks.tables import table

_SURVIVAL = """\
**What survives a failure** on a site with 1,000 visitors and 500 events per second. Each cell shows how many times a
subscriber never received an acknowledged event, out of the deliveries that were due, and the longest pause in delivery.
A loss is *reported* if the server told the subscriber about the gap. A *false presence departure* is a member who
appeared to leave, but had stayed. Riverbus and Sockudo hide a short reconnect with a grace period, while Centrifugo has
no grace period and announces every closed connection."""
_SILENCE = """\
**What survives a silent failure**, in which no connection is closed. The load is the same, and every system runs behind
the same HAProxy configuration."""
SUMMARIES = {"failures": _SURVIVAL, "silent_failures": _SILENCE}  # by benchmark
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
_OTHER_FAULTS = (
    "duplicated",
    "reordered",
    "lost_webhooks",
    "false_departures",
    "failed_publishes",
    "abandoned",
    "failed_views",
)


def headline_table(rows: Sequence[Row]) -> list[str]:
    """Returns a table with a line for each system and a column for each scenario."""
    head = ["Server", *_grouped(rows, "scenario"), "Other faults, summed over the runs"]
    lines = ([system, *map(_outcome, runs), _other_faults(runs)] for system, runs in _grouped(rows, "system").items())
    return [SUMMARIES[rows[0].benchmark], "", *table(head, lines, "---")]


def section(rows: Sequence[Row]) -> list[str]:
    """Returns a table for each scenario."""
    tables = (["", f"### {scenario}", "", *_all_counts(runs)] for scenario, runs in _grouped(rows, "scenario").items())
    return [_SECTION, *chain.from_iterable(tables)]


def _grouped(rows: Iterable[Row], detail: str) -> dict[str, list[Row]]:
    groups: dict[str, list[Row]] = {}
    for row in rows:
        groups.setdefault(str(row.details[detail]), []).append(row)
    return groups


def _count(run: Row, name: str) -> int:
    return cast("int", run.details.get(name, 0))


def _pause(run: Row) -> str:
    pause = labels.figure(cast("float", run.details["pause_s"]), "s", run.steal_ours)
    return f"no recovery within {pause}" if _count(run, "unrecovered") else pause


def _outcome(run: Row) -> str:
    if run.error:
        return "**error**"
    reported = f" ({_count(run, 'reported'):,} reported)" if _count(run, "reported") else ""
    return f"{_count(run, 'lost'):,} of {_count(run, 'owed'):,} lost{reported}, {_pause(run)}"


def _other_faults(runs: Sequence[Row]) -> str:
    totals = {name: sum(_count(run, name) for run in runs) for name in _OTHER_FAULTS}
    notes = {"false_departures": " (no grace period)"} if runs[0].details.get("grace_s") == 0 else {}
    faults = (f"{_COUNTS[name].lower()}: {total:,}{notes.get(name, '')}" for name, total in totals.items() if total)
    return ", ".join(faults) or "none"


def _all_counts(runs: Sequence[Row]) -> list[str]:
    lines = [
        [title, *(f"{run.details[name]:,}" if name in run.details else "-" for run in runs)]
        for name, title in _COUNTS.items()
    ]
    lines.append(["Longest pause", *(f"**error**: {run.error}" if run.error else _pause(run) for run in runs)])
    return table(["Count", *_grouped(runs, "system")], lines, "---:")
