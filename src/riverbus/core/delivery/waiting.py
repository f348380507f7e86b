"""Per-key wait queues for blocked commands (core/handlers/blocking.py) and cached keys (core/sessions/tracking.py).

A change to a key only marks the key as ready. A task in the run queue later wakes the key's waiters in order of
arrival, so that no waiter sees a half-applied transaction.

Waiters with the same `group` compete for messages, so only as many are woken as there are new messages. For example, if
ten consumers of one group are blocked and two entries arrive, two consumers are woken. Blocking pops compete for the
elements of their key in the same way. Other changes, such as deleting the key or destroying the group, wake all
waiters. The order among the waiters of different nodes is the subject of waiter_order.py.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, Protocol

from riverbus._native import Runs, WaitQueues
from riverbus.core.delivery.claims import Claims
from riverbus.core.delivery.waiter_order import WaiterOrder
from riverbus.core.delivery.waiter_reports import WaiterReports
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Task
from riverbus.core.ports.interfaces import Backend, Cancellable
from riverbus.core.ports.results import CREATED, ERASED, Event
from riverbus.messages import Reply

_EVERYONE = 2**62
# These keyspace events concern no competing waiter. New entries are counted by `on_run`.
_HARMLESS = frozenset(("xadd", "xtrim", "xdel", "expire", "persist", "xgroup-createconsumer", CREATED, ERASED))


class Waiting(Protocol):
    """The read of a blocked session, as the session sees it."""

    is_asking: bool  # an attempt is under way, which may take something for the client

    def give_up(self) -> None:
        """Abandons the read, because its connection is gone."""

    def unblock(self, reply: Reply) -> None:
        """Ends the read with this reply, unless a better one is on its way (CLIENT UNBLOCK)."""


class RemoteClient(Protocol):
    """A gateway's client, as the blocked commands of its proxy see it (core/feeds/proxies.py)."""

    is_gone: bool
    is_at_edge: bool

    def check_liveness(self, done: Callable[[], None]) -> float:
        """Calls `done` once `is_gone` is up to date. Returns since when the gateway owes an answer."""


class BlockedRead(ABC):
    """Waits for a change of any of its `channels`."""

    __slots__ = ()
    channels: tuple[bytes, ...]
    queue_position: int  # in the queues. 0 once it has left them
    group: bytes | str | None = None  # a consumer group, or the type that it pops. None: it takes nothing from others
    is_blocked = True  # a client waits for the answer
    is_asking = False  # it has a write under way, which will see the change

    @property
    def is_withheld(self) -> bool:
        """True if its client's access is unconfirmed (subscriber.py), so that it must take nothing from others."""
        return False

    @abstractmethod
    def wake(self, shared: dict[Hashable, Any] | None) -> None:
        """Retries the blocked read after a key has changed: answers its client and leaves the queue, or waits on.

        `shared` caches replies, if others are woken with it.
        """

    def on_timeout(self) -> None:  # noqa: B027 - only those with a deadline need it
        """Lets a subclass end or extend a read that is still blocked at its deadline. Does nothing here."""

    def supply(self, key: bytes, arrived: int) -> int:
        """Returns how many waiters of its group may get something from the key, to which so many messages have come."""
        return arrived


