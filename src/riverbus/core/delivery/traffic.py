"""Finds the channels that have most of the messages that this node applies or relays, for `riverbus top`.

A run of messages costs one look into a table of bounded size, however many messages it has. When the table is full, the
lighter half of its channels makes room. So a channel with a noticeable part of the traffic is always in it.
"""

from __future__ import annotations

from heapq import nlargest
from typing import NamedTuple

import msgspec

CHANNELS_MAX = 1024  # the size of the table
PERIOD_S = 5.0  # the rates are those of the last whole period


class ChannelTraffic(msgspec.Struct, gc=False):
    """Holds sums while a period lasts. In an answer it holds amounts per second."""

    messages: float = 0
    bytes: float = 0

    @property
    def weight(self) -> float:
        """A message costs about as much as 100 bytes."""
        return self.bytes + 100 * self.messages

    def add(self, other: ChannelTraffic) -> None:
        self.messages += other.messages
        self.bytes += other.bytes

    def per_second(self, seconds: float) -> ChannelTraffic:
        return ChannelTraffic(round(self.messages / seconds, 1), round(self.bytes / seconds))


class _Period(NamedTuple):
    seconds: float
    channels: dict[bytes, ChannelTraffic]
    others: ChannelTraffic  # the traffic of the channels that were dropped from the table


class Traffic:
    def __init__(self) -> None:
        self._channels: dict[bytes, ChannelTraffic] = {}
        self._others = ChannelTraffic()
        self._since: float | None = None
        self._last: _Period | None = None

    def add(self, channel: bytes, messages: int, size: int) -> None:
        """Called for each run: a hot path."""
        sums = self._channels.get(channel)
        if sums is None:
            if len(self._channels) >= CHANNELS_MAX:
                self._make_room()
            sums = self._channels[channel] = ChannelTraffic()
        sums.messages += messages
        sums.bytes += size

    def _make_room(self) -> None:
        ranked = sorted(self._channels.items(), key=lambda each: each[1].weight, reverse=True)
        self._channels = dict(ranked[: CHANNELS_MAX // 2])
        for _, sums in ranked[CHANNELS_MAX // 2 :]:
            self._others.add(sums)

    def look(self, now: float) -> None:
        """Call it once a second."""
        if self._since is None:
            self._since = now
        elif now - self._since >= PERIOD_S:
            self._last = self._present(now)
            self._channels, self._others, self._since = {}, ChannelTraffic(), now

    def _present(self, now: float) -> _Period:
        return _Period(max(1.0, now - (self._since or now)), self._channels, self._others)

    def busiest(self, now: float, count: int) -> tuple[ChannelTraffic, list[tuple[bytes, ChannelTraffic]]]:
        """The traffic per second of all channels together, and of the busiest ones."""
        period = self._last or self._present(now)
        whole = ChannelTraffic(period.others.messages, period.others.bytes)
        for sums in period.channels.values():
            whole.add(sums)
        first = nlargest(count, period.channels.items(), key=lambda each: each[1].weight)
        return whole.per_second(period.seconds), [(name, sums.per_second(period.seconds)) for name, sums in first]
