"""Results as people and programs read them: results.json, results.md, results.png, and the README's table.

They are of one commit on one machine, unless a benchmark was merged in. Its section then names its own.
Floors and aims are for developers: the terminal and results.json have them, and the manual has only the results.
`python -m benchmarks.report` writes the others again from results.json, without measuring.
"""

from __future__ import annotations

import json
import os
import platform
import re
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, replace
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from benchmarks.harness import FULL, BenchmarkError, Row, find_program
from benchmarks.peers import NATS_SYNCED, VALKEY_SYNCED
from benchmarks.site_load import SOCKUDO

TREE = Path(__file__).parent.parent
RESULTS = TREE / "docs" / "benchmarks"
README = TREE / "README.md"
_STYLES = {"aim": "green", "floor": "yellow", "below floor": "bold red", "error": "bold red", "shown": "dim"}
_COLUMNS = ("question", "Riverbus", "peer", "ratio", "floor", "aim", "verdict")
_MEASURED = (
    "Measured on {measured} at commit {riverbus}, on {cores} cores ({cpu}) with {memory} of memory. Linux {kernel}, "
    "Python {python}, Redis {redis-server}, Valkey {valkey-server}, NATS {nats-server}."
)
_STEAL = "*Steal* marks a row in which the host's other tenants took so much CPU time that its ratio may be far off."
_HEADLINE = re.compile(r"(?<=<!-- benchmarks.report -->\n).*?(?=<!-- end -->)", re.DOTALL)
# The README's tables. The first has all rows beside Sockudo. The others name results by the start of their text.
SITE = (
    "**A whole site** with presence and batched webhooks: three nodes, beside three Sockudo servers that store nothing:"
)
EQUAL_PEERS = "**Against peers that also sync to a majority's disks:**"
_EQUAL_PEER_NAMES = (NATS_SYNCED, VALKEY_SYNCED)
EQUAL_HEADLINES = {
    "3 nodes, 50 publishers to 100 channels": "3 nodes, 50 publishers that each wait for the reply",
    "3 nodes, publish to deliver at 1,000/s, p50": "3 nodes, publish to deliver at 1,000/s, p50",
}
WEAKER_PEERS = "**What durability costs**, against peers that sync to one disk or to none:"
WEAKER_HEADLINES = {
    "1 node, 1 publisher with 1,024 in flight to 100 ": "1 node, 100 subscribers, 1,024 in flight",
    "1 node, 1 publisher with 64 in flight to 10 ": "1 node, 10 subscribers, 64 in flight",
}

Entry = dict[str, Any]  # a row as results.json has it


def machine() -> dict[str, str]:
    """What the figures depend on."""
    return {
        "measured": time.strftime("%Y-%m-%d", time.gmtime()),
        "cores": str(os.cpu_count()),
        "cpu": _field("/proc/cpuinfo", "model name"),
        "memory": _field("/proc/meminfo", "MemTotal"),
        "kernel": platform.release(),
        "python": platform.python_version() + (" of the distribution" if sys.base_prefix == "/usr" else ""),
        "redis-server": _version("redis-server").split(" sha=")[0].removeprefix("Redis server v="),
        "valkey-server": _version("valkey-server").split(" sha=")[0].removeprefix("Valkey server v="),
        "nats-server": _version("nats-server").removeprefix("nats-server: "),
        "riverbus": _commit(),
    }


def _commit() -> str:
    """Changed docs don't make it dirty: a run writes some itself."""
    git = ("git", "-C", str(TREE))
    changed = _output(*git, "status", "--porcelain", "--", "src", "native", "benchmarks") not in ("?", "absent")
    return _output(*git, "rev-parse", "--short=8", "HEAD") + "-dirty" * changed


def _field(path: str, name: str) -> str:
    try:
        lines = Path(path).read_text().splitlines()
    except OSError:
        return "?"
    return next((line.split(":", 1)[1].strip() for line in lines if line.startswith(name)), "?")


def _version(program: str) -> str:
    try:
        return _output(find_program(program, ""), "--version")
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
        table.add_row(*_figures(row), _bound(row, row.floor), _bound(row, row.aim), f"[{style}]{row.verdict}[/{style}]")
        if row.error:
            table.add_row(f"[red]  {escape(row.error)}[/red]")
    console.print(table)


def _figures(row: Row) -> list[str]:
    peer = f"{_number(row.peer)} {row.peer_name}" if row.peer_name else ""
    return [row.figure, f"{_number(row.ours)} {row.unit}", peer, _ratio(row)]


def _ratio(row: Row) -> str:
    """Returns the ratio of the two figures as they are printed, so that a reader who divides them gets the same."""
    if row.ours is None or row.peer is None:
        return ""
    ours, peer = (float(_number(value).replace(",", "")) for value in (row.ours, row.peer))
    ratio = row.ratio_of(ours, peer)
    if ratio is None:
        return ""
    if row.judged == "share":
        return f"{ratio:.3g} of it"
    return f"{ratio:.2f}x" if ratio >= 0.1 else f"{ratio:#.2g}x"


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


