"""Provides a lock for tasks, which is granted to one task at a time in order of arrival."""

from __future__ import annotations

from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.steps import Task


class Permit:
    """One task's claim to a lock. All tasks that compete share the list `claims`, whose first one is granted."""

    def __init__(self, claims: list[Permit]) -> None:
        self._claims = claims
        self._gate = Gate(is_closed=True)

    @property
    def is_granted(self) -> bool:
        return bool(self._claims) and self._claims[0] is self

    def acquire(self) -> Task[bool]:
        """Waits until the permit is granted, unless it is already. False if the wait was cancelled."""
        if self not in self._claims:
            self._claims.append(self)
        if not self.is_granted:
            yield from waiting_for(self._gate)
        return self.is_granted

    def cancel_wait(self) -> None:
        self._gate.open()

    def release(self) -> None:
        """Gives up the permit, or the wait for it, for good. The first remaining claimant then holds it."""
        if self in self._claims:
            self._claims.remove(self)
            if self._claims:
                self._claims[0]._gate.open()
