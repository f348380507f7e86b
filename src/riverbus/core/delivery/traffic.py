"""Finds the channels that have most of the messages that this node applies or relays, for `riverbus top`.

A run of messages costs one look into a table of bounded size, however many messages it has. When the table is full, the
lighter half of its channels makes room. So a channel with a noticeable part of the traffic is always in it.
"""

from __future__ import annotations

from heapq import nlargest
from operator import itemgetter
from typing import NamedTuple

import msgspec

CHANNELS_MAX = 1024  # the size of the table
PERIOD_S = 5.0  # the rates are those of the last whole period
_MESSAGE_BYTES = 100  # a weight is the bytes, and so many more for each message
_sums_of = itemgetter(1)


class ChannelTraffic(msgspec.Struct, gc=False):
    """Amounts per second."""

    messages: float = 0
    bytes: float = 0


Sums = list[int]  # weight, messages. Python changes and sorts lists faster than objects with fields


class _Period(NamedTuple):
    seconds: float
    channels: dict[bytes, Sums]
    others: Sums  # of the channels that were dropped from the table

    def per_second(self, sums: Sums) -> ChannelTraffic:
        weight, messages = sums
        size = weight - _MESSAGE_BYTES * messages
        return ChannelTraffic(round(messages / self.seconds, 1), round(size / self.seconds))


class Traffic:
    def __init__(self) -> None:
        self._channels: dict[bytes, Sums] = {}
        self._others = [0, 0]
        self._since: float | None = None
        self._last: _Period | None = None

    def add(self, channel: bytes, messages: int, size: int) -> None:
        """Called for each run: a hot path."""
        sums = self._channels.get(channel)
        if sums is None:
            if len(self._channels) >= CHANNELS_MAX:
                self._make_room()
            sums = self._channels[channel] = [0, 0]
        sums[0] += size + _MESSAGE_BYTES * messages
        sums[1] += messages

    def _make_room(self) -> None:
        ranked = sorted(self._channels.items(), key=_sums_of, reverse=True)
        self._channels = dict(ranked[: CHANNELS_MAX // 2])
        self._others = _total(self._others, *map(_sums_of, ranked[CHANNELS_MAX // 2 :]))

    def look(self, now: float) -> None:
        """Call it once a second."""
        if self._since is None:
            self._since = now
        elif now - self._since >= PERIOD_S:
            self._last = self._present(now)
            self._channels, self._others, self._since = {}, [0, 0], now

    def _present(self, now: float) -> _Period:
        return _Period(max(1.0, now - (self._since or now)), self._channels, self._others)

    def busiest(self, now: float, count: int) -> tuple[ChannelTraffic, list[tuple[bytes, ChannelTraffic]]]:
        """The traffic per second of all channels together, and of the busiest ones."""
        period = self._last or self._present(now)
        whole = _total(period.others, *period.channels.values())
        first = nlargest(count, period.channels.items(), key=_sums_of)
        return period.per_second(whole), [(name, period.per_second(sums)) for name, sums in first]


def _total(*sums: Sums) -> Sums:
    return [sum(column) for column in zip(*sums, strict=True)]
