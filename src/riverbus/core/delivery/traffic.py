"""Finds the busiest channels among the messages that this node applies or relays, for `riverbus top`.

Traffic is counted in a table of at most CHANNELS_MAX channels. A run (consecutive messages to one channel) costs a
single lookup, regardless of its length. When the table is full, the half of its channels with the least traffic is
evicted, so a channel with a significant share of the traffic always stays in the table.
"""

from __future__ import annotations

import msgspec

from riverbus._native import Tally

CHANNELS_MAX = 1024  # the size of the table
PERIOD_S = 5.0  # the rates are those of the last whole period


class ChannelTraffic(msgspec.Struct, gc=False):
    """Amounts per second."""

    messages: float = 0
    bytes: float = 0


class Traffic:
    def __init__(self) -> None:
        self.tally = Tally(CHANNELS_MAX)  # of the present period
        self._since: float | None = None
        self._last: tuple[float, Tally] | None = None  # a period: its seconds, and its sums

    def poll(self, now: float) -> None:
        """Starts a new period of measurement if the present one is over. Call it once a second."""
        if self._since is None:
            self._since = now
        elif now - self._since >= PERIOD_S:
            self._last = self._present(now)
            self.tally, self._since = Tally(CHANNELS_MAX), now

    def _present(self, now: float) -> tuple[float, Tally]:
        return max(1.0, now - (self._since or now)), self.tally

    def busiest(self, now: float, count: int) -> tuple[ChannelTraffic, list[tuple[bytes, ChannelTraffic]]]:
        """Returns the traffic per second of all channels together, and of the busiest ones."""
        seconds, tally = self._last or self._present(now)

        def per_second(messages: int, size: int) -> ChannelTraffic:
            return ChannelTraffic(round(messages / seconds, 1), round(size / seconds))

        first = tally.heaviest(max(0, min(count, CHANNELS_MAX)))
        return per_second(*tally.total), [(name, per_second(*sums)) for name, sums in first]