class BlockedReads:
    """Keeps the reads that wait for keys, and wakes them at a change or at their deadline.

    The crate has the queues and the deadlines (native/src/connections/waiting.rs).
    """

    def __init__(self, queue: RunQueue, backend: Backend) -> None:
        self._queue = queue
        self._backend = backend
        self.waiting: WaitQueues[BlockedRead] = WaitQueues()
        self.tracked = 0  # the number of waiters that are cached keys
        self.claims = Claims()
        self.order = WaiterOrder(backend, queue, partial(self.on_run, count=0))
        waiters_of: Callable[[bytes], list[Any]] = self.waiting.waiters_of  # those with a group are blocking writes
        self.reports = WaiterReports(backend, self.order, waiters_of)
        self.is_waking = False  # a task of the run queue takes the marked keys
        self._is_serving = False
        self._timer: Cancellable | None = None
        self._timer_at = inf  # not later than any deadline

    @property
    def count(self) -> int:
        """The number of blocked clients."""
        return self.waiting.waiter_count - self.tracked

    def has_pop_for(self, key: bytes) -> bool:
        """True if a blocked client waits to pop from this key."""
        return any(type(waiter.group) is str for waiter in self.waiting.waiters_of(key))

    def add(self, read: BlockedRead, deadline: float = inf, position: int = 0) -> None:
        position = self.waiting.add(read, read.channels, deadline, position)
        read.queue_position = position  # type: ignore[misc]  # a slot of subclasses
        if deadline < self._timer_at:
            self._set_timer(deadline)
        if self.reports.is_on and read.group is not None:
            self.reports.on_blocked(read.channels)

    def on_tick(self, peers: Sequence[int]) -> None:
        if self.reports.on_tick(peers):
            self.reports.on_blocked(self._keys_of(self.waiting.waiters()))

    def _set_timer(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at, self._timer = at, None if at == inf else self._backend.schedule(at, self._on_timer)

    def _on_timer(self) -> None:
        now = max(self._backend.time(), self._timer_at)
        while (read := self.waiting.take_late(now)) is not None:
            read.on_timeout()
        self._set_timer(self.waiting.next_deadline)

    def on_runs(self, runs: Runs) -> None:
        if self.waiting.mark_runs(runs) and not self.is_waking:
            self._begin_waking()

    def on_run(self, channel: bytes, count: int = 1) -> None:
        """Schedules waking a channel's waiters for `count` messages.

        The messages are new, or the reads that they woke did not take them.
        """
        if self.waiting.mark(channel, count) and not self.is_waking:
            self._begin_waking()

    def serve(self, key: bytes) -> None:
        """Wakes the waiters of a key that has elements.

        If the turn has time they pop now, before the pusher's next command.
        """
        if self.waiting.is_marked(key) or self._is_serving or self._queue.left <= 0:
            self.on_run(key, 0)
            return
        self._is_serving = True
        if not self._queue.advance(task := self._wake([(0, key, self.waiting.waiters_of(key))])):
            self._queue.add(task)
        self._is_serving = False

    def on_events(self, events: Sequence[Event]) -> None:
        """Wakes the waiters of the keys that a log entry has changed."""
        for _, name, key in events:
            if name == CREATED and key in self.waiting:
                self.serve(key)
        for _, name, key in events:
            if key in self.waiting:
                self.on_run(key, 0 if name in _HARMLESS else _EVERYONE)

    def wake_all(self) -> None:
        """Wakes all waiters, because they may have missed a change, for example one that came with a snapshot."""
        keys = self._keys_of(self.waiting.waiters())
        for key in keys:
            self.on_run(key, _EVERYONE)
        if self.reports.is_on:
            self.reports.on_blocked(keys)  # a withheld waiter may be in line again

    def _begin_waking(self) -> None:
        self.is_waking = True
        self._queue.add(self._wake_marked())

    def _wake_marked(self) -> Task[None]:
        yield from self._wake(iter(self.waiting.take_marked, None))
        self.is_waking = False

    def _wake(self, marked: Iterable[tuple[int, bytes, list[BlockedRead]]]) -> Task[None]:
        """Wakes the waiters of each key in order, but of a competing group only as many as can get something."""
        queue = self._queue
        for count, key, reads in marked:
            shared: dict[Hashable, Any] | None = {} if len(reads) > 1 else None
            left: dict[bytes | str, int] = {}  # by group: messages that no waiter was woken for
            for read in reads:
                if not read.queue_position or read.is_asking:
                    continue
                if (group := read.group) is not None:
                    if read.is_withheld:
                        continue
                    left[group] = (left[group] if group in left else read.supply(key, count)) - 1
                    if left[group] < 0:
                        continue
                read.wake(shared)
                queue.left -= 5 + 5 * len(read.channels)
                if queue.left <= 0:
                    yield 0

    def keys(self) -> int:
        """Returns the number of keys for which a blocked client waits."""
        return len(self._keys_of([read for read in self.waiting.waiters() if read.is_blocked]))

    def group_keys(self) -> int:
        """Returns the number of keys for which some group's consumer waits."""
        return len(self._keys_of([read for read in self.waiting.waiters() if type(read.group) is bytes]))

    @staticmethod
    def _keys_of(reads: list[BlockedRead]) -> dict[bytes, None]:
        return {key: None for read in reads for key in read.channels}

    def invariants(self) -> None:
        reads = self.waiting.waiters()
        assert all(read.queue_position for read in reads)
        assert self.count == sum(read.is_blocked for read in reads)
        assert len(self.waiting) == len(self._keys_of(reads))
        assert self._timer_at <= self.waiting.next_deadline
