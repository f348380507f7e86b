"""Writes the checkpoints of clients that resume by name to the Raft log, so that they can resume at any node.

`Checkpoints` is the base class for two tables: the cursors of durable subscriptions (durable/names.py) and the
positions of named WebSocket clients (core/pusher/resuming.py). Each subclass tracks what its clients have received and
encodes that progress. The base class decides when to write: it coalesces changes, limits the size of each flush, and
retries failed writes.

A checkpoint is encoded at the moment it is written, so a retry always carries the current state and never a stale one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Generic, Protocol, TypeVar

from riverbus.commands import Command
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.ports.writes import Result, submit_one
from riverbus.messages import BusError

SPACING_S = 0.01  # between flushes, as when connections end one after the other
_REOPEN_S = 0.1


class Checkpoint(Protocol):
    shard: int


Each = TypeVar("Each", bound=Checkpoint)


class Checkpoints(ABC, Generic[Each]):
    """The base of services that collect changed checkpoints, and save them in the log in batches."""

    def __init__(self, registry: Delivery, save_ms: int) -> None:
        self.save_ms = save_ms  # a failed save is retried after this time
        self.saves = 0
        self._registry = registry
        self._backend = registry.backend
        self._unsaved: dict[int, dict[Each, None]] = {}  # by shard, in order; of ended connections too
        self._in_flight = 0
        self._flushed_at = -inf
        self._planned: set[Callable[[], None]] = set()  # the tasks that have a timer

    @abstractmethod
    def _encode(self, checkpoints: Iterable[Each]) -> Sequence[tuple[Command, Sequence[Each]]]:
        """Returns commands for as many checkpoints of one shard as a flush may hold, each with those that it saves."""

    @abstractmethod
    def _on_saved(self, checkpoint: Each, command: Command) -> None: ...

    @abstractmethod
    def _on_unsaved(self, checkpoint: Each, command: Command) -> None:
        """Handles a checkpoint whose write has failed. Call `want_saved` to have it retried."""

    @property
    def is_settled(self) -> bool:
        """True if nothing is left to be saved."""
        return not self._in_flight and not any(self._unsaved.values())

    def retry_open(self, attempt: Callable[[], None], deadline: float) -> bool:
        """Schedules another attempt to open a checkpoint. False: the client had better try another node."""
        now = self._backend.time()
        if now < deadline:
            self._backend.schedule(now + _REOPEN_S, attempt)
        return now < deadline

    def want_saved(self, checkpoint: Each) -> None:
        """Marks the checkpoint for the next flush."""
        self._unsaved.setdefault(checkpoint.shard, {})[checkpoint] = None

    def save_now(self, checkpoint: Each) -> None:
        self.want_saved(checkpoint)
        self._submit(checkpoint.shard, [checkpoint])

    def save_soon(self) -> None:
        self._plan(self._flush, max(0.0, self._flushed_at + SPACING_S - self._backend.time()))

    def _flush(self) -> None:
        """Submits a batch of unsaved checkpoints for each shard, and schedules another flush for the rest."""
        for shard, waiting in self._unsaved.items():
            if count := len(waiting):
                self._flushed_at = self._backend.time()
                # Refused ones are back in `waiting` at once. They wait for their retry, and the rest with them.
                self._submit(shard, waiting)
                if 0 < len(waiting) < count:
                    self.save_soon()

    def _submit(self, shard: int, checkpoints: Iterable[Each]) -> None:
        for command, taken in self._encode(checkpoints):
            for checkpoint in taken:
                del self._unsaved[shard][checkpoint]
            self.saves += 1
            self._in_flight += 1
            submit_one(self._backend, shard, command, partial(self._on_result, command, taken))

    def _on_result(self, command: Command, taken: Sequence[Each], result: Result) -> None:
        self._in_flight -= 1
        for checkpoint in taken:
            if isinstance(result, BusError):
                self._on_unsaved(checkpoint, command)
                self._plan(self._retry, self.save_ms / 1000)
            else:
                self._on_saved(checkpoint, command)

    def _retry(self) -> None:
        """Flushes again after a failed save. It is a task of its own, so that its timer does not delay `save_soon`."""
        self._flush()

    def _plan(self, task: Callable[[], None], within_s: float) -> None:
        """Sets a timer for the task, unless it has one already."""
        if task not in self._planned:
            self._planned.add(task)
            self._backend.schedule(self._backend.time() + within_s, partial(self._run, task))

    def _run(self, task: Callable[[], None]) -> None:
        self._planned.remove(task)
        task()
