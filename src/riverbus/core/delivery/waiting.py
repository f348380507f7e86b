"""Wait queues by key, for blocked commands (core/handlers/blocking.py) and cached keys (core/sessions/tracking.py).

A change only marks its key as ready. A task of the run queue then wakes the key's waiters in order of arrival, so none
sees half of a transaction. Waiters of one `group` compete for messages: only as many are woken as messages have come.
Other changes (the key is gone, its group destroyed) wake them all. Blocking pops compete in the same way, for the
elements that their key has.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Sequence
from typing import Protocol

from riverbus.core.delivery.claims import Claims
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Task
from riverbus.core.ports.results import CREATED, ERASED, Event
from riverbus.messages import Reply

_EVERYONE = 2**62
# These keyspace events concern no competing waiter. New entries are counted by `on_run`.
_HARMLESS = frozenset(("xadd", "xtrim", "xdel", "expire", "persist", "xgroup-createconsumer", CREATED, ERASED))


class Waiting(Protocol):
    """The read of a blocked session, as the session sees it."""

    def give_up(self) -> None:
        """The connection is gone."""

    def unblock(self, reply: Reply) -> None:
        """Ends the read with this reply, unless a better one is on its way (CLIENT UNBLOCK)."""


class RemoteClient(Protocol):
    """A gateway's client, as the blocked commands of its proxy see it (core/feeds/proxies.py)."""

    is_gone: bool
    is_at_edge: bool

    def probe(self, done: Callable[[], None]) -> float:
        """Calls `done` once `is_gone` is up to date. Returns since when the gateway owes an answer."""


class BlockedRead(ABC):
    """Waits for a change of any of its `channels`."""

    __slots__ = ("channels",)
    channels: tuple[bytes, ...]
    group: bytes | str | None = None  # a consumer group, or the type that it pops. None: it takes nothing from others
    is_blocked = True  # a client waits for the answer
    is_asking = False  # it has a write under way, which will see the change

    @abstractmethod
    def wake(self, shared: dict[Hashable, Reply]) -> None:
        """Answers and leaves the queue, or goes on waiting. `shared` caches replies for those woken with it."""

    def supply(self, key: bytes, arrived: int) -> int:
        """How many waiters of its group may get something from the key, to which so many messages have come."""
        return arrived


class BlockedReads:
    """`waiting` is empty whenever nobody waits, so that the hot path tests only that."""

    def __init__(self, queue: RunQueue) -> None:
        self._queue = queue
        self.waiting: dict[bytes, dict[BlockedRead, None]] = {}
        # The keys that have a task, with their new messages. None: no change since the task last ran.
        self.woken: dict[bytes, int | None] = {}
        self.count = 0  # the number of blocked clients
        self.tracked = 0  # the number of cached keys
        self.claims = Claims()
        self._is_serving = False

    def add(self, read: BlockedRead) -> None:
        self.count += read.is_blocked
        self.tracked += not read.is_blocked
        for channel in read.channels:
            self.waiting.setdefault(channel, {})[read] = None

    def remove(self, read: BlockedRead) -> None:
        self.count -= read.is_blocked
        self.tracked -= not read.is_blocked
        for channel in read.channels:
            if read in (reads := self.waiting.get(channel, {})):  # a key may be named twice
                del reads[read]
                if not reads:
                    del self.waiting[channel]

    def on_run(self, channel: bytes, count: int = 1) -> None:
        """`count` messages came to the channel, or the reads that they woke did not take them."""
        if channel in self.waiting:
            if channel not in self.woken:
                self._queue.add(self._wake(channel))
            self.woken[channel] = (self.woken.get(channel) or 0) + count

    def serve(self, key: bytes) -> None:
        """The key has elements. If the turn has time, its waiters pop them now: before the pusher's next command."""
        if key in self.woken or self._is_serving or self._queue.left <= 0:
            self.on_run(key, 0)
            return
        self.woken[key], self._is_serving = 0, True
        if not self._queue.advance(task := self._wake(key)):
            self._queue.add(task)
        self._is_serving = False

    def on_events(self, events: Sequence[Event]) -> None:
        """The changes of a whole entry."""
        for _, name, key in events:
            if name == CREATED and key in self.waiting:
                self.serve(key)
        for _, name, key in events:
            if key in self.waiting:
                self.on_run(key, 0 if name in _HARMLESS else _EVERYONE)

    def wake_all(self) -> None:
        """The state was replaced: whatever they wait for may have come with it."""
        for key in self.waiting:
            self.on_run(key, _EVERYONE)

    def _wake(self, key: bytes) -> Task[None]:
        while (count := self.woken[key]) is not None:
            self.woken[key] = None
            reads = self.waiting.get(key, {})
            shared: dict[Hashable, Reply] = {}
            left: dict[bytes | str, int] = {}  # by group: messages that no waiter was woken for
            for read in list(reads):
                if read not in reads or read.is_asking:
                    continue
                if (group := read.group) is not None:
                    left[group] = (left[group] if group in left else read.supply(key, count)) - 1
                    if left[group] < 0:
                        continue
                read.wake(shared)
                yield 5 + 5 * len(read.channels)
        del self.woken[key]

    def keys(self) -> int:
        """Keys for which a blocked client waits."""
        return sum(any(read.is_blocked for read in reads) for reads in self.waiting.values())

    def group_keys(self) -> int:
        """Keys for which some group's consumer waits."""
        return sum(any(type(read.group) is bytes for read in reads) for reads in self.waiting.values())

    def invariants(self) -> None:
        assert all(self.waiting.values())
        assert self.count == len({read for reads in self.waiting.values() for read in reads if read.is_blocked})
