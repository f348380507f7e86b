"""The table that a benchmark prints for developers. Unlike the manual, it has regression checks, floors and aims."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from benchmarks import labels
from benchmarks.harness import Row
from benchmarks.tables import number

_STYLES = {"aim": "green", "floor": "yellow", "below floor": "bold red", "error": "bold red", "shown": "dim"}
_WIDTH = 320  # outside a terminal, so that no description is wrapped
_TEXT_COLUMNS = ("load", "compared with", "verdict")
_COLUMNS = ("load", "Riverbus", "compared with", "its result", "ratio", "floor", "aim", "verdict")


def new_console() -> Console:
    return Console(width=None if sys.stdout.isatty() else _WIDTH)


def show(rows: Sequence[Row], console: Console) -> None:
    table = Table(show_edge=False)
    for column in _COLUMNS:
        table.add_column(column, justify="left" if column in _TEXT_COLUMNS else "right")
    for row in rows:
        figures = (row.figure, labels.our_figure(row), labels.peer(row), labels.peer_figure(row), labels.ratio(row))
        bounds = (_bound(row, row.floor), _bound(row, row.aim))
        style = _STYLES[row.verdict]
        table.add_row(*map(escape, figures + bounds), f"[{style}]{row.verdict}[/{style}]")
        if row.error:
            table.add_row(f"[red]  {escape(row.error)}[/red]")
    console.print(table)


def _bound(row: Row, bound: float | None) -> str:
    if bound is None:
        return ""
    return f"{bound:.3g}x" if row.judged == "ratio" else f"{number(bound)} {row.unit}"
