"""Knows which gateways are alive in the cluster, so that a leader ends only the presence of dead ones.

Once a second, a home sends the other nodes the origins of its gateways and the names of its edges.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from riverbus.core.delivery import cluster_query
from riverbus.core.model.levels import LOST_EDGES

if TYPE_CHECKING:
    from riverbus.core.delivery.reports import Given
    from riverbus.core.sessions.registry import Registry

_REPORT = "gateway origins"
_NOTIFY_S, _BELIEVED_S = 1.0, 2.5


class Liveness:
    def __init__(self, node: Registry, own: Collection[int], notify: Callable[[bytes], None]) -> None:
        """`own` are the origins of this node's gateways, at any time. `notify` sends a query to all other nodes."""
        self._notify = notify
        self._backend = node.backend
        self._gateways = node.gateways
        self._own = own
        self._heard: dict[int, float] = {}
        self._notify_at = 0.0
        node.reports.add(_REPORT, self._on_notified)

    def origins(self) -> set[int]:
        self._forget()
        return {*self._own, *self._heard}

    def on_tick(self) -> None:
        if self._own and (now := self._backend.time()) >= self._notify_at:
            self._notify_at = now + _NOTIFY_S
            given = {"origins": " ".join(map(str, self._own))}
            if self._backend.view.level >= LOST_EDGES:
                feeds = [each.feed for each in self._gateways.linked.values()]
                given["edges"] = "\n".join(f"{it.origin} {it.name}" for it in feeds if not it.is_worker)
            self._notify(cluster_query.encode(cluster_query.About(_REPORT, given)))

    def _on_notified(self, given: Given) -> None:
        self._forget()
        self._heard |= dict.fromkeys(map(int, given.get("origins", "").split()), self._backend.time())
        for line in given.get("edges", "").splitlines():
            origin, _, name = line.partition(" ")
            self._gateways.lost_edges.on_alive(int(origin), name)

    def _forget(self) -> None:
        now = self._backend.time()
        self._heard = {origin: at for origin, at in self._heard.items() if now - at < _BELIEVED_S}
