"""Produces the replies that need more than one CPU time slice, a disk read, or free space in the socket.

`LongReplies` runs a connection's reply tasks one at a time, in the order of their slots in the reply queue. Running
them serially keeps reads in order and bounds memory. A task waits while the socket is full, or while a large amount of
output is held behind an unanswered command.

`StreamingEncoder` encodes one reply in chunks, without predicting its size. The protocol's encoder gives up when its
output exceeds CHUNK_BYTES, and is then called again with fewer items.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from inspect import GEN_CREATED, getgeneratorstate
from itertools import chain
from operator import itemgetter
from types import GeneratorType
from typing import Any, Protocol

from riverbus import limits
from riverbus.commands import Command, Pairs, touched_by
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Holding, LazyArray, Steps, Task, Wrap, slices
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.ports.interfaces import Backend, Cancellable
from riverbus.core.ports.queries import LookUp
from riverbus.core.sessions.client_memory import ClientMemory
from riverbus.limits import BYTES_PER_US, QUANTUM_US
from riverbus.messages import (
    BusError,
    Couples,
    Encoded,
    EncodedArray,
    Entries,
    EntryRun,
    ErrorReply,
    Fields,
    Members,
    Reply,
    Several,
)

CHUNK_BYTES = QUANTUM_US * BYTES_PER_US
_TASK_BYTES = 1024  # the memory of a reply that has not begun
_PAIR_US = 30  # to begin with the entries of a stream, however few
_SHORT_IF_SMALL = frozenset((bytes, list))  # these types have no lazy parts
_SHAPES: dict[Wrap, str] = {Members: "set", Fields: "map"}


class BoundedEncoder(Protocol):
    @property
    def key(self) -> str: ...

    def encode(self, reply: Reply) -> bytes: ...

    def encode_within(self, reply: Reply, bytes_max: int) -> bytes | None:
        """Encodes a reply, or returns None if it takes more than `bytes_max`."""


class KeyFetcher(Protocol):
    def then(
        self, uses: list[tuple[bytes, Any]], done: Callable[[], object], refused: Callable[[BusError], object]
    ) -> None:
        """Fetches these keys from the disk, and then calls `done`, or `refused` with the error.

        Each name comes with a command, or with None if only its key is needed. It may call back at once.
        """


class ReplyHost(Protocol):
    """What long replies need of the registry of sessions."""

    client_memory: ClientMemory

    @property
    def prefetcher(self) -> KeyFetcher | None: ...


class ReplyRoom(Protocol):
    """What long replies need of their connection's pipeline."""

    @property
    def room_bytes(self) -> int: ...

    @property
    def is_in_blocking_read(self) -> bool: ...


