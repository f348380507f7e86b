"""The page of the log's codes: used, retired and free."""

from __future__ import annotations

from itertools import groupby

from riverbus.commands import FACTS
from riverbus.core.state.operations import RETIRED, TYPES
from tools.reference.markdown import code, table

_CODES = range(1, 256)  # a byte
_INTRODUCTION = """# Command codes in the Raft log

Each command in the Raft log is identified by a one-byte code. When you add a command, choose a free code close to the
codes of related commands. The command types are defined in `src/riverbus/commands/`.

A retired code is never reused. Nodes no longer write retired codes, but every release must still be able to read them.

The *level* column shows the lowest format version (which the command line calls `level`) at which the log may contain
the command."""


def page() -> str:
    rows = []
    for kind, group in groupby(_CODES, TYPES.get):
        first, *others = group
        codes = f"{first} to {others[-1]}" if others else str(first)
        rows.append([codes, "**free**", "", ""] if kind is None else [codes, *_cells(kind)])
    return f"{_INTRODUCTION}\n\n{table(('code', 'state', 'type', 'level'), rows)}"


def _cells(kind: type) -> list[str]:
    family = kind.__module__.rpartition(".")[2]
    level = FACTS[kind].level
    return [
        "retired" if kind in RETIRED else "used",
        code(f"{family}.{kind.__name__}"),
        "depends on its fields" if callable(level) else str(level),
    ]
