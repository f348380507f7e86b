"""The connection between a simulated gateway and its home (`FeedLink` of core/ports/interfaces.py, once for each end).

Frames arrive in order, after a delay that grows with their size if the route is slow. They wait while the route is cut
or the receiver is paused. What waits beyond the kernels' buffers is the sender's backlog, and the sender gets a turn
when that is gone. When an end closes or dies, some of its last frames still arrive, however late: a home may hear from
a gateway that has long since moved.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from riverbus import limits
from riverbus.sim.process import SimProcess

_RETRY_S = 0.05  # TCP sends again what has not arrived


@dataclass(slots=True)
class Lane:
    """One direction of the route between a gateway and a node. It outlives connections, and faults change it."""

    delay_s: tuple[float, float]
    buffer_bytes: int
    cuts: int = 0
    bytes_per_s: float = math.inf

    @property
    def is_well(self) -> bool:
        return not self.cuts and self.bytes_per_s == math.inf


class LinkEnd:
    """What one process has of a connection. Its owner sets `on_frame` and `on_closed`; `on_sent` is for checkers."""

    other: LinkEnd
    on_frame: Callable[[bytes], None]
    on_closed: Callable[[], None]

    def __init__(self, process: SimProcess, lane: Lane, random: Random) -> None:
        self.process = process
        self.lane = lane  # away from this end
        self.is_open = True
        self.is_local = False  # both ends are on one machine
        self.vanished_at = -math.inf
        self.on_sent: Callable[[bytes], None] = lambda frame: None
        self._clock = process.clock
        self._random = random
        self._flying: deque[tuple[float, bytes | None]] = deque()  # with their arrivals; None is the end
        self._flying_bytes = 0
        self._is_pumping = False
        process.connections.append(self)

    # --- the core's side ----------------------------------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        assert len(frame) <= limits.FEED_FRAME_BYTES_MAX, f"a frame of {len(frame)} bytes"
        if self.is_open:
            self._flying_bytes += len(frame)
            self._put(frame)
            self.on_sent(frame)

    def backlog_bytes(self) -> int:
        return max(0, self._flying_bytes - self.lane.buffer_bytes)

    def close(self, reason: str) -> None:
        if self.is_open:
            self._abort()

    # --- the world's side ---------------------------------------------------------------------------------------------

    def shut(self) -> None:
        """The connection is reset, and the process learns it at once."""
        self._clock.after(0.0, lambda: self.process.while_running(self._learn_end))

    def on_node_gone(self) -> None:
        """The process has ended. If its machine lost power, nobody notifies the other end."""
        is_notified = self._random.random() < 0.7 or self.is_local
        self.vanished_at = -math.inf if is_notified else self._clock.now
        self._abort(is_notified)

    def _abort(self, is_notified: bool = True) -> None:
        self.is_open = False
        if self in self.process.connections:
            self.process.connections.remove(self)
        for _ in range(self._random.randint(0, len(self._flying)) if self._random.random() < 0.5 else 0):
            self._flying.pop()
        if is_notified:
            self._put(None)

    def _learn_end(self) -> None:
        if self.is_open:
            self._abort()
            self.process.input()
            self.on_closed()

    # --- the way ------------------------------------------------------------------------------------------------------

    def _put(self, frame: bytes | None) -> None:
        low, high = self.lane.delay_s
        at = self._clock.now + low + (high - low) * self._random.random()
        if self._flying:
            at = max(at, self._flying[-1][0])
        self._flying.append((at + len(frame or b"") / self.lane.bytes_per_s, frame))
        self._pump_at(self._flying[0][0])

    def hurry(self) -> None:
        """The lane is fast again."""
        now = self._clock.now
        self._flying = deque((min(at, now), frame) for at, frame in self._flying)
        self._is_pumping = False  # the pump is set for the slow lane
        self._pump_at(now)

    def _pump_at(self, at: float) -> None:
        if not self._is_pumping:
            self._is_pumping = True
            self._clock.at(at, self._pump)

    def _pump(self) -> None:
        self._is_pumping = False
        other, now, had_backlog = self.other, self._clock.now, self.backlog_bytes() > 0
        while self._flying and other.is_open:
            at, frame = self._flying[0]
            if at > now or self.lane.cuts or other.process.is_paused:
                self._pump_at(at if at > now else now + _RETRY_S)
                break
            self._flying.popleft()
            if frame is None:
                other.process.while_running(other._learn_end)
            else:
                self._flying_bytes -= len(frame)
                other.process.on_client_bytes(lambda frame=frame: other.on_frame(frame))  # type: ignore[misc]
        if had_backlog and self.is_open and not self.backlog_bytes():
            self.process.on_client_bytes(lambda: None)
