"""Holds commands in their connections' backlogs: writes while their shard is full, and all during CLIENT PAUSE.

`Backpressure` lets in as many pipelined writes as can be committed in time. A shard is full when it has as much of this
node's writes under way as it gets done in a part of that time (core/consensus/flow_control.py). A write for a full
shard waits where no clock runs: in its session's backlog and, as the session is not read meanwhile, in the client's
socket. A command's time begins when it is let in.

A connection with nothing under way is always let in, so a client that sends one command after the other never waits
behind clients that send thousands. The others go on in turns, when their shard has room again.
"""

from __future__ import annotations

from collections.abc import Callable

from riverbus.commands import Order
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.ports.interfaces import Backend, Cancellable


class Backpressure:
    """Holds pipelined writes back while their shard is full.

    `waiting`: the sessions that are held back, in order, each with the shard that it waits for.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.waiting: dict[Subscriber, int] = {}

    def holds_back(self, session: Subscriber, names: tuple[bytes, ...]) -> bool:
        """True if a write of these names has to wait for a full shard, and then queues the session.

        Ask only for a session with commands under way.
        """
        backend = self._backend
        for key in names:
            if (shard := backend.shard_of(key)) in backend.view.full_shards:
                self.waiting.setdefault(session, shard)
                return True
        return False

    def wake(self) -> None:
        """Puts the sessions whose shard has room into the run queue."""
        for session, shard in list(self.waiting.items()):
            if session.is_closed:
                del self.waiting[session]
            elif shard not in self._backend.view.full_shards:
                session.want_resume()

    def let_in(self, session: Subscriber) -> None:
        """Stops holding back a session's writes, unless earlier sessions have filled its shard again."""
        if session in self.waiting and self.waiting[session] not in self._backend.view.full_shards:
            del self.waiting[session]


class Pause:
    """The state of CLIENT PAUSE. While it `is_on`, pipelines ask `holds` before each command.

    While only writes are paused, reads go on, unless they are behind a write of the same connection.
    """

    def __init__(self, backend: Backend, on_change: Callable[[], None]) -> None:
        self._backend = backend
        self._on_change = on_change
        self._timer: Cancellable | None = None
        self.until = 0.0
        self.writes_only = False
        self.is_on = False

    def begin(self, seconds: float, writes_only: bool) -> None:
        """Pauses all commands, or only writes, for so many seconds.

        A longer or stricter pause that is on stays as it is, as in Redis.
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
        """True if the pause, which is on, makes a command of this order wait."""
        return not self.writes_only or order is Order.WRITE or is_writing_exec
