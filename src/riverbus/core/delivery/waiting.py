"""Reads that wait for a message (XREAD BLOCK, XREADGROUP BLOCK), by key, in order of arrival.

Keys that a client caches wait here, too, for any change (core/sessions/tracking.py).

`on_run` and `on_change` only note what happened to a key; `retry_woken`, at the end of the turn, lets those that wait
for it look again, the earliest first. A message is for every XREAD, but for one consumer of each group: so of a group's
waiters only as many look as there are new messages. A change of another kind (the key is gone, renamed, its group
destroyed) is for all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from riverbus import limits
from riverbus.messages import Reply

_EVERYONE = 2**62
# How many consumers of each group a keyspace event wakes, if not all.
_WOKEN_BY = {"xadd": 1, "xtrim": 0, "xdel": 0, "expire": 0, "persist": 0, "xgroup-createconsumer": 0}


class Waiting(Protocol):
    """The read of a blocked session, as the session sees it."""

    def give_up(self) -> None:
        """The connection is gone."""
        ...

    def unblock(self, reply: Reply) -> None:
        """Ends the read with this reply, unless a better one is on its way (CLIENT UNBLOCK)."""
        ...


class BlockedRead(Protocol):
    """A read that waits. `ordinal` is its place in order of arrival. `group` is None for XREAD."""

    ordinal: int

    @property
    def channels(self) -> tuple[bytes, ...]: ...

    @property
    def group(self) -> bytes | None: ...

    @property
    def is_blocked(self) -> bool:
        """A client waits for the answer."""
        ...

    @property
    def is_asking(self) -> bool:
        """The read is looking for messages already, so it will see what has just happened."""
        ...

    def retry(self) -> None:
        """Something arrived: answer and `BlockedReads.remove` itself, or go on waiting."""
        ...


class BlockedReads:
    """`waiting` is empty whenever nobody waits, so that the hot path tests only that."""

    def __init__(self) -> None:
        self.waiting: dict[bytes, dict[BlockedRead, None]] = {}
        self.woken: dict[bytes, int] = {}  # new messages, or _EVERYONE
        self.late: dict[BlockedRead, None] = {}  # woken, and looking in a later turn
        self._ordinal = 0
        self.count = 0  # the number of blocked clients

    def add(self, read: BlockedRead) -> None:
        self._ordinal += 1
        read.ordinal = self._ordinal
        self.count += read.is_blocked
        for channel in read.channels:
            self.waiting.setdefault(channel, {})[read] = None

    def remove(self, read: BlockedRead) -> None:
        self.count -= read.is_blocked
        for channel in dict.fromkeys(read.channels):
            reads = self.waiting[channel]
            del reads[read]
            if not reads:
                del self.waiting[channel]

    def on_run(self, channel: bytes, count: int = 1) -> None:
        """`count` messages came to the channel, or the reads that they woke did not take them."""
        if channel in self.waiting:
            self.woken[channel] = self.woken.get(channel, 0) + count

    def on_change(self, key: bytes) -> None:
        if key in self.waiting:
            self.woken[key] = _EVERYONE

    def on_events(self, events: Iterable[tuple[str, str, bytes]]) -> None:
        for _, name, key in events:
            if key in self.waiting:
                self.on_run(key, _WOKEN_BY.get(name, _EVERYONE))

    def wake_all(self) -> None:
        """The state was replaced: whatever they wait for may have come with it."""
        self.woken.update(dict.fromkeys(self.waiting, _EVERYONE))

    def retry_woken(self, has_time: Callable[[], bool] = lambda: True) -> None:
        """Retries as many woken reads as a turn has room and time for, in order of arrival: at least one."""
        woken, self.woken = self.woken, {}
        reads = dict(self.late)
        for channel, count in woken.items():
            reads.update(dict.fromkeys(self._chosen(channel, count)))
        in_order = sorted(reads, key=lambda each: each.ordinal)
        self.late = dict.fromkeys(in_order[limits.WOKEN_PER_TURN :])
        for at, read in enumerate(in_order[: limits.WOKEN_PER_TURN]):
            if at and not has_time():  # each reply has a copy of the entries, which may be large
                self.late = dict.fromkeys(in_order[at:])
                break
            if any(read in self.waiting.get(channel, ()) for channel in read.channels):
                read.retry()

    def _chosen(self, channel: bytes, count: int) -> list[BlockedRead]:
        left: dict[bytes, int] = {}  # by group
        chosen = []
        for read in self.waiting.get(channel, ()):
            group = read.group
            if group is None:
                chosen.append(read)
            elif not read.is_asking and read not in self.late and left.setdefault(group, count) > 0:
                left[group] -= 1
                chosen.append(read)
        return chosen

    def keys(self) -> int:
        """Keys for which a blocked client waits."""
        return sum(any(read.is_blocked for read in reads) for reads in self.waiting.values())

    def group_keys(self) -> int:
        """Keys for which some group's consumer waits."""
        return sum(any(read.group is not None for read in reads) for reads in self.waiting.values())

    def invariants(self) -> None:
        assert all(self.waiting.values())
        assert self.count == len({read for reads in self.waiting.values() for read in reads if read.is_blocked})
        for reads in self.waiting.values():
            ordinals = [read.ordinal for read in reads]
            assert ordinals == sorted(ordinals)
