"""Results as people and programs read them: results.json (kept over partial runs), results.md, results.png.

A partial run replaces the rows of the benchmarks that it ran; every row carries when it was measured and on what.
Floors and aims are for developers: the terminal and results.json have them, and the manual has only the results.
`python -m benchmarks.report` writes results.md and results.png again from results.json, without measuring.
"""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks.harness import FULL, BenchmarkError, Row, find_program

RESULTS = Path(__file__).parent.parent / "docs" / "benchmarks"
_STYLES = {"aim": "green", "floor": "yellow", "below floor": "bold red", "error": "bold red", "shown": "dim"}
_COLUMNS = ("question", "Riverbus", "peer", "ratio", "floor", "aim", "verdict")
_MEASURED = "Measured {measured}, on {cores} cores: {cpu}."


def machine() -> dict[str, str]:
    """What the figures depend on."""
    return {
        "measured": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
        "cores": str(os.cpu_count()),
        "cpu": _field("/proc/cpuinfo", "model name"),
        "memory": _field("/proc/meminfo", "MemTotal"),
        "kernel": platform.release(),
        "python": platform.python_version() + (" of the distribution" if sys.base_prefix == "/usr" else ""),
        "redis-server": _version("redis-server").split(" sha=")[0].removeprefix("Redis server "),
        "valkey-server": _version("valkey-server").split(" sha=")[0].removeprefix("Valkey server "),
        "nats-server": _version("nats-server").removeprefix("nats-server: "),
        "centrifugo": _version("centrifugo"),
        "riverbus": _output("git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty"),
    }


def _field(path: str, name: str) -> str:
    try:
        lines = Path(path).read_text().splitlines()
    except OSError:
        return "?"
    return next((line.split(":", 1)[1].strip() for line in lines if line.startswith(name)), "?")


def _version(program: str) -> str:
    try:
        return _output(find_program(program, ""), "version" if program == "centrifugo" else "--version")
    except BenchmarkError:
        return "absent"


def _output(*command: str) -> str:
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=10, check=False).stdout.strip() or "?"
    except OSError:
        return "absent"


# --- the terminal -----------------------------------------------------------------------------------------------------


def show(rows: Sequence[Row], console: Console) -> None:
    table = Table(show_edge=False)
    for column in _COLUMNS:
        table.add_column(column, justify="left" if column in ("question", "verdict") else "right")
    for row in rows:
        style = _STYLES[row.verdict]
        table.add_row(*_figures(row), _bound(row, row.floor), _aim(row), f"[{style}]{row.verdict}[/{style}]")
        if row.error:
            table.add_row(f"[red]  {row.error}[/red]")
    console.print(table)


def _figures(row: Row) -> list[str]:
    peer = f"{_number(row.peer)} {row.peer_name}" if row.peer_name else ""
    ratio = "" if row.ratio is None else f"{row.ratio:.3g} of it" if row.judged == "share" else f"{row.ratio:.2f}x"
    return [row.figure, f"{_number(row.ours)} {row.unit}", peer, ratio]


def _aim(row: Row) -> str:
    aim = _bound(row, row.aim)
    return f"{aim}, {_number(row.aim_ours)}" if row.aim_ours else aim


def _bound(row: Row, bound: float | None) -> str:
    if bound is None:
        return ""
    if row.judged == "share":
        return f"{bound:g} of it"
    return f"{bound:g}x" if row.judged == "ratio" else f"{_number(bound)} {row.unit}"