def recorded(directory: Path) -> list[Entry]:
    path = directory / "results.json"
    return json.loads(path.read_text())["rows"] if path.exists() else []


def entries_of(rows: Iterable[Row], on: dict[str, str]) -> list[Entry]:
    return [asdict(row) | {"verdict": row.verdict, "on": on} for row in rows]


def save(rows: Sequence[Row], directory: Path, on: dict[str, str]) -> None:
    """The rows replace all results."""
    _write(entries_of(rows, on), directory)


def amend(rows: Sequence[Row], directory: Path, on: dict[str, str]) -> None:
    """The rows replace those of their benchmarks. Raises BenchmarkError if others are of another commit or machine."""
    others = _of_other_benchmarks(rows, directory)
    if any(entry["on"] | {"measured": on["measured"]} != on for entry in others):
        raise BenchmarkError("the other results are of another commit or machine: run all, or use --merge or --out")
    _write(others + entries_of(rows, others[0]["on"] if others else on), directory)


def merge(rows: Sequence[Row], directory: Path, on: dict[str, str]) -> None:
    """Replaces the results of these rows' benchmarks. The others stay, with their own commit and machine."""
    _write(_of_other_benchmarks(rows, directory) + entries_of(rows, on), directory)


def _of_other_benchmarks(rows: Sequence[Row], directory: Path) -> list[Entry]:
    measured = {row.benchmark for row in rows}
    return [entry for entry in recorded(directory) if entry["benchmark"] not in measured]


