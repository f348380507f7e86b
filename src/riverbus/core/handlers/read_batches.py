"""Answers the reads of all connections in one event loop iteration, which share one read index per shard.

Once the read index has passed, a single loop answers the whole batch. A short, successful reply is written directly
into its reply slot. Any other read is handed to its connection's pipeline, which runs the read again from the start.
This happens if the reply is long or an error, if the read needs the disk, or if the connection has no room for output.

Reads that follow a different kind of command on the same connection pass through the pipeline first. The pipeline then
starts them as a batch for that one connection (`Registry.start_reads`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from types import GeneratorType
from typing import Any

from riverbus import limits
from riverbus._native import NotYet, Tickets, observe_latency
from riverbus.commands import Command, DbSize, Order, Pairs, Scan, XRange, keys_of
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.handlers import keys, streams
from riverbus.core.local.state import machines_of, read_time_ms
from riverbus.core.loop.cold_reads import without_blocking
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import LazyArray, Steps
from riverbus.core.sessions.client_memory import ITEM_BYTES
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.state.execute import LOCAL_READS
from riverbus.limits import BYTES_PER_US
from riverbus.messages import BusError, ErrorReply, Reply

# The reads whose handlers compute the reply themselves, instead of passing the command to the state machine.
PRODUCERS: dict[type, Callable[[Session, Any], Reply]] = {
    DbSize: keys.count_keys,
    Scan: keys.scan_page,
    XRange: streams.read_range,
}
_STATE_READS: dict[type, Any] = {kind: read for kind, read in LOCAL_READS.items() if kind not in PRODUCERS}
_NEED_PIPELINE = frozenset((GeneratorType, ErrorReply))
_MAY_BE_LAZY = frozenset((LazyArray, Pairs, dict))  # only the streaming encoder takes these from a task


def start_reads(registry: Registry, commands: list[Command], tickets: Tickets) -> None:
    """Requests a read index for reads whose reply slots are reserved. Each read must concern only one shard."""
    backend = registry.backend
    registry.counters.count_calls(tickets.counts_by_name())
    if len(backend.view.shards) == 1:
        batches = [ReadBatch(registry, 0, commands, tickets)]
    else:
        positions: dict[int, list[int]] = {}
        for at, command in enumerate(commands):
            positions.setdefault(backend.shard_of(keys_of(command)[0]), []).append(at)
        batches = [
            ReadBatch(registry, shard, [commands[at] for at in some], tickets.pick(some))
            for shard, some in positions.items()
        ]
    registry.batched.update(dict.fromkeys(batches))
    # A batch that starts from a backlog has the reads of only that connection.
    await_read_index = batches[0].sessions[0].pipeline.await_read_index or backend.await_read_index
    for batch in batches:
        await_read_index((batch.shard,), batch.on_index)


class ReadBatch:
    """The reads of one shard that wait for the same read index. `tickets[at]` is the reply slot of `commands[at]`."""

    __slots__ = ("_adopted", "_began", "_registry", "_tickets", "commands", "sessions", "shard")

    def __init__(self, registry: Registry, shard: int, commands: list[Command], tickets: Tickets) -> None:
        self.commands = commands
        self._registry = registry
        self.shard = shard
        self._tickets = tickets
        self.sessions: list[Session] = tickets.connections()
        self._began = self.sessions[0].active_at
        self._adopted: dict[int, PendingReply] = {}  # by position: the reads that their pipelines have taken over

    def unbatch(self) -> None:
        """Hands all reads to their pipelines, which then answer them."""
        for at, session in enumerate(self.sessions):
            if not session.is_closed:
                self._adopt(at)

    def _adopt(self, at: int) -> PendingReply:
        if (pending := self._adopted.get(at)) is None:
            session, slot, name, size = self._tickets[at]
            pending = PendingReply(
                session.pipeline, Order.READ, 1, size, name, self.commands[at], self._began, (), slot
            )
            self._adopted[at] = pending
            session.pipeline.take_over(pending)
        return pending

    def on_index(self, error: BusError | None) -> None:
        """Answers every read. The shard's replica is current, unless there is an error."""
        registry = self._registry
        registry.batched.pop(self, None)
        # The first key of each read was charged when the read started.
        registry.queue.left -= max(0, self._tickets.size // ITEM_BYTES - len(self.commands))
        usec = (registry.backend.time() - self._began) * 1e6
        is_for_slowlog = 0 <= registry.settings.slow_usec <= usec
        unanswered = iter(range(len(self.commands)))
        if error is not None or is_for_slowlog or self._adopted:
            for at in unanswered:
                self._hand_over(at, error)
            return
        answer_next = partial(self._answer_short, unanswered)
        while (failed_at := without_blocking(registry.reads.volume, answer_next)) is not None:
            self._hand_over(failed_at, None)
        answered = self._tickets
        if self._adopted:  # their pipelines record their latency
            answered = answered.pick([at for at in range(len(self.commands)) if at not in self._adopted])
        for name, count in answered.counts_by_name():
            observe_latency(registry.counters.latencies[name], usec, count)
        answered.notify()

    def _answer_short(self, unanswered: Iterator[int]) -> int | None:
        """Answers reads in order, and returns the position of the first that needs its pipeline."""
        registry = self._registry
        queue = registry.queue
        counters = registry.counters
        space = machines_of(registry)[self.shard].keyspace
        now_ms = read_time_ms(registry, self.shard)
        answer = self._tickets.answer_read
        commands = self.commands
        for at in unanswered:
            if queue.left <= 0:
                return at
            command = commands[at]
            hits_before = counters.keyspace_hits
            misses_before = counters.keyspace_misses
            try:
                if (read := _STATE_READS.get(type(command))) is not None:
                    reply = read(space, command, now_ms)
                elif self.sessions[at].is_closed:
                    continue
                else:
                    reply = PRODUCERS[type(command)](self.sessions[at], command)
                if type(reply) is GeneratorType:
                    reply = _if_short(reply, queue)
            except NotYet, OSError:
                pass
            else:
                if type(reply) not in _NEED_PIPELINE and (size := answer(at, reply, CHUNK_BYTES)):
                    queue.left -= size // BYTES_PER_US
                    continue
            counters.keyspace_hits, counters.keyspace_misses = hits_before, misses_before  # it is read again
            return at
        return None

    def _hand_over(self, at: int, error: BusError | None) -> None:
        session, command = self.sessions[at], self.commands[at]
        if session.is_closed:
            return
        if type(command) in PRODUCERS:
            produce = partial(PRODUCERS[type(command)], session, command)
        else:
            produce = partial(keys.read_parts, session, command, {self.shard: command})
        session.pipeline.answer_with(self._adopt(at), produce, error)


def _if_short(task: Steps, queue: RunQueue) -> Reply:
    """Returns the reply of a read's task if that ends quickly. Otherwise returns the task, to be discarded."""
    left_at_most = queue.left - limits.SHORT_TASK_US
    try:
        while queue.left > left_at_most and type(cost_us := next(task)) is int:
            queue.left -= cost_us
    except StopIteration as end:
        if type(end.value) not in _MAY_BE_LAZY:
            return end.value
    return task
