"""Judges the facts of a cluster by the table in troubles.py. `riverbus doctor` and the console show the findings."""

from __future__ import annotations

from collections.abc import Iterator
from typing import get_args

import msgspec

from riverbus.console.facts import Facts
from riverbus.console.signs import Fields, Severity
from riverbus.console.troubles import TROUBLES

_SYMPTOMS_OF_FULL_DISK = ("unready", "flush_stalled", "flush_slow", "disk_soon_full", "unwritten", "behind")
_FIGURES = ("time", "times", "ms", "lag", "share", "used", "most", "free")


class Finding(msgspec.Struct, frozen=True):
    """`broken`: something does not work now. `warning`: it works, and won't if nobody does something.

    `note`: it is valid use, which may not be intended.
    """

    severity: Severity
    trouble: str
    what: str
    effect: str
    cure: str


def examine(facts: Facts) -> list[Finding]:
    """The worst first; none for a healthy cluster."""
    found = []
    full = {node for node, machine in facts.machines.items() if machine.why_disk_full}
    for row in TROUBLES:
        cases = [it for it in row.poll(facts) if row.name not in _SYMPTOMS_OF_FULL_DISK or it["node"] not in full]
        for fields in cases if "{number}" in row.cure else _joined(cases):  # such a command is for one node at a time
            number = str(fields.get("node")).partition(".")[0]  # commands take the 3 of node 3.1
            texts = [text.format(number=number, **fields) for text in (row.what, row.effect, row.cure)]
            found.append(Finding(row.severity, row.name, *texts))
    return sorted(found, key=lambda finding: get_args(Severity).index(finding.severity))


def _joined(cases: list[Fields]) -> Iterator[Fields]:
    """Cases that differ only in their node and figures become one, which has those of all in the same order."""
    alike: dict[object, list[Fields]] = {}
    for case in cases:
        alike.setdefault(tuple(each for each in case.items() if each[0] not in ("node", *_FIGURES)), []).append(case)
    for some in alike.values():
        fields = dict(some[0])
        for name in fields:
            if len(set(values := [str(case[name]) for case in some])) > 1:
                fields[name] = (", " if name == "node" else " / ").join(values)
        yield fields
