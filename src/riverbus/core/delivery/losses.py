"""Finds the subscribers that may have missed ephemeral messages, so that they can be disconnected.

Messages with durability `none` and keyspace events have neither an ID nor a history, so a subscriber can neither catch
up on them nor be told which ones it missed. They are lost when a link to a peer or to a gateway breaks or overflows.

The sending side of a link therefore remembers which channels recently had such messages (`RecentChannels`). When the
link works again, the sender reports those channels before any later message. A report travels as an SPUBLISH to
LOST_CHANNEL with one channel name in each payload, so that a process of an older release ignores it.
"""

from __future__ import annotations

from collections import OrderedDict
from math import inf

from riverbus import limits
from riverbus.core.model.glob import literal_start

GAP_CHANNEL = b"__riverbus__:gap"  # subscribing to this channel asks for gap notifications
LOST_CHANNEL = b"__riverbus__:lost"  # clients cannot publish here. In a report, this name stands for all channels
_EVENT_PREFIXES = b"__keyspace@", b"__keyevent@"
_NAME_COST = 32  # what a name counts toward RECENT_EPHEMERAL_BYTES, beyond its length


def may_receive_events(space: str, name: bytes) -> bool:
    """True if a subscription to this channel or pattern may receive keyspace events."""
    if space != "pattern":
        return space == "channel" and name.startswith(_EVENT_PREFIXES)
    start = literal_start(name)
    return any(start.startswith(prefix) or prefix.startswith(start) for prefix in _EVENT_PREFIXES)


def key_of_event(channel: bytes, payload: bytes) -> bytes:
    """Returns the key that a keyspace event concerns."""
    return channel.partition(b"__:")[2] if channel.startswith(_EVENT_PREFIXES[0]) else payload


class RecentChannels:
    """Remembers when each channel last had an ephemeral message, for a bounded number of channels."""

    def __init__(self) -> None:
        self._times = OrderedDict[bytes, float]()  # the oldest first
        self._bytes = 0
        self._forgotten_at = -inf  # the latest time of a channel that is no longer remembered

    def note(self, channel: bytes, now: float) -> None:
        if channel in self._times:
            self._times.move_to_end(channel)
        else:
            self._bytes += len(channel) + _NAME_COST
        self._times[channel] = now
        while self._bytes > limits.RECENT_EPHEMERAL_BYTES:
            oldest, self._forgotten_at = self._times.popitem(last=False)
            self._bytes -= len(oldest) + _NAME_COST

    def since(self, time: float) -> list[bytes]:
        """Returns the payloads of a report that all messages from this time on may be lost."""
        if self._forgotten_at >= time:
            return [LOST_CHANNEL]
        return [channel for channel, at in self._times.items() if at >= time]
