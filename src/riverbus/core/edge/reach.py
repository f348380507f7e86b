"""Notices that this node reaches no majority of its cluster any more. Then its pages are better off at another node.

It asks shard 0 for a read barrier once a second: that takes the answers of a majority, and no entry in the log.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.limits import PAGE_ALONE_S

if TYPE_CHECKING:
    from riverbus.core.ports import Backend
    from riverbus.messages import BusError


class Reach:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._unanswered = 0  # they are counted, not timed: a stopped process has asked nobody

    @property
    def is_alone(self) -> bool:
        return self._unanswered > PAGE_ALONE_S

    def look(self) -> None:
        """Call it once a second."""
        self._unanswered += 1
        self._backend.await_read_index((0,), self._on_answer)

    def _on_answer(self, error: BusError | None) -> None:
        if error is None:
            self._unanswered = 0