def _number(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


# --- files ------------------------------------------------------------------------------------------------------------


def recorded(directory: Path) -> list[dict[str, Any]]:
    path = directory / "results.json"
    return json.loads(path.read_text())["rows"] if path.exists() else []


def save(rows: Sequence[Row], directory: Path, keeps_other_rows: bool = False) -> None:
    """The rows replace all those of their benchmarks, or with `keeps_other_rows` only their own earlier results."""
    directory.mkdir(parents=True, exist_ok=True)
    measured = {row.benchmark for row in rows}
    on = machine()
    entries = [entry for entry in recorded(directory) if keeps_other_rows or entry["benchmark"] not in measured]
    identity = itemgetter("benchmark", "figure", "peer_name")
    places = {identity(entry): at for at, entry in enumerate(entries)}
    for entry in (asdict(row) | {"verdict": row.verdict, "on": on} for row in rows):
        if identity(entry) in places:
            entries[places[identity(entry)]] = entry
        else:
            entries.append(entry)
    order = {name: at for at, name in enumerate(NAMES)}
    entries.sort(key=lambda entry: order.get(entry["benchmark"], len(order)))
    (directory / "results.json").write_text(json.dumps({"rows": entries}, indent=1) + "\n")
    _publish(entries, directory)


def _publish(entries: Sequence[dict[str, Any]], directory: Path) -> None:
    (directory / "results.md").write_text(markdown(entries))
    _plot(entries, directory / "results.png")


TITLES = {
    "applications": "Application loads",
    "publish_pipelined": "One publisher with a pipeline",
    "publish_many": "Many publishers",
    "publish_channels": "Many channels",
    "streams_add": "Adding to a stream",
    "streams_group": "Consumer groups",
    "pipelines": "Other pipelines",
    "fanout": "Fan-out",
    "publish_none": "Durability none",
    "latency": "Latency",
    "one_node": "One node",
    "pause": "Pauses under load",
    "snapshot": "Pauses during snapshots",
    "memory": "Memory for each message",
    "clients": "The Python client",
    "pages": "Browsers",
    "workers": "Workers",
    "history": "History on disk",
}
NAMES = tuple(name for name in TITLES if name != "history")  # those of `make bench`


def _row(entry: dict[str, Any]) -> Row:
    return Row(**{name: value for name, value in entry.items() if name not in ("verdict", "on")})


def markdown(entries: Sequence[dict[str, Any]]) -> str:
    lines = [
        "# Benchmark results",
        "",
        "Made by `make bench`; do not edit. The [method](README.md) describes each load. Unless it says otherwise,",
        f"figures are medians of {FULL.pairs} or more interleaved pairs, with servers and load generator on the same",
        "cores. A ratio above 1 means that Riverbus is better. *Of it* marks a cost as a share of the peer's, where",
        "less is better. [results.json](results.json) has every sample, and a [chart](results.png) the ratios.",
    ]
    for benchmark, group in groupby(entries, itemgetter("benchmark")):
        section = list(group)
        lines += ["", f"## {TITLES.get(benchmark, benchmark)}", "", _MEASURED.format_map(section[0]["on"]), ""]
        lines += _table(("load", "Riverbus", "peer", "ratio"), map(_result, _by_load(section)), "---:")
    lines += ["", "## Where and when", ""]
    lines += [f"- {', '.join(names)}: {text}" for text, names in _machines(entries).items()]
    lines += ["", "## Costs and other details", ""]
    details = ([row.figure, _details(row)] for row in map(_row, entries) if _details(row))
    return "\n".join(lines + _table(("load", "details"), details, "---")) + "\n"


def _table(head: Sequence[str], rows: Iterable[Sequence[str]], alignment: str) -> list[str]:
    rule = ["---", *[alignment] * (len(head) - 1)]
    return ["| " + " | ".join(cells) + " |" for cells in (head, rule, *rows)]


def _by_load(entries: Sequence[dict[str, Any]]) -> Iterable[list[Row]]:
    """A load that is compared with several peers has a `Row` for each."""
    loads: dict[str, list[Row]] = {}
    for row in map(_row, entries):
        loads.setdefault(row.figure, []).append(row)
    return loads.values()


def _result(rows: Sequence[Row]) -> list[str]:
    """One line for a load, with all of its peers."""
    loads, ours, peers, ratios = zip(*map(_figures, rows), strict=True)
    outcomes = [f"**error**: {row.error}" if row.error else ratio for row, ratio in zip(rows, ratios, strict=True)]
    return [loads[0], ours[0], "<br>".join(peers), "<br>".join(outcomes)]


def _details(row: Row) -> str:
    return "; ".join(f"{name}: {_detail(value)}" for name, value in row.details.items())


def _detail(value: object) -> str:
    values = value if isinstance(value, list) else [value]
    return ", ".join(_number(item) if isinstance(item, int | float) else str(item) for item in values)


def _machines(entries: Sequence[dict[str, Any]]) -> dict[str, list[str]]:
    """Descriptions of machine and time, each with the benchmarks that ran there."""
    result: dict[str, list[str]] = {}
    for entry in entries:
        names = result.setdefault(", ".join(f"{key} {value}" for key, value in entry["on"].items()), [])
        if (title := TITLES.get(entry["benchmark"], entry["benchmark"])) not in names:
            names.append(title)
    return result


def _plot(entries: Sequence[dict[str, Any]], path: Path) -> None:
    """The ratios to the peers, as bars from 1 on a logarithmic axis."""
    import matplotlib as mpl

    mpl.use("agg")
    from matplotlib import pyplot, ticker

    ratios = [
        (f"{row.figure} / {row.peer_name}", 1 / row.ratio if row.judged == "share" else row.ratio)
        for row in map(_row, entries)
        if row.ratio
    ]
    figure, panel = pyplot.subplots(figsize=(13, 1.2 + 0.18 * len(ratios)))
    for at, (_, ratio) in enumerate(ratios):
        panel.barh(at, ratio - 1, left=1, height=0.7, color="tab:blue" if ratio >= 1 else "tab:orange")
        panel.annotate(f" {ratio:.3g}", (max(ratio, 1), at), va="center", fontsize=7)
    panel.set_yticks(range(len(ratios)), [label for label, _ in ratios], fontsize=7)
    panel.set_ylim(len(ratios), -1)
    panel.set_title("Riverbus against each peer: above 1 it is better", fontsize=9)
    panel.set_xscale("log")
    panel.xaxis.set_major_formatter(ticker.FuncFormatter(lambda value, _: f"{value:g}"))
    panel.xaxis.set_minor_formatter(ticker.NullFormatter())
    panel.spines[["top", "right"]].set_visible(False)
    figure.tight_layout()
    figure.savefig(path, dpi=80, bbox_inches="tight")
    pyplot.close(figure)


if __name__ == "__main__":
    _publish(recorded(RESULTS), RESULTS)
