"""The line of a node's scripts: one runs at a time. A script waits while another one still writes a key that it names.

So scripts of one node that change the same key take turns, and don't undo each other's work until one has luck. Those
of other nodes may still come between: then a script runs again (handlers/script_runs.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from riverbus.core.ports import Interpreter


class ScriptRun(Protocol):
    @property
    def names(self) -> frozenset[bytes]:
        """The keys that it says it will use."""
        ...

    def begin(self) -> None:
        """It must call `leave` when its scripts have ended."""
        ...


class ScriptLine:
    """The world provides `interpreter`. It is None where scripts can't run."""

    def __init__(self) -> None:
        self.interpreter: Interpreter | None = None
        self.running: ScriptRun | None = None
        self._waiting: dict[ScriptRun, None] = {}
        self._writing: dict[bytes, int] = {}  # keys, and how many scripts write them now
        self._is_choosing = False

    def enter(self, run: ScriptRun) -> None:
        self._waiting[run] = None
        self._go_on()

    def leave(self, writes: Iterable[bytes]) -> None:
        """The running one has ended. It still writes these keys."""
        self.running = None
        for key in writes:
            self._writing[key] = self._writing.get(key, 0) + 1
        self._go_on()

    def written(self, writes: Iterable[bytes]) -> None:
        for key in writes:
            self._writing[key] -= 1
            if not self._writing[key]:
                del self._writing[key]
        self._go_on()

    def _go_on(self) -> None:
        if self._is_choosing:
            return  # one has ended at once: the loop below goes on
        self._is_choosing = True
        while self.running is None and (run := self._next()) is not None:
            del self._waiting[run]
            self.running = run
            run.begin()
        self._is_choosing = False

    def _next(self) -> ScriptRun | None:
        return next((run for run in self._waiting if self._writing.keys().isdisjoint(run.names)), None)
