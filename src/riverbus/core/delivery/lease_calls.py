"""Renews a client's lease, and then waits until one of the lease's writers loses its stream.

The answer lists the writers that still hold their streams, instead of reporting individual losses. The client therefore
cannot miss a loss, whichever node it asks next. The client queries each writer that is missing from the list, and
releases any listed writer that it has already abandoned.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from riverbus.commands import Command, LeaseRenew, StreamLapse
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.delivery.waiting import BlockedRead
from riverbus.core.ports.queries import AppliedIndex, LeaseHolders
from riverbus.core.ports.results import LEASE_NEWS
from riverbus.core.ports.writes import Write, first_error
from riverbus.messages import BusError
from riverbus.messages.http_streams import LeaseNews, LeaseRequest

OnNews: TypeAlias = Callable[[LeaseNews | BusError], None]


class LeaseCall(BlockedRead):
    """One request at a node. `done` is called once, unless the call is cancelled."""

    def __init__(self, registry: Delivery, key: bytes, request: LeaseRequest, done: OnNews) -> None:
        self.channels = (LEASE_NEWS + request.lease,)
        self.queue_position = 0
        self._blocked = registry.blocked
        self._backend = registry.backend
        self._shard = self._backend.shard_of(key)
        self._request = request
        self._done: OnNews | None = done
        self._ends_at = self._backend.time() + request.wait_ms / 1000

    def start(self) -> None:
        commands: list[Command] = [*self._releases(), LeaseRenew(self._request.lease)]
        self._backend.submit(Write(commands, self._on_renewed, shards=[self._shard] * len(commands)))

    def cancel(self) -> None:
        self._done = None
        if self.queue_position:
            self._blocked.waiting.remove(self.queue_position)
            self.queue_position = 0

    def wake(self, shared: object) -> None:
        news_index, writers = self._backend.query(self._shard, LeaseHolders(self._request.lease))
        applied = self._backend.query(self._shard, AppliedIndex())
        is_up_to_date = news_index <= self._request.after <= applied  # a restored log may be shorter
        if not writers or not is_up_to_date:
            self.on_timeout()

    def on_timeout(self) -> None:
        _, writers = self._backend.query(self._shard, LeaseHolders(self._request.lease))
        self._finish(LeaseNews(self._backend.query(self._shard, AppliedIndex()), list(writers.values())))

    def _releases(self) -> list[StreamLapse]:
        lease, released = self._request.lease, set(self._request.released)
        if not released:
            return []
        _, writers = self._backend.query(self._shard, LeaseHolders(lease))
        names = {writer: name for name, writer in writers.items() if writer in released}
        return [StreamLapse(name, writer, lease) for writer, name in names.items()]

    def _on_renewed(self, write: Write) -> None:
        """Begins the wait. This replica has applied the renewal, and so all that was acknowledged before it."""
        if (error := first_error(write.results)) is not None:
            self._finish(error if isinstance(error, BusError) else BusError(error.text.partition(" ")[2]))
        elif self._done is not None:
            self._blocked.add(self, self._ends_at)
            self.wake(None)

    def _finish(self, outcome: LeaseNews | BusError) -> None:
        done = self._done
        self.cancel()
        if done is not None:
            done(outcome)
