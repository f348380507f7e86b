"""docs/reference/limits.md has the values of limits.py, and names only drop reasons that a node counts."""

from __future__ import annotations

import re
from pathlib import Path

from riverbus import limits
from riverbus.core.model import counters

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/reference/limits.md").read_text()
ROWS = [line.strip("| ").split(" | ") for line in PAGE.splitlines() if re.match(r"\| (?!what \|)", line)]
SIZES = {"": 1, "bytes": 1, "KiB": limits.KIB, "MiB": limits.MIB, "GiB": limits.GIB}
SECONDS = {"s": 1, "min": 60, "h": 3600}
PER_SECOND = {"S": 1, "MS": 1000, "US": 1_000_000}


def value_of(text: str, constant: str) -> float:
    """Reads a value in the unit of its constant."""
    digits, _, unit = text.partition(" ")
    number = float(digits.replace(",", ""))
    if unit in SIZES:
        return number * SIZES[unit]
    [own_unit] = PER_SECOND.keys() & constant.split("_")
    return number * SECONDS[unit] * PER_SECOND[own_unit]


def test_each_value_is_that_of_its_constant() -> None:
    stated = [
        (constant, value_of(text, constant))
        for _, values, _, constants in ROWS
        for text, constant in zip(values.split("; "), re.findall(r"`(\w+)`", constants), strict=True)
    ]
    assert stated
    assert stated == [(constant, getattr(limits, constant)) for constant, _ in stated]


def test_each_limit_and_drop_reason_is_in_use() -> None:
    reasons = {value: name for name, value in vars(counters).items() if name.isupper() and isinstance(value, str)}
    named = {reasons[reason] for reason in re.findall(r"\(`([a-z_]+)`\)", PAGE)}
    named.update(constant for *_, constants in ROWS for constant in re.findall(r"`(\w+)`", constants))
    for path in (ROOT / "src/riverbus").rglob("*.py"):
        if path.name not in ("limits.py", "counters.py"):
            named.difference_update(re.findall(r"[A-Z][A-Z_]+", path.read_text()))
    assert not named
