"""Markdown tables and numbers, formatted the same way on every page of results."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from decimal import Decimal


def table(head: Sequence[str], rows: Iterable[Sequence[str]], alignment: str) -> list[str]:
    """Returns the lines of a Markdown table. `alignment`, such as "---:", applies to every column but the first."""
    rule = ["---", *[alignment] * (len(head) - 1)]
    return ["| " + " | ".join(map(_cell, cells)) + " |" for cells in (head, rule, *rows)]


def _cell(text: str) -> str:
    """Removes line breaks and escapes bars, because an error message may quote a log."""
    return " ".join(text.split()).replace("|", "\\|")


def rounded(value: float) -> str:
    """Formats a figure with two significant digits, and without an exponent."""
    return f"{Decimal(f'{value:.2g}'):,f}"


def number(value: float | None) -> str:
    """Formats a figure with three significant digits, or as a whole number from 100 upwards."""
    if value is None:
        return "-"
    return f"{value:,.0f}" if abs(value) >= 99.95 else f"{value:.3g}"
