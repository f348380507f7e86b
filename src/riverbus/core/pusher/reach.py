"""Detects that this node cannot reach a majority of its cluster, so that its web clients can move to another node.

It asks shard 0 for a read index once a second. That needs the answers of a majority, but no entry in the log.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.limits import WEB_ALONE_S

if TYPE_CHECKING:
    from riverbus.core.ports.interfaces import Backend
    from riverbus.messages import BusError


class Reach:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._failures = 0  # consecutive. Counted and not timed, because a paused process has asked nobody.

    @property
    def is_alone(self) -> bool:
        return self._failures >= WEB_ALONE_S

    def poll(self) -> None:
        """Call it once a second."""
        self._backend.await_read_index((0,), self._on_answer)

    def _on_answer(self, error: BusError | None) -> None:
        self._failures = 0 if error is None else self._failures + 1
