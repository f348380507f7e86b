"""CLIENT PAUSE: for a while this node's clients are not answered; their commands wait in their backlogs.

While writes alone are paused, commands that read go on, but behind a write of the same connection they wait as well.
`Pipeline` asks `holds` whether a pause holds up a command.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from riverbus.commands import Order

if TYPE_CHECKING:
    from riverbus.core.ports.interfaces import Backend, Cancellable


class Pause:
    """`is_on` is checked before each command that is not a plain publish."""

    def __init__(self, backend: Backend, on_change: Callable[[], None]) -> None:
        self._backend = backend
        self._on_change = on_change
        self._timer: Cancellable | None = None
        self.until = 0.0
        self.writes_only = False
        self.is_on = False

    def begin(self, seconds: float, writes_only: bool) -> None:
        """A longer or stricter pause that is on stays as it is, as in Redis."""
        backend = self._backend
        self.until = max(self.until if self.is_on else 0.0, backend.time() + seconds)
        self.writes_only = writes_only and (self.writes_only or not self.is_on)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = backend.schedule(self.until, self.end)
        self.is_on = True
        self._on_change()

    def end(self) -> None:
        if self.is_on:
            self.is_on = False
            if self._timer is not None:
                self._timer.cancel()
            self._on_change()

    def holds(self, order: Order, is_writing_exec: bool) -> bool:
        return not self.writes_only or order is Order.WRITE or is_writing_exec
