"""What `Engine` and `Gateway` share: the clock, the timers, and the order of a turn's end.

A turn is one round of the event loop. The runtime and the simulator call `begin_turn` before each input, and `end_turn`
when all inputs are in. The core calls `touch` when it needs another turn.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial

from riverbus.core.consensus.reach import Deadline
from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.ports.interfaces import Links
from riverbus.core.sessions.registry import Registry


class CoreBase(ABC):
    deadline: Deadline
    registry: Registry

    def __init__(self, touch: Callable[[], None], links: Links | None = None) -> None:
        """`links` lead to the other nodes. A gateway has none."""
        self.timers = Timers()
        self.time: Callable[[], float] = partial(getattr, self.timers, "now")  # not a method: each write calls it
        self._touch = touch
        self._links = links

    # --- turns --------------------------------------------------------------------------------------------------------

    @abstractmethod
    def begin_turn(self, now: float, wall_ms: int) -> None:
        """Call it before each input. `now` is in monotonic seconds, `wall_ms` in Unix milliseconds."""

    def end_turn(self, write_clients: Callable[[], None], after_work: Callable[[], None] | None = None) -> float | None:
        """Acts on the turn's inputs, and writes the output. Returns when the next timer is due, if there is one.

        Other nodes are written before clients, so they have a new subscriber count before a client has its
        confirmation. `after_work` runs when the work is done, and no client has heard of it yet.
        """
        self.timers.fire()
        self.do_work()
        if after_work is not None:
            after_work()
        if self._links is not None:
            self._links.flush()
        write_clients()
        self._write_feeds()
        return self.timers.next_at()

    @abstractmethod
    def do_work(self) -> None:
        """Does each expensive step once for all inputs of the turn. It writes to no client."""

    @abstractmethod
    def _write_feeds(self) -> None:
        """Writes what is left for this node's gateways, or for this gateway's home."""

    @abstractmethod
    def invariants(self) -> None: ...

    # --- the clock (Backend) ------------------------------------------------------------------------------------------

    def wall_ms(self) -> int:
        return self.timers.wall_ms

    def schedule(self, at: float, callback: Callable[[], None]) -> Timer:
        timer = self.timers.schedule(at, callback)
        self._touch()
        return timer

    @property
    def wait_s(self) -> float:
        return self.deadline.wait_s
