"""Writes down what a node does and when, as records (records.py).

While it records, functions of the node's parts are replaced by ones that also read the clock: on these very objects,
so that a node that is not traced runs the code as it stands. `stop` puts the old functions back. Only the parser of
clients' commands, of which each connection has one, is replaced for all nodes of the process: one of them at a time can
be traced.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from time import perf_counter_ns as clock
from typing import Any, TypeAlias

from riverbus import limits
from riverbus.core.consensus.batch_numbers import SEQ_MASK, feed_of
from riverbus.core.consensus.group_commit import GroupCommit
from riverbus.core.consensus.shard import Shard
from riverbus.core.delivery.reports import Given
from riverbus.core.engine import Engine
from riverbus.quoting import echoed
from riverbus.runtime.clients.server import ClientServer
from riverbus.runtime.peers.connection import PeerConnection
from riverbus.runtime.peers.links import PeerLinks
from riverbus.runtime.tracing.records import FORMAT, PACKED, Begun, Head, Part, Queue, Reason, Step
from riverbus.runtime.turn import Turn
from riverbus.wire.redis.protocol import RedisProtocol

Function: TypeAlias = Callable[..., Any]
Values: TypeAlias = tuple[int, int, int]  # a record's `amount`, `a` and `b`

_SAMPLE_NS = 5_000_000  # between two samples of the queues' lengths
_SHORT_NS = 10_000  # a shorter call that has no values is not worth a record
_plain_parser = RedisProtocol.receive_data


class Recorder:
    def __init__(self, engine: Engine, clients: ClientServer, turn: Turn, links: PeerLinks) -> None:
        self.records = bytearray()
        self._engine = engine
        self._links = links
        self._undo: list[Callable[[], None]] = []
        self._turn_at = self._sample_at = clock()
        self._frames_at = 0  # since when frames of another node are worked on: the turn may begin with them
        # Pieces of clients' input that were read one after the other.
        self._pieces = self._parsing_ns = self._bytes = self._read_at = 0
        self._waits: dict[int, int] = {}  # by shard: since when its oldest write waits to be in a batch
        self._reason = self._reason_at = 0
        self._handed: deque[tuple[int, int]] = deque()  # batches that the log's thread has, and since when
        self._stored_at = 0
        self._synced_ns = engine.log.statistics()["sync_ns_total"]
        self._replace(RedisProtocol, "receive_data", self._parser)
        self._replace(turn, "_begin", self._beginning)
        self._replace(turn, "_end", self._ending)
        self._time(engine, "on_tick", Step.TICK)
        self._time(engine.replicas, "advance", Step.RAFT)
        self._replace(engine, "on_log", self._storing)
        self._time(engine.registry, "end_turn", Step.SESSIONS)
        self._replace(links, "on_frames", self._hearing)
        self._replace(links, "flush", self._sending)
        self._replace(engine.fanout, "spill", self._fanning_out)
        self._replace(clients, "flush", self._writing)
        self._replace(engine.turns.group_commit, "is_waiting", partial(self._waiting, engine.turns.group_commit))
        for shard in engine.shards:
            self._watch(shard)
        self._replace(engine.batches, "flush", self._flushing)

    @staticmethod
    def is_on() -> bool:
        """True if a node of this process is being traced."""
        return RedisProtocol.receive_data is not _plain_parser

    def stop(self) -> None:
        """Stops recording, and puts the replaced functions back. Idempotent."""
        undo, self._undo = self._undo, []
        for each in undo:
            each()

    # --- the means ----------------------------------------------------------------------------------------------------

    def _replace(self, owner: object, name: str, make: Callable[[Function], Function]) -> None:
        """Replaces a function of `owner` until `stop`.

        `make` gets the present function, and returns the one that also records.
        """
        before = getattr(owner, name)
        is_method = callable(getattr(type(owner), name, None))
        self._undo.append(partial(delattr, owner, name) if is_method else partial(setattr, owner, name, before))
        setattr(owner, name, make(before))

    def _add(self, start: int, end: int, step: int, shard: int = 0, count: int = 0, a: int = 0, b: int = 0) -> None:
        self.records += PACKED.pack(start, end - start, step, shard, count, a, b)

    def _time(
        self, owner: object, name: str, step: Step, shard: int = 0, describe: Callable[..., Values | None] | None = None
    ) -> None:
        """Record each call.

        `describe` gets the same arguments afterwards, and returns None if there is nothing to record.
        """

        def make(call: Function) -> Function:
            def timed(*arguments: Any) -> Any:
                start = clock()
                if self._pieces:
                    self._end_reading(start)
                result = call(*arguments)
                if describe is None:
                    if (end := clock()) - start >= _SHORT_NS:
                        self._add(start, end, step, shard)
                elif (values := describe(*arguments)) is not None:
                    self._add(start, clock(), step, shard, *values)
                return result

            return timed

        self._replace(owner, name, make)

    # --- turns and what comes in --------------------------------------------------------------------------------------

    def _beginning(self, begin: Function) -> Function:
        def timed() -> None:
            self._turn_at = self._read_at if self._pieces else self._frames_at or clock()  # input is parsed first
            begin()

        return timed

    def _ending(self, end: Function) -> Function:
        def timed() -> None:
            start, turn_at = clock(), self._turn_at
            if self._pieces:
                self._end_reading(start)
            end()
            self._add(start, clock(), Step.END)
            ended = clock()
            self._add(turn_at, ended, Step.TURN)
            # Clients that were paused are read again within the end: that is the next turn's.
            self._turn_at, self._read_at = max(self._turn_at, ended), max(self._read_at, ended)
            if ended >= self._sample_at:
                self._sample_at = ended + _SAMPLE_NS
                self._sample_queues(ended)

        return timed

    def _parser(self, parse: Function) -> Function:
        def timed(protocol: RedisProtocol, data: bytes) -> Any:
            start = clock()
            commands = parse(protocol, data)
            if not self._pieces:
                self._read_at = start
            self._pieces += 1
            self._bytes += len(data)
            self._parsing_ns += clock() - start
            return commands

        return timed

    def _end_reading(self, now: int) -> None:
        self._add(self._read_at, now, Step.COMMANDS, 0, self._pieces, self._parsing_ns, self._bytes)
        self._pieces = self._parsing_ns = self._bytes = 0

    def _hearing(self, on_frames: Function) -> Function:
        def timed(connection: PeerConnection, frames: list[object]) -> None:
            start = self._frames_at = clock()
            if self._pieces:
                self._end_reading(start)
            on_frames(connection, frames)
            self._frames_at = 0
            if (theirs := connection.handshake.theirs) is not None:
                self._add(start, clock(), Step.MESSAGES, 0, len(frames), theirs.peer, connection.bytes_in)

        return timed

    def _sample_queues(self, now: int) -> None:
        engine, registry = self._engine, self._engine.registry
        levels = {
            Queue.WRITES: sum(shard.route.pending_bytes for shard in engine.shards),
            Queue.BATCHES: engine.batches.flushed - engine.batches.completed,
            Queue.PEERS: sum(self._links.backlog_bytes(peer) for peer in engine.members.peers),
            Queue.CLIENTS: registry.connections.receivers,
            Queue.BEHIND: len(registry.queue),
        }
        for queue, level in levels.items():
            self._add(now, now, Step.LEVEL, queue, 0, level)
        if len(self.records) > limits.TRACE_BYTES_MAX:
            self.stop()

    # --- what goes out ------------------------------------------------------------------------------------------------

    def _sending(self, flush: Function) -> Function:
        links = self._links

        def timed() -> None:
            if not (dirty := links.dirty):
                return
            start = clock()
            flush()
            self._add(start, clock(), Step.SEND, 0, len(dirty))
            for link in dirty:
                self._add(start, start, Step.SENT, 0, 0, link.peer, link.connection.bytes_out)

        return timed

    def _writing(self, flush: Function) -> Function:
        registry = self._engine.registry

        def timed() -> None:
            start, count = clock(), registry.connections.replied + registry.connections.receivers
            flush()
            if count:
                self._add(start, clock(), Step.WRITE, 0, count)

        return timed

    def _fanning_out(self, spill: Function) -> Function:
        fanout = self._engine.fanout

        def timed() -> None:
            if fanout.holds_run:
                start = clock()
                spill()
                self._add(start, clock(), Step.FANOUT, 0, 1)

        return timed

    # --- the log ------------------------------------------------------------------------------------------------------

    def _flushing(self, flush: Function) -> Function:
        """Wraps the log's flush, so that it records each batch that it hands to the log's thread."""
        batches = self._engine.batches

        def timed() -> None:
            start = clock()
            before = batches.flushed
            flush()
            if batches.flushed > before:
                now = clock()
                self._handed.append((batches.flushed, now))
                self._add(start, now, Step.HAND_OVER)

        return timed

    def _storing(self, on_log: Function) -> Function:
        """Wraps `on_log`, so that it records its own time and that of the finished flushes.

        The log's thread writes one batch after the other: a batch waits for the one before.
        """
        engine = self._engine

        def timed() -> None:
            start = clock()
            if self._pieces:
                self._end_reading(start)
            on_log()
            self._add(start, clock(), Step.STORED)
            began, count, last = 0, 0, 0
            while self._handed and self._handed[0][0] <= engine.batches.completed:
                last, at = self._handed.popleft()
                began, count = began or max(at, self._stored_at), count + 1
            if count:
                synced_ns, self._synced_ns = self._synced_ns, engine.log.statistics()["sync_ns_total"]
                self._add(began, start, Step.FLUSH, 0, count, last, self._synced_ns - synced_ns)
                self._stored_at = start

        return timed

    # --- shards and rounds --------------------------------------------------------------------------------------------

    def _watch(self, shard: Shard) -> None:
        number, replica = shard.number, shard.replica
        applied = replica.machine.applied_index

        def of_applied(*_: object) -> Values | None:
            nonlocal applied
            before, applied = applied, replica.machine.applied_index
            return (applied - before, applied, 0) if applied > before else None

        self._time(replica, "_apply", Step.APPLY, number, of_applied)
        self._time(replica, "apply_early", Step.APPLY, number, of_applied)
        self._time(replica, "propose", Step.PROPOSE, number, lambda *_: (0, replica.proposed_index, 0))
        self._time(shard.keeper, "on_turn", Step.SNAPSHOT, number)
        self._time(shard.install, "on_turn", Step.SNAPSHOT, number)
        self._replace(replica, "submit", partial(self._taking, number))
        self._replace(shard.route, "next_batch", partial(self._batching, number))
        self._replace(shard.route, "submit", partial(self._arriving, number))

    def _arriving(self, shard: int, submit: Function) -> Function:
        waits = self._waits

        def noted(*arguments: Any) -> Any:
            if shard not in waits:
                waits[shard] = clock()
            return submit(*arguments)

        return noted

    def _batching(self, shard: int, next_batch: Function) -> Function:
        def timed(target: object) -> tuple[int, bytes] | None:
            start = clock()
            batch: tuple[int, bytes] | None = next_batch(target)
            if batch is not None:
                since = self._waits.pop(shard, start)
                self._add(start, clock(), Step.BATCH, shard, len(batch[1]), batch[0] & SEQ_MASK, since)
            return batch

        return timed

    def _taking(self, shard: int, submit: Function) -> Function:
        def noted(peer: int | None, seq: int, batch: bytes) -> None:
            if peer is not None and not feed_of(seq):
                now = clock()
                self._add(now, now, Step.TAKEN, shard, 0, seq & SEQ_MASK, peer)
            submit(peer, seq, batch)

        return noted

    def _waiting(self, group_commit: GroupCommit, is_waiting: Function) -> Function:
        def noted(now: float, is_settled: bool, queued_bytes: int) -> bool:
            waits: bool = is_waiting(now, is_settled, queued_bytes)
            reason = 0 if not waits else Reason.GATHERS if group_commit.is_lingering else Reason.UNDER_WAY
            if reason != self._reason:
                at = clock()
                if self._reason:
                    self._add(self._reason_at, at, Step.WAIT, 0, self._reason)
                self._reason, self._reason_at = reason, at
            return waits

        return noted


@dataclass(eq=False)
class Tracing:
    """What other nodes and `riverbus trace` ask of a node: to begin a trace, to hand out its records, to end it.

    The caller gives the trace a name, and asks again every second. A trace that nobody asks about for TRACE_SILENCE_S
    is forgotten. There is one at a time.

        begin  name, seconds     {} or {"refused": why}
        part   name, [part]      how many parts there are, and the one with this number, in base64; to ask for one ends
                                 the recording
        end    name              {}, whether there is such a trace or not
    """

    _loop: asyncio.AbstractEventLoop
    _node: int  # this one's peer number
    _start: Callable[[], Recorder]  # begins to record
    _name: str = ""
    _recorder: Recorder | None = None
    _asked_at: float = 0.0
    _timers: list[asyncio.TimerHandle] = field(default_factory=list)

    def begin(self, given: Given) -> Begun:
        name, seconds = given.get("name", ""), _seconds(given.get("seconds", ""))
        if self._recorder is not None or Recorder.is_on():
            return {} if name == self._name else {"refused": "another trace is being recorded"}
        self._name = name
        self._recorder = self._start()
        self._asked_at = self._loop.time()
        self._timers = [
            self._loop.call_later(seconds, self._recorder.stop),
            self._loop.call_later(limits.TRACE_SILENCE_S, self._poll),
        ]
        return {}

    def part(self, given: Given) -> Head:
        recorder = self._known(given)
        self._asked_at = self._loop.time()
        records, size = recorder.records, limits.TRACE_PART_BYTES
        is_whole = len(records) <= limits.TRACE_BYTES_MAX
        head = Head(
            format=FORMAT, node=self._node, is_whole=is_whole, wall_ns=time.time_ns(), clock_ns=time.perf_counter_ns()
        )
        if "part" not in given:
            return head
        recorder.stop()
        start = int(given["part"]) * size
        return Part(**head, parts=-(-len(records) // size), records=bytes(records[start : start + size]))

    def end(self, given: Given) -> object:
        if given.get("name") == self._name:
            self.close()
        return {}

    def close(self) -> None:
        """Stops the present trace, and forgets it. Idempotent."""
        for timer in self._timers:
            timer.cancel()
        if self._recorder is not None:
            self._recorder.stop()
        self._recorder = None

    def _known(self, given: Given) -> Recorder:
        if self._recorder is None or given.get("name") != self._name:
            raise ValueError(
                "there is no such trace at this node: it was ended, or the node has started anew. Record a new one"
            )
        return self._recorder

    def _poll(self) -> None:
        """Forgets the trace if nobody has asked about it for TRACE_SILENCE_S, and otherwise checks again later."""
        silent_s = self._loop.time() - self._asked_at
        if silent_s >= limits.TRACE_SILENCE_S:
            self.close()
        else:
            self._timers[1] = self._loop.call_later(limits.TRACE_SILENCE_S - silent_s, self._poll)


def _seconds(text: str) -> float:
    """Parses the length of a trace. Raises ValueError unless it is above 0 and at most TRACE_S_MAX."""
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0.0
    if not 0 < seconds <= limits.TRACE_S_MAX:
        raise ValueError(f"seconds must be more than 0 and at most {limits.TRACE_S_MAX:.0f}, got {echoed(text)}")
    return seconds
