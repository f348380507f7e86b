"""The tables of the crowd benchmark in results.md."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from benchmarks import labels
from benchmarks.failure_report import grouped
from benchmarks.harness import Row
from benchmarks.tables import number, table

_SECTION = """\
Each column is one run, in which browsers reconnect through HAProxy with TLS. The [method](failures.md#crowds) defines
the figures."""
_FIGURES = {
    "displaced": "Visitors of the failed servers",
    "bystanders": "Clients of healthy servers that were disconnected",
    "missing": "Visitors who did not return",
    "leave_s": "Time until the failed servers' visitors were disconnected, in seconds",
    "paced_per_s": "Visitors who connect each second when paced",
    "returned_per_s": "Visitors who returned each second",
    "share_of_paced": "Rate of return, divided by the paced rate",
    "kept_publish_s": "Slowest publish on a kept connection, in seconds",
    "new_publish_s": "Slowest publish on a new connection, in seconds",
    "proxy_cpu_s": "CPU time of HAProxy during the return, in seconds",
    "servers_cpu_s": "CPU time of the servers, in seconds",
    "generator_cpu_s": "CPU time of the load generator, in seconds",
}


def section(rows: Sequence[Row]) -> list[str]:
    """Returns a table for each scenario."""
    lines = [_SECTION]
    for scenario, runs in grouped(rows, "scenario").items():
        head = ["Figure", *(f"{run.details['system']}, {run.details['visitors']:,} visitors" for run in runs)]
        cells = [[title, *(_cell(run, name) for run in runs)] for name, title in _FIGURES.items()]
        cells.append(["Time until the crowd was back", *map(_time_until_back, runs)])
        lines += ["", f"### Crowd: {scenario[0].lower()}{scenario[1:]}", "", *table(head, cells, "---:")]
    return lines


def _cell(run: Row, name: str) -> str:
    return number(cast("float | None", run.details.get(name)))


def _time_until_back(run: Row) -> str:
    if run.error:
        return f"**error**: {run.error}"
    seconds = f"{_cell(run, 'back_s')} s{labels.steal_mark(run.steal_ours)}"
    return f"not within {seconds}" if run.details["missing"] else seconds
