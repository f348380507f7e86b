"""Remembers the edges whose link to this node ended without a goodbye.

Most have only moved to another home. That node soon reports them (core/feeds/feeds.py), and they are forgotten.
"""

from __future__ import annotations

import msgspec

from riverbus.core.model.status import LostEdge
from riverbus.limits import GATEWAYS_MAX

MOVE_S = 3.0  # for an edge to find another home, and for that one to report it
KEPT_S = 3600.0


class _Loss(msgspec.Struct):
    origin: int
    at: float
    clients: int
    is_back: bool = False


class LostEdges:
    def __init__(self) -> None:
        self._losses: dict[str, _Loss] = {}  # by name, the oldest first

    def add(self, origin: int, name: str, clients: int, now: float) -> None:
        self._losses.pop(name, None)
        self._losses[name] = _Loss(origin, now, clients)
        if len(self._losses) > GATEWAYS_MAX:
            del self._losses[next(iter(self._losses))]

    def on_alive(self, origin: int, name: str) -> None:
        """Some node has this edge. Each start of an edge has another origin."""
        if (loss := self._losses.get(name)) is None:
            return
        if loss.origin == origin:
            del self._losses[name]
        else:
            loss.is_back = True

    def status(self, now: float) -> list[LostEdge]:
        return [
            LostEdge(name, int(now - loss.at), loss.clients, loss.is_back)
            for name, loss in self._losses.items()
            if MOVE_S <= now - loss.at < KEPT_S
        ]