class LongReplies:
    """One connection's queue of unfinished replies. `tasks` is empty for most, and callers test that first."""

    __slots__ = (
        "_backend",
        "_host",
        "_is_parked",
        "_overdue",
        "_pipeline",
        "_queue",
        "_session",
        "_timer",
        "_unfetched",
        "held_bytes",
        "tasks",
    )

    def __init__(self, session: Subscriber, pipeline: ReplyRoom, host: ReplyHost) -> None:
        self._host = host
        self._session = session
        self._pipeline = pipeline
        self._backend = session.backend
        self._queue = session.registry.queue
        self.tasks: list[tuple[int, Task[None]]] = []  # each with its slot
        self.held_bytes = 0  # of the first reply, so far
        self._is_parked = False  # the first task waits for the disk
        self._unfetched: list[bytes] = []  # keys of the reads that wait with it
        self._overdue = 0  # so many replies are made even if the connection is congested
        self._timer: Cancellable | None = None  # it sets `_overdue`

    def may_advance(self) -> bool:
        """True if the first reply waits neither for the disk nor for room in the socket."""
        if self._is_parked:
            return False
        slot, task = self.tasks[0]
        # One that has begun may be ahead of the reply that all others wait for.
        return self._overdue > 0 or self._session.has_room_for(0 if _has_begun(task) else slot)

    @property
    def memory_bytes(self) -> int:
        return self.held_bytes + _TASK_BYTES * len(self.tasks)

    def add(self, pending: PendingReply, produce: Callable[[], Reply], read: Command | None = None) -> None:
        """Queues a reply. The keys of `read` are fetched together with those of the other reads that wait."""
        self._enqueue(pending.slot, self._make(pending, produce), read)

    def start(self, pending: PendingReply, produce: Callable[[], Reply] | Steps) -> None:
        """Begins a reply now, from a read or its task, and queues what is left of it. No other reply may be waiting."""
        if not self._queue.advance(task := self._make(pending, produce)):
            self._is_parked = self._queue.park(self._on_fetched)
            self._enqueue(pending.slot, task, pending.asked)

    def advance(self) -> None:
        """Works on the replies in order, while the turn has time and the socket has room."""
        tasks = self.tasks
        while tasks and self._queue.left > 0 and self.may_advance():
            _, task = tasks[0]
            if self._queue.advance(task):
                del tasks[:1]  # it is empty if the connection was closed meanwhile
                self._overdue = max(0, self._overdue - 1)
            else:
                self._is_parked = self._queue.park(self._on_fetched)
        self._session.wants_room = self._session.has_long_replies = bool(tasks)
        if not tasks:
            self._unfetched.clear()
        elif self.may_advance():
            self._session.want_resume()

    def clear(self) -> None:
        """Drops the unfinished replies of a connection that is gone."""
        self.tasks.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _enqueue(self, slot: int, task: Task[None], read: Command | None) -> None:
        if read is not None and self._host.prefetcher is not None:
            self._unfetched += touched_by(read)[: limits.COLD_KEYS_AHEAD_MAX - len(self._unfetched)]
        begun = 1 if self.tasks and _has_begun(self.tasks[0][1]) else 0
        insort(self.tasks, (slot, task), begun, key=itemgetter(0))
        self._session.wants_room = self._session.has_long_replies = True
        self._session.mark_dirty()
        if self._timer is None:
            self._set_timer()

    def _on_fetched(self) -> None:
        """Resumes after a read from the disk, but first fetches the keys of all waiting reads together.

        Else each miss would take a turn of its own.
        """
        keys, self._unfetched = self._unfetched, []
        if len(keys) > 1 and (prefetcher := self._host.prefetcher) is not None:
            prefetcher.then([(key, None) for key in keys], self._on_fetched, lambda _: self._on_fetched())
        else:
            self._is_parked = False
            self._session.want_turn()

    def _set_timer(self) -> None:
        self._timer = self._backend.schedule(self._backend.time() + limits.LONG_REPLY_PAUSE_S, self._on_overdue)

    def _on_overdue(self) -> None:
        """Schedules overdue replies to be finished even if the client does not read, as they may hold frozen channels.

        These are a reply that has begun, and that of a blocking command.
        """
        self._timer = None
        if replies := self.tasks:
            is_blocking = self._pipeline.is_in_blocking_read
            self._overdue = len(replies) if is_blocking else int(_has_begun(replies[0][1]))
            self._session.want_turn()
            self._set_timer()

    def _make(self, pending: PendingReply, produce: Any) -> Task[None]:
        """Produces a reply, encodes it in steps, and resolves `pending` with it."""
        reads = self._queue.reads
        try:
            reply = produce
            if type(reply) is not GeneratorType:
                reply = yield from fetching(reads.volume, produce, lookups(self._backend, pending.asked))
            if type(reply) is GeneratorType:
                reply = yield from self._weighed(reply)
            encoder: BoundedEncoder = self._session.encoder  # type: ignore[assignment]
            if type(reply) in _SHORT_IF_SMALL and (data := encoder.encode_within(reply, limits.SHORT_REPLY_BYTES)):
                reply = Encoded(data)
            else:
                on_size = partial(self._on_size, source_bytes=self.held_bytes)
                reply = yield from StreamingEncoder(encoder, self._pipeline.room_bytes, on_size).encode(reply)
        except OSError as error:
            reply = reads.report(error)
        self.held_bytes = 0
        pending.resolve(reply)

    def _weighed(self, read: Steps) -> Steps:
        """Runs the task of a read, and counts the memory that it reports."""
        while True:
            try:
                cost_us = next(read)
            except StopIteration as end:
                return end.value
            if type(cost_us) is Holding:
                self._on_size(cost_us.size)
            yield cost_us

    def _on_size(self, size: int, source_bytes: int = 0) -> None:
        """Counts a half-encoded reply's `size`, and that of the result it is made from, as the client's memory."""
        self.held_bytes = size + source_bytes
        if self.held_bytes >= limits.CLIENT_MEMORY_SMALL_BYTES:
            self._host.client_memory.weigh(self._session)


