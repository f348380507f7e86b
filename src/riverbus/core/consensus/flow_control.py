"""Limits the bytes of writes that a node may have in flight to one shard.

Writes beyond what the shard can process would only sit in queues and delay other clients. The limit therefore follows
the measured throughput: it is the amount that the shard recently completed in UNDER_WAY_S. That period must be longer
than a round trip, or the shard could never reach its full throughput.

route.py enforces the limit, and sessions/backpressure.py slows the clients down when it is reached.
"""

from __future__ import annotations

from math import inf

from riverbus.limits import UNDER_WAY_S


class InFlightLimit:
    __slots__ = ("_at", "_bytes_min", "done_bytes", "room_bytes")

    def __init__(self, bytes_min: int) -> None:
        self._bytes_min = bytes_min
        self.room_bytes = float(bytes_min)
        self.done_bytes = 0
        self._at = 0.0

    def on_tick(self, now: float, is_late: bool, bytes_max: float = inf) -> None:
        """Adjusts the limit (`room_bytes`) to the throughput since the last tick.

        `is_late` means that a write has been in flight for so long that the estimate may be wrong. The limit then drops
        to its minimum.
        """
        if now <= self._at:
            return
        reached = min(self.done_bytes / (now - self._at) * UNDER_WAY_S, bytes_max)
        # Average with the previous limit, because one slow flush says little about the throughput.
        self.room_bytes = float(self._bytes_min) if is_late else max((self.room_bytes + reached) / 2, self._bytes_min)
        self.done_bytes = 0
        self._at = now
