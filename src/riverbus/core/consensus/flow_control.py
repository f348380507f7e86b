"""Limits how many bytes of a node's writes a shard may have under way: as many as it recently finished in UNDER_WAY_S.

More would only stand in queues, and make other clients wait. UNDER_WAY_S is longer than a round trip, or the shard
could not reach its full pace.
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
        """Adjusts the limit on bytes of writes in flight (`room_bytes`) to the throughput since the last tick.

        `is_late`: a write has been under way for so long that the known pace may be wrong.
        """
        if now <= self._at:
            return
        reached = min(self.done_bytes / (now - self._at) * UNDER_WAY_S, bytes_max)
        # One slow flush says little, so the known pace counts for half.
        self.room_bytes = float(self._bytes_min) if is_late else max((self.room_bytes + reached) / 2, self._bytes_min)
        self.done_bytes = 0
        self._at = now