def _write(entries: list[Entry], directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    entries.sort(key=lambda entry: NAMES.index(entry["benchmark"]))
    (directory / "results.json").write_text(json.dumps({"rows": entries}, indent=1) + "\n")
    _publish(entries, directory)


def _publish(entries: Sequence[Entry], directory: Path) -> None:
    (directory / "results.md").write_text(markdown(entries))
    if directory == RESULTS:
        README.write_text(_HEADLINE.sub(lambda _: f"\n{headlines(entries)}\n", README.read_text()))
    _plot(entries, directory / "results.png")


def save_apart(module: str, title: str, entries: Sequence[Entry], *, has_details: bool = False) -> None:
    """The own file of a benchmark that is measured without the others. `title` is also that of its method."""
    method = f"README.md#{title.lower().replace(' ', '-')}"
    made = f"Made by `python -m benchmarks.{module}`; do not edit. See the [method]({method})."
    lines = [f"# {title}", "", made, *_where_and_when(entries), "", *_results(entries)]
    lines += _details_section(entries) if has_details else []
    (RESULTS / f"{module.replace('_', '-')}.md").write_text("\n".join(lines) + "\n")


TITLES = {
    "busy_site": "A busy site",
    "applications": "Application loads",
    "same_promise": "The same promise",
    "zones": "Three zones",
    "publish_channels": "Publishing to a cluster",
    "streams_group": "Consumer groups",
    "pipelines": "Pipelines of XADD",
    "fanout": "Fan-out",
    "publish_none": "Durability none",
    "latency": "Latency",
    "one_node": "One node",
    "pause": "Pauses under load",
    "snapshot": "Pauses during snapshots",
    "memory": "Memory for each message",
    "clients": "The Python client",
    "answers": "AI answers",
    "pages": "Browsers",
    "workers": "Workers",
}
NAMES = tuple(TITLES)


def row_of(entry: Entry) -> Row:
    return Row(**{name: value for name, value in entry.items() if name not in ("verdict", "on")})


def markdown(entries: Sequence[Entry]) -> str:
    runs = [entry["on"] for entry in entries]
    usual = max(runs, key=runs.count, default=None)
    lines = [
        "# Benchmark results",
        "",
        "Made by `make bench`; do not edit. The [method](README.md) describes each load. Unless it says otherwise,",
        f"figures are medians of {FULL.pairs} interleaved pairs, with servers and load generator on the same",
        "cores. A ratio above 1 means that Riverbus is better. *Of it* marks a cost as a share of the peer's, where",
        "less is better. [results.json](results.json) has every sample, and a [chart](results.png) the ratios.",
        _STEAL,
        *_where_and_when([entry for entry in entries if entry["on"] == usual]),
    ]
    for benchmark, group in groupby(entries, itemgetter("benchmark")):
        section = list(group)
        merged = [entry for entry in section if entry["on"] != usual]
        lines += ["", f"## {TITLES[benchmark]}", *_where_and_when(merged), "", *_results(section)]
    return "\n".join(lines + _details_section(entries)) + "\n"


def _details_section(entries: Sequence[Entry]) -> list[str]:
    details = ([row.figure, details_of(row)] for row in map(row_of, entries) if details_of(row))
    return ["", "## Costs and other details", "", *_table(("load", "details"), details, "---")]


def headlines(entries: Sequence[Entry]) -> str:
    """Returns the README's tables. Each but the site's ends with the worst of all results against its kind of peer."""
    rows = [row for row in map(row_of, entries) if row.ratio and not row.error]
    equal = _headline_table([row for row in rows if row.peer_name in _EQUAL_PEER_NAMES], EQUAL_HEADLINES)
    weaker = _headline_table([row for row in rows if row.peer_name not in _EQUAL_PEER_NAMES], WEAKER_HEADLINES)
    machines = dict.fromkeys("{cores} cores ({cpu})".format_map(entry["on"]) for entry in entries)
    where = f"Servers and load generator shared {' or '.join(machines)}.\n{_STEAL}"
    of_site = [_headline(row.figure, row) for row in rows if row.peer_name == SOCKUDO]
    site = [SITE, "\n".join(_table(("load", "Riverbus", "peer", "ratio"), of_site, "---:"))] if of_site else []
    return "\n\n".join([*site, EQUAL_PEERS, equal, WEAKER_PEERS, weaker, where]) + "\n"


def _headline_table(rows: Sequence[Row], texts: dict[str, str]) -> str:
    chosen = {}
    for start, text in texts.items():
        if found := [row for row in rows if row.figure.startswith(start)]:
            chosen[text] = found[0]
    if rows:
        worst = min(rows, key=_advantage)
        text = next((text for text, row in chosen.items() if row is worst), worst.figure)
        chosen.pop(text, None)
        chosen[f"**the worst:** {text}"] = worst
    # No shares here: in every row, a ratio above 1 is better.
    cells = (_headline(text, replace(row, judged="ratio")) for text, row in chosen.items())
    return "\n".join(_table(("load", "Riverbus", "peer", "ratio"), cells, "---:"))


def _headline(text: str, row: Row) -> list[str]:
    return [_with_steal(text, row), *_figures(row)[1:]]


def _with_steal(text: str, row: Row) -> str:
    """Adds the row's steal to the text of its load, if that was more than a sample may have."""
    steal = row.steal_percent or 0.0
    return f"{text} (steal {steal:.0f} %)" if steal > FULL.steal_max else text


def _advantage(row: Row) -> float:
    """Above 1, Riverbus is better."""
    assert row.ratio
    return 1 / row.ratio if row.judged == "share" else row.ratio


def _where_and_when(entries: Sequence[Entry]) -> list[str]:
    texts = dict.fromkeys(_MEASURED.format_map(entry["on"]) for entry in entries)
    return [line for text in texts for line in ("", text)]


def _results(entries: Sequence[Entry]) -> list[str]:
    return _table(("load", "Riverbus", "peer", "ratio"), map(_result, _by_load(entries)), "---:")


def _table(head: Sequence[str], rows: Iterable[Sequence[str]], alignment: str) -> list[str]:
    rule = ["---", *[alignment] * (len(head) - 1)]
    return ["| " + " | ".join(map(_cell, cells)) + " |" for cells in (head, rule, *rows)]


def _cell(text: str) -> str:
    """An error may quote a log."""
    return " ".join(text.split()).replace("|", "\\|")


def _by_load(entries: Sequence[Entry]) -> Iterable[list[Row]]:
    """A load that is compared with several peers has a `Row` for each."""
    loads: dict[str, list[Row]] = {}
    for row in map(row_of, entries):
        loads.setdefault(row.figure, []).append(row)
    return loads.values()


def _result(rows: Sequence[Row]) -> list[str]:
    """One line for a load, with all of its peers."""
    _, ours, peers, ratios = zip(*map(_figures, rows), strict=True)
    outcomes = [f"**error**: {row.error}" if row.error else ratio for row, ratio in zip(rows, ratios, strict=True)]
    return [_with_steal(rows[0].figure, rows[0]), ours[0], "<br>".join(peers), "<br>".join(outcomes)]


def details_of(row: Row) -> str:
    return "; ".join(f"{name}: {_detail(value)}" for name, value in row.details.items())


def _detail(value: object) -> str:
    values = value if isinstance(value, list) else [value]
    return ", ".join(_number(item) if isinstance(item, int | float) else str(item) for item in values)


def _plot(entries: Sequence[Entry], path: Path) -> None:
    """The ratios to the peers, as bars from 1 on a logarithmic axis."""
    import matplotlib as mpl

    mpl.use("agg")
    from matplotlib import pyplot, ticker

    ratios = [(f"{row.figure} / {row.peer_name}", _advantage(row)) for row in map(row_of, entries) if row.ratio]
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
