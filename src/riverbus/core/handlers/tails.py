"""Handles XREAD, which returns the stream entries after the given IDs.

Like the reads in streams.py, XREAD first waits for a read index. XREAD BLOCK resolves `$` after that read index, and
then behaves like a subscriber for a single delivery. When new entries arrive, it reads them from the end of the stream
without another read index. Readers that wait at the same IDs share one encoded reply. Inside a transaction, XREAD never
blocks.

As in Redis, XREAD silently skips entries that have been trimmed. A client that must detect gaps should use
BUS.SUBSCRIBE.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from functools import partial
from typing import Self

from riverbus import limits
from riverbus._native import Channel, Excerpt, NotYet
from riverbus.commands import NEWEST, Pairs, XRead
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.blocking import BlockingCommand
from riverbus.core.handlers.reads import read_shards
from riverbus.core.handlers.streams import entries_of
from riverbus.core.local.state import LocalState, machine_of
from riverbus.core.loop.cold_reads import fetching, without_blocking
from riverbus.core.loop.steps import NOTHING, Steps, Task, streamed
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.long_replies import CHUNK_BYTES, lookups
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.state.channels.history import View
from riverbus.core.state.streams.inspection import log_to_read
from riverbus.limits import BYTES_PER_US, SHORT_REPLY_BYTES
from riverbus.messages import (
    ID_MAX,
    ID_MIN,
    NULL_ARRAY,
    SEQ_MAX,
    BusError,
    Encoded,
    Entries,
    EntryRun,
    ErrorReply,
    MessageId,
    Reply,
)

_Tail = tuple[bytes, View, MessageId]  # a stream that has entries above this id
_Candidate = tuple[int, Channel, int]  # a stream's position in the command, a frozen copy, and its `View.cut_ms`
_Starts = tuple[MessageId, ...]
_STREAM_US = 30  # to find out whether one has entries
_SHARED_MAX = 16  # distinct replies that are kept while the readers of a key are woken
_new = tuple.__new__  # makes a named tuple in half the time


def xread(session: Session, command: XRead) -> Reply:
    if command.block_ms is None or session.pipeline.execution is not None:
        shards = set(map(session.backend.shard_of, command.channels))

        def produce() -> Reply:
            if len(command.channels) > limits.KEYS_PER_STEP:
                return _read_in_steps(session, command)
            try:
                starts = _starts_of(session, command)
            except NotYet:
                return _read_in_steps(session, command)
            reply = _read(session, command, starts, {shard: session.backend.time_ms(shard) for shard in shards})
            return _read_cold(session, command, starts) if reply is NOTHING else reply

        return read_shards(session, shards, produce)
    TailReader.start_all(session.registry, [TailReader.of(session, command)])
    return NOTHING


def _starts_of(session: Session, command: XRead) -> _Starts:
    """Returns the id after which XREAD reads each channel. `$` is its last id, and `+` begins with its newest entry."""
    return tuple(map(partial(_start_of, session), command.channels, command.after))


def _start_of(session: Session, name: bytes, after: MessageId | str | None) -> MessageId:
    """Returns the id after which XREAD reads one channel, with `$` and `+` resolved."""
    if isinstance(after, MessageId):
        return after
    machine = machine_of(session.registry, name)
    log = machine.store.log_name(name)
    if after is None:
        # A stream that is made anew may get any ids, even lower ones than it had before.
        return machine.last_id(log) if machine.is_stream(name) or machine.length(log) else ID_MIN
    newest = machine.range(log, ID_MIN, ID_MAX, 1, True)
    return newest[0].id.previous() if newest else machine.last_id(log)


def _read(session: Session, command: XRead, starts: _Starts, times: Mapping[int, int] | None) -> Reply:
    """Returns the entries above `starts`, or NULL_ARRAY. NOTHING if they need the disk: then call `_read_cold`.

    `times` has the time of each shard. A reader that is woken has none: it reads at the time of the entry that woke it.
    """
    registry = session.registry
    limit = command.limit or SEQ_MAX
    state = registry.replicas
    assert isinstance(state, LocalState)
    volume = registry.reads.volume
    could_block = volume.may_block
    volume.may_block = False
    tails: list[tuple[bytes, Channel, int, MessageId]] = []
    copied: list[tuple[bytes, Entries]] = []  # of the first of those, as far as they can be taken at once
    error = None
    left = 0  # how many bytes may still be copied
    try:
        for name, after in zip(command.channels, starts):  # noqa: B905 - `strict` costs as much as the loop
            shard = state.shard_of(name)
            machine = state.machines[shard]
            channel = log_to_read(machine.keyspace, name, machine.time_ms if times is None else times[shard])
            if type(channel) is not Channel:
                error = error or channel
                continue
            if after >= (channel.last_ms, channel.last_seq):
                continue
            if not tails:
                left = CHUNK_BYTES if registry.queue.left > 0 else SHORT_REPLY_BYTES
                if times is not None:  # it may be part of a transaction
                    left = min(left, session.pipeline.room_bytes)
            cut_ms = -1 if channel.is_explicit else machine.store.cut_ms(channel, machine.time_ms)
            if after[0] <= cut_ms:
                after = MessageId(cut_ms, SEQ_MAX)
            most = 1 + left // BYTES_PER_US
            new = Excerpt(channel, after, limit if limit < most else most, left)
            count = len(new)
            if not count:
                continue
            tails.append((name, channel, cut_ms, after))
            if left and (count == limit or new.is_last_in(channel)):
                copied.append((name, _new(Entries, (new.runs(EntryRun),))))
                left = max(0, left - new.bytes - count * BYTES_PER_US)
            else:
                left = 0
        if not tails:
            return NULL_ARRAY if times is None else error or NULL_ARRAY  # as in Redis, a wrong type alone wakes nobody
        if error:
            return error
        if len(copied) == len(tails):
            session.counters.apps.add_entries(copied)
            return _new(Pairs, (tuple(copied),))
        views = [(name, View(channel, cut_ms), after) for name, channel, cut_ms, after in tails]
        return streamed(_lazy(session, _frozen(views), limit))
    except NotYet:
        return NOTHING
    finally:
        volume.may_block = could_block


def _read_in_steps(session: Session, command: XRead) -> Steps:
    """Answers an XREAD that does not wait, and so finds nothing after `$`."""
    starts = [ID_MAX if after is None else after if isinstance(after, MessageId) else ID_MIN for after in command.after]
    return _read_cold(session, command, tuple(starts))


def _fetch_starts(session: Session, command: XRead) -> Task[_Starts]:
    """Returns the starts of a blocking read. It reads no message, and leaves `+` to `_read_cold`."""
    plain = command._replace(after=tuple([ID_MIN if after == NEWEST else after for after in command.after]))
    volume = session.registry.reads.volume
    return fetching(volume, partial(_starts_of, session, plain), lookups(session.backend, command))


def _read_cold(session: Session, command: XRead, starts: _Starts, is_woken: bool = False) -> Steps:
    """Returns the entries above `starts`, or NULL_ARRAY, and fetches from disk one stream at a time.

    One step freezes all streams, so the reply shows one moment. NULL_ARRAY is still true in the last step, so the
    reader may block then.
    """
    volume = session.registry.reads.volume
    limit = command.limit or SEQ_MAX
    empty: list[_Candidate] = []  # candidates that turned out to have nothing
    read = partial(_candidates, session, command, starts)
    while True:
        candidates, error = yield from fetching(volume, read, lookups(session.backend, command))
        if len(candidates) == len(empty) and _ends(candidates) == _ends(empty):
            return NULL_ARRAY if is_woken else error or NULL_ARRAY
        pairs = []
        for at, channel, cut_ms in candidates:
            view = View(channel, cut_ms)
            wants_newest = command.after[at] == NEWEST and not is_woken
            found = yield from fetching(volume, partial(view.range, starts[at].next(), ID_MAX, 1, wants_newest))
            if found:
                first = found[0].id if wants_newest else starts[at].next()
                name = command.channels[at]
                pairs.append((name, entries_of(session, name, view, first, ID_MAX, limit, False)))
            yield _STREAM_US
        if pairs:
            return error or Pairs(tuple(pairs))
        empty = candidates


def _candidates(session: Session, command: XRead, starts: _Starts) -> tuple[list[_Candidate], ErrorReply | None]:
    """Freezes the streams that may have entries above `starts`. Returns them, and the first error for a wrong type.

    It reads no message, and so includes streams whose newer entries were all deleted. It is one step however many
    streams there are, so it does for each only what can't wait.
    """
    state = session.registry.replicas
    assert isinstance(state, LocalState)
    times = list(map(state.time_ms, state.view.shards))
    frozen: dict[bytes, Channel] = {}  # a stream may be named many times
    candidates = []
    error = None
    for at, name in enumerate(command.channels):
        shard = state.shard_of(name)
        machine = state.machines[shard]
        channel = log_to_read(machine.keyspace, name, times[shard])
        if not isinstance(channel, Channel):
            error = error or channel
        elif starts[at] < (channel.last_ms, channel.last_seq):
            if name not in frozen:
                frozen[name] = channel.frozen()
            candidates.append((at, frozen[name], machine.store.cut_ms(channel, machine.time_ms)))
    return candidates, error


def _ends(candidates: list[_Candidate]) -> list[tuple[int, MessageId, int]]:
    return [(at, channel.last_id, channel.added) for at, channel, _ in candidates]


def _frozen(tails: list[_Tail]) -> list[_Tail]:
    views = {name: view for name, view, _ in tails}  # a stream may be named many times
    frozen = {name: view.frozen() for name, view in views.items()}
    return [(name, frozen[name], after) for name, _, after in tails]


def _lazy(session: Session, frozen: list[_Tail], limit: int) -> Pairs:
    return Pairs(
        tuple((name, entries_of(session, name, view, at.next(), ID_MAX, limit, False)) for name, view, at in frozen)
    )


class TailReader(BlockingCommand):
    """An XREAD BLOCK, from its start until its reply."""

    __slots__ = ("_starts",)
    command: XRead
    _starts: _Starts  # known from its read index on. Empty while they have to come from the disk

    @staticmethod
    def takes(session: Session, command: XRead) -> bool:
        return command.block_ms is not None

    @classmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        """Requests one read index for all readers of the same shards."""
        registry.batched.update(dict.fromkeys(batch))
        backend, by_shards = registry.backend, dict[tuple[int, ...], list[Self]]()
        if len(backend.view.shards) == 1:
            by_shards[0,] = batch
        else:
            for reader in batch:
                by_shards.setdefault(tuple(map(backend.shard_of, reader.channels)), []).append(reader)
        # A batch that starts from a backlog has only one reader.
        await_read_index = batch[0].session.pipeline.await_read_index or backend.await_read_index
        for shards, some in by_shards.items():
            await_read_index(shards, partial(cls._on_index, registry, shards, some))

    @staticmethod
    def _on_index(
        registry: Registry, shards: Sequence[int], readers: Sequence[TailReader], error: BusError | None
    ) -> None:
        times = {shard: registry.backend.time_ms(shard) for shard in shards}
        for reader in readers:
            registry.batched.pop(reader, None)
            session, command, reader._starts = reader.session, reader.command, ()
            if session.is_closed:
                continue
            if error is not None:
                reader.unblock(error_reply(error))
                continue
            if len(command.channels) > limits.KEYS_PER_STEP:
                reader._go_to_disk(is_woken=False)
                continue
            try:
                if None in command.after or NEWEST in command.after:
                    reader._starts = without_blocking(registry.reads.volume, partial(_starts_of, session, command))
                else:
                    reader._starts = command.after  # type: ignore[assignment]
                reply = _read(session, command, reader._starts, times)
            except NotYet:
                reply = NOTHING
            if reply is NULL_ARRAY:
                reader.block()
            elif reply is NOTHING:
                reader._go_to_disk(is_woken=False)
            else:
                reader.unblock(reply)

    def _go_to_disk(self, is_woken: bool) -> None:
        """Leaves the wait queue, and starts a task that reads the entries in steps, from disk if need be.

        The reader is not blocked meanwhile, so a timeout can't hide entries that are there.
        """
        self.give_up()
        self.session.pipeline.adopt(self)
        self.session.registry.spawn(self._fetch(is_woken))

    def _fetch(self, is_woken: bool) -> Task[None]:
        """Reads the entries from disk and answers with them, or blocks if there are none."""
        session, command, reads = self.session, self.command, self.session.registry.reads
        try:
            if not self._starts:
                self._starts = yield from _fetch_starts(session, command)
            reply = yield from _read_cold(session, command, self._starts, is_woken)
        except OSError as error:
            reply = reads.report(error)
        if session.is_closed:
            return
        if reply is NULL_ARRAY and not session.is_closing:
            self.block()
        else:
            self.unblock(streamed(reply))

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        if self.session.rights is not None and not self.session.is_closed:
            reply = stored_rights.checked_reply(self.session, self.command, reply)
        BlockingCommand.unblock(self, reply)

    def wake(self, shared: dict[Hashable, tuple[Reply, Pairs]] | None) -> None:
        session, command = self.session, self.command
        request = None if shared is None else (self.channels, self._starts, command.limit, session.encoder)
        if shared is not None and request in shared:
            reply, pairs = shared[request]
            session.counters.apps.add_entries(pairs[0])
        else:
            reply = found = _read(session, command, self._starts, None)
            if shared is not None and type(found) is Pairs and len(shared) < _SHARED_MAX:
                reply = _new(Encoded, (session.encoder.encode(found),))
                shared[request] = reply, found
        if reply is NOTHING:
            self._go_to_disk(is_woken=True)
        elif reply is not NULL_ARRAY:
            self.unblock(reply)
