"""The public surface: the names and signatures that users' programs rely on, one per line.

    python -m tools.surface            add what is new to the stored list; never removes a line
    python -m tools.surface --print    print the surface of the `riverbus` that Python imports

To list another release, put its `src` on PYTHONPATH.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from tools.surface import python_api, server
from tools.surface.signatures import SEPARATOR, is_compatible

STORED = Path(__file__).parents[2] / "tests/upgrade/surface.txt"


def current() -> set[str]:
    return {*python_api.lines(), *server.lines()}


def stored() -> set[str]:
    return set(STORED.read_text().splitlines())


def broken(promised: Iterable[str], offered: set[str]) -> list[str]:
    """The promised lines that are gone, or whose signature no longer takes every call that it took."""
    signatures = dict(line.split(SEPARATOR) for line in offered if SEPARATOR in line)

    def holds(line: str) -> bool:
        name, _, old = line.partition(SEPARATOR)
        return line in offered or (bool(old) and name in signatures and is_compatible(old, signatures[name]))

    return sorted(line for line in promised if not holds(line))
