"""C23: a transaction or a script takes effect as a whole or not at all, and its reply says which. It is isolated."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from riverbus.sim.checkers import Result, Violation


class Audit(NamedTuple):
    """An operation with `writes` writes has ended. One atomic read after that has found `found` of them done."""

    name: str
    result: Result
    writes: int
    found: int
    ticket: int | None = None  # what it got from the counter that all clients increment


def check_transactions(audits: Iterable[Audit]) -> Iterator[Violation]:
    holders: dict[int, str] = {}
    for name, result, writes, found, ticket in audits:
        if ticket is not None:
            if ticket in holders:
                yield Violation("C23", name, f"it counted {ticket}, and so did {holders[ticket]}")
            holders[ticket] = name
        if found not in {"ok": (writes,), "fail": (0,), "info": (0, writes)}[result]:
            yield Violation("C23", name, f"its result was {result}, and {found} of its {writes} writes are done")