def _has_begun(task: Task[None]) -> bool:
    return getgeneratorstate(task) != GEN_CREATED


def lookups(backend: Backend, command: Command | None) -> Iterator[Callable[[], object]]:
    """Yields a lookup for each key of a command that has several, to fetch them together (loop/cold_reads.py)."""
    keys = () if command is None else touched_by(command)
    for key in keys if len(keys) > 1 else ():
        yield partial(backend.query, backend.shard_of(key), LookUp(key))


class _ReplyTooLarge(Exception):
    """A lazy array has taken the reply above its limit."""


class StreamingEncoder:
    """Encodes one reply. `on_size` gets the bytes so far. Long lists are emptied: to free them at once is slow, too."""

    def __init__(self, encoder: BoundedEncoder, bytes_max: int, on_size: Callable[[int], None]) -> None:
        self._encoder = encoder
        self._bytes_max = bytes_max
        self._on_size = on_size
        self._size = 0

    def encode(self, reply: Reply) -> Steps:
        """Encodes a reply in steps. Returns `Encoded`, or an error reply, as for one that is too large."""
        if type(reply) is ErrorReply:
            return reply
        try:
            return Encoded(self._encoder.encode((yield from self._reduce(reply))))
        except _ReplyTooLarge:
            return REPLY_TOO_LARGE

    def _reduce(self, reply: Reply) -> Steps:
        """Returns the reply with its arrays and short values encoded as RESP already. It works in steps."""
        if type(reply) is LazyArray:
            return (yield from self._array(reply.chunks, reply.wrap, is_limited=True))
        if type(reply) is Pairs:
            pairs = []
            for key, value in reply.items:
                pairs.append((key, (yield from self._reduce(value))))
                yield _PAIR_US
            return Pairs(tuple(pairs))
        if (data := self._encoder.encode_within(reply, CHUNK_BYTES)) is not None:
            self._size += len(data)
            yield 1 + len(data) // BYTES_PER_US
            return Encoded(data)
        if type(reply) is dict:
            return dict((yield from self._reduce(Pairs(tuple(reply.items())))).items)  # type: ignore[attr-defined]
        if isinstance(reply, Members | Fields | Couples):
            return (yield from self._array(slices(reply.items), type(reply)))
        if type(reply) is Entries:
            entries = (
                EntryRun(first.plus(at), kind, [body])
                for first, kind, bodies in reply.runs
                for at, body in enumerate(bodies)
            )
            return (yield from self._array(slices(entries)))
        return (yield from self._array([reply])) if type(reply) is list else reply

    def _array(self, chunks: Iterable[list[Any] | int], wrap: Wrap = None, *, is_limited: bool = False) -> Steps:
        """Encodes the items of these chunks as one array, some at a time. A number among them is a cost to yield."""
        parts: list[bytes] = []
        length, count = 0, QUANTUM_US
        is_flat = wrap is Couples and self._encoder.key == "resp2"
        for chunk in chunks:
            if isinstance(chunk, int):
                yield chunk
                continue
            items = list(chain.from_iterable(chunk)) if is_flat else chunk
            at = 0
            while some := items[at : at + count]:
                size, data = self._size, self._encoder.encode_within(Several(tuple(some)), CHUNK_BYTES)
                if data is None and len(some) > 1:
                    count = len(some) // 2
                    yield QUANTUM_US // 4
                    continue
                if data is None:
                    data = self._encoder.encode((yield from self._reduce(some[0])))
                elif 2 * len(data) < CHUNK_BYTES:
                    count = min(2 * count, QUANTUM_US)
                parts.append(data)
                items[at : at + len(some)] = [None] * len(some)
                at += len(some)
                self._size = size + len(data)
                if is_limited and self._size > self._bytes_max:
                    raise _ReplyTooLarge
                self._on_size(self._size)
                yield 2 * len(some) + len(data) // BYTES_PER_US
            length += at
        return EncodedArray(length, parts, _SHAPES.get(wrap, "array"))
