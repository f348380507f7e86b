"""The nodes that this node has refused, and why. An operator sees them in `riverbus member list`.

Anybody who reaches the port can get into this list. So it is short, and a line stays for VISITOR_S.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from riverbus.core.access.logins import host_of
from riverbus.limits import VISITOR_S, VISITORS_MAX


class Visitor(NamedTuple):
    node: int  # the number that it gives itself; 0 if it gave none
    host: str
    reason: str
    version: int | None = None  # the version of the membership that does not have the node; a later one may


class Visitors:
    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._refused: dict[tuple[int, str], tuple[float, Visitor]] = {}  # the latest ones last

    def refuse(self, node: int, address: str, reason: str, version: int | None = None) -> None:
        key = node, host_of(address)
        self._refused.pop(key, None)
        self._refused[key] = self._time(), Visitor(*key, reason, version)
        if len(self._refused) > VISITORS_MAX:
            del self._refused[next(iter(self._refused))]

    def let_in(self, node: int) -> None:
        for key in [key for key in self._refused if key[0] == node]:
            del self._refused[key]

    def present(self) -> list[Visitor]:
        since = self._time() - VISITOR_S
        return [visitor for at, visitor in self._refused.values() if at > since]

    def report(self) -> list[dict[str, object]]:
        return [visitor._asdict() for visitor in self.present()]
