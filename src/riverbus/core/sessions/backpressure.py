"""Delays commands in their connections' backlogs: writes while their shard is full, and commands during CLIENT PAUSE.

A client can pipeline writes much faster than a shard can commit them. If the node accepted them all, they would time
out in the queue. `Backpressure` therefore admits only as many writes as can be committed in time. A shard counts as
full when this node's pending writes for it reach the amount that it commits in a fraction of the timeout
(core/consensus/flow_control.py).

A write for a full shard waits in its session's backlog. The node stops reading that session, so further writes wait in
the client's socket. Neither place has a timeout, because a command's timeout starts only when it is admitted.

A connection with no commands in flight is always admitted, so a client that sends one command at a time never waits
behind clients that pipeline thousands. The delayed connections resume in order when their shard has capacity again.
"""

from __future__ import annotations

from collections.abc import Callable

from riverbus.commands import Order
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.ports.interfaces import Backend, Cancellable


class Backpressure:
    """Delays pipelined writes while their shard is full.

    `waiting` maps each delayed session to the shard that it is waiting for, in order of arrival.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.waiting: dict[Subscriber, int] = {}

    def holds_back(self, session: Subscriber, names: tuple[bytes, ...]) -> bool:
        """Returns True, and queues the session, if a write to these keys or channels must wait for a full shard.

        Call it only for a session that has commands in flight.
        """
        backend = self._backend
        for key in names:
            if (shard := backend.shard_of(key)) in backend.view.full_shards:
                self.waiting.setdefault(session, shard)
                return True
        return False

    def wake(self) -> None:
        """Schedules the waiting sessions whose shard has capacity again."""
        for session, shard in list(self.waiting.items()):
            if session.is_closed:
                del self.waiting[session]
            elif shard not in self._backend.view.full_shards:
                session.want_resume()

    def let_in(self, session: Subscriber) -> None:
        """Stops delaying a session's writes, unless the sessions ahead of it have filled the shard again."""
        if session in self.waiting and self.waiting[session] not in self._backend.view.full_shards:
            del self.waiting[session]


class Pause:
    """The state of CLIENT PAUSE. While `is_on` is true, pipelines call `holds` before each command.

    If only writes are paused, reads continue unless they follow a paused write on the same connection.
    """

    def __init__(self, backend: Backend, on_change: Callable[[], None]) -> None:
        self._backend = backend
        self._on_change = on_change
        self._timer: Cancellable | None = None
        self.until = 0.0
        self.writes_only = False
        self.is_on = False

    def begin(self, seconds: float, writes_only: bool) -> None:
        """Pauses all commands, or only writes, for `seconds`.

        As in Redis, a new pause never shortens or weakens a pause that is already active.
        """
        backend = self._backend
        self.until = max(self.until if self.is_on else 0.0, backend.time() + seconds)
        self.writes_only = writes_only and (self.writes_only or not self.is_on)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = backend.schedule(self.until, self.end)
        self.is_on = True
        self._on_change()

    def end(self) -> None:
        if self.is_on:
            self.is_on = False
            if self._timer is not None:
                self._timer.cancel()
            self._on_change()

    def holds(self, order: Order, is_writing_exec: bool) -> bool:
        """True if the active pause delays a command with this order."""
        return not self.writes_only or order is Order.WRITE or is_writing_exec
