"""XRANGE, XREVRANGE, XLEN and XREAD: a channel's retained messages, whichever way they came in.

All are linearizable: a read barrier first (reads.py), then the local replica. A published message is an entry with
the one field `message`. A reply is bounded: what would be larger is an error that asks for COUNT.

XREAD BLOCK takes its `$` behind the barrier, and is then a subscriber for one delivery: it gets the entries above its
offsets from the streams' tails, with no further barrier. Readers with equal offsets share the bytes. In a transaction
it doesn't wait. Trimmed history is skipped, as in Redis; a client that must notice gaps uses BUS.SUBSCRIBE.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import partial

from riverbus._native import Channel, Excerpt, NotYet
from riverbus.commands import NEWEST, BusLen, ChannelRange, Pairs, Type, XLen, XRange, XRead
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.blocking import BlockingCommand
from riverbus.core.handlers.reads import NO_KEY, query, read_keys
from riverbus.core.local.state import LocalState, machine_of
from riverbus.core.loop.cold_reads import fetching, without_blocking
from riverbus.core.loop.steps import NOTHING, LazyArray, Steps, Task, streamed
from riverbus.core.model.rules import APART
from riverbus.core.sessions.long_replies import CHUNK_BYTES, lookups
from riverbus.core.sessions.session import Session
from riverbus.core.state.channels.history import View, visible_length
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
_Starts = tuple[MessageId, ...]
_SHARED_MAX = 16  # distinct replies that are kept while the readers of a key are woken
_new = tuple.__new__  # makes a named tuple in half the time


def _entries(session: Session, view: View, first: MessageId, last: MessageId, limit: int, reverse: bool) -> LazyArray:
    return LazyArray(
        chunk if isinstance(chunk, int) else [_new(EntryRun, (id_, kind, [body])) for id_, kind, body in chunk]
        for chunk in view.pages(session.registry.reads.volume, first, last, limit, reverse)
    )


def expects_one_log(session: Session, name: bytes) -> bool:
    """The Python client 0.1 knows no CHANNEL: its stream commands are meant for the channel, whatever the rule."""
    library = session.library
    is_old = library.get("lib-name") == b"riverbus" and library.get("lib-ver", b"").startswith(b"0.1.")
    return is_old and session.backend.view.rule_of(name).streams == APART


def _reads_channel(session: Session, name: bytes) -> bool:
    return expects_one_log(session, name) and query(session, name, Type(name)) == NO_KEY


def _history(
    state: LocalState, name: bytes, after: MessageId | None = None, is_woken: bool = False
) -> View | ErrorReply | None:
    """The messages of a name, or an error if its key has another type.

    None if the stream is absent, has expired, or never had an id above `after`. It reads no message. A reader that
    `is_woken` reads at the time of the entry that woke it.
    """
    shard = state.shard_of(name)
    machine = state.machines[shard]
    channel = log_to_read(machine.keyspace, name, machine.time_ms if is_woken else state.time_ms(shard))
    if not isinstance(channel, Channel):
        return channel
    if after is not None and after >= (channel.last_ms, channel.last_seq):
        return None
    return View(channel, -1 if channel.is_explicit else machine.store.cut_ms(channel, machine.time_ms))


def _channel_history(session: Session, name: bytes) -> View | None:
    """A stream expires by this node's clock, before an entry frees it."""
    backend, view = session.backend, machine_of(session.registry, name).view(name)
    if view is None or (stream := view.channel.stream) is None:
        return view
    is_flushed = view.cut_ms >= 0  # only a flushed stream has a cut
    return None if is_flushed or 0 <= stream.expire_ms <= backend.time_ms(backend.shard_of(name)) else view


def xrange(session: Session, command: XRange | ChannelRange) -> Reply:
    name, first, last, limit, reverse = command
    is_of_channel = type(command) is ChannelRange

    def produce() -> Reply:
        if is_of_channel and limit == 0:
            return []
        reads_channel = is_of_channel or _reads_channel(session, name)
        view = _channel_history(session, name) if reads_channel else _history(session.registry.replicas, name)
        if not isinstance(view, View):
            return view or []
        if limit == 0:
            return query(session, name, command)
        return streamed(_entries(session, view, first, last, limit or SEQ_MAX, reverse))

    return read_keys(session, (name,), produce)


def xlen(session: Session, command: XLen | BusLen) -> Reply:
    name = command.channel

    def produce() -> Reply:
        if type(command) is XLen and not _reads_channel(session, name):
            return query(session, name, command)
        view = _channel_history(session, name)
        return 0 if view is None else visible_length(view.channel, view.cut_ms)

    return read_keys(session, (name,), produce)


def xread(session: Session, command: XRead) -> Reply:
    if command.block_ms is None or session.pipeline.execution is not None:

        def produce() -> Reply:
            starts = starts_of(session, command)
            reply = _read(session, command, starts)
            return _read_cold(session, command, starts) if reply is NOTHING else reply

        return read_keys(session, command.channels, produce)
    reader = TailReader(session, command, command.channels, command.block_ms)
    session.backend.await_read_index(map(session.backend.shard_of, command.channels), reader.on_read_index)
    return NOTHING


def starts_of(session: Session, command: XRead) -> _Starts:
    """After which id each channel is read; `$` is what it has now, `+` begins with its newest entry."""
    return tuple(map(partial(_start_of, session), command.channels, command.after))


def _start_of(session: Session, name: bytes, after: MessageId | str | None) -> MessageId:
    if isinstance(after, MessageId):
        return after
    machine = machine_of(session.registry, name)
    log = machine.store.log_name(name)
    if after is None:
        # A stream that is made anew may get any ids, even lower ones than it had before.
        return machine.last_id(log) if machine.is_stream(name) or machine.length(log) else ID_MIN
    newest = machine.range(log, ID_MIN, ID_MAX, 1, True)
    return newest[0].id.previous() if newest else machine.last_id(log)


def _read(session: Session, command: XRead, starts: _Starts, is_woken: bool = False) -> Reply:
    """The entries above `starts`, or NULL_ARRAY. NOTHING if they need the disk: then call `_read_cold`."""
    registry, limit = session.registry, command.limit or SEQ_MAX
    volume = registry.reads.volume
    before, volume.may_block = volume.may_block, False
    tails: list[_Tail] = []
    copied: list[tuple[bytes, Entries]] = []  # of the first of those, as far as they can be taken at once
    error, left = None, 0
    try:
        for name, start in zip(command.channels, starts):  # noqa: B905 - `strict` costs as much as the loop
            if not isinstance(view := _history(registry.replicas, name, start, is_woken), View):
                error = error or view
                continue
            if not tails:
                left = min(CHUNK_BYTES if registry.queue.left > 0 else SHORT_REPLY_BYTES, session.pipeline.room_bytes)
            after = start if start.ms > view.cut_ms else MessageId(view.cut_ms, SEQ_MAX)
            if not (new := Excerpt(view.channel, after, min(limit, 1 + left // BYTES_PER_US), left)):
                continue
            tails.append((name, view, after))
            if left and (len(new) == limit or not Excerpt(view.channel, new.last_id, 1, 0)):
                copied.append((name, _new(Entries, (new.runs(EntryRun),))))
                left = max(0, left - new.bytes - len(new) * BYTES_PER_US)
            else:
                left = 0
        if not tails:
            return NULL_ARRAY if is_woken else error or NULL_ARRAY  # as in Redis, a wrong type alone wakes nobody
        if error or len(copied) == len(tails):
            return error or _new(Pairs, (tuple(copied),))
        return streamed(_lazy(session, _frozen(tails), limit))
    except NotYet:
        return NOTHING
    finally:
        volume.may_block = before


def _read_cold(session: Session, command: XRead, starts: _Starts, is_woken: bool = False) -> Steps:
    """Like `_read`, one stream at a time. NULL_ARRAY is still true in the last step, so the reader may block then."""
    volume = session.registry.reads.volume
    empty: list[tuple[bytes, MessageId, int]] = []  # candidates that turned out to have nothing
    read = partial(_candidates, session, command, starts)
    while True:
        candidates, error = yield from fetching(volume, read, lookups(session.backend, command))
        ends = [(name, view.channel.last_id, view.channel.added) for name, view, _ in candidates]
        if ends == empty:
            return NULL_ARRAY if is_woken else error or NULL_ARRAY
        tails = []
        for name, view, after in _frozen(candidates):
            if (yield from fetching(volume, partial(view.range, after.next(), ID_MAX, 1, False))):
                tails.append((name, view, after))
            yield 5
        if tails:
            return error or _lazy(session, tails, command.limit or SEQ_MAX)
        empty = ends


def _candidates(session: Session, command: XRead, starts: _Starts) -> tuple[list[_Tail], ErrorReply | None]:
    """It reads no message, and so includes streams whose newer entries were all deleted."""
    views = list(map(partial(_history, session.registry.replicas), command.channels, starts))
    named = zip(command.channels, views, starts, strict=True)
    errors = [view for view in views if isinstance(view, ErrorReply)]
    return [(name, view, after) for name, view, after in named if isinstance(view, View)], next(iter(errors), None)


def _frozen(tails: list[_Tail]) -> list[_Tail]:
    views = {name: view for name, view, _ in tails}  # a stream may be named many times
    frozen = {name: view.frozen() for name, view in views.items()}
    return [(name, frozen[name], after) for name, _, after in tails]


def _lazy(session: Session, frozen: list[_Tail], limit: int) -> Pairs:
    return Pairs(tuple((name, _entries(session, view, at.next(), ID_MAX, limit, False)) for name, view, at in frozen))


class TailReader(BlockingCommand[XRead]):
    """An XREAD BLOCK."""

    __slots__ = ("_starts",)
    _starts: _Starts  # known from its read index on. Empty while they have to come from the disk

    def on_read_index(self, error: BusError | None) -> None:
        session = self._session
        if session.is_closed:
            return
        if error is not None:
            self.unblock(error_reply(error))
            return
        command, self._starts = self._command, ()
        try:
            if None in command.after or NEWEST in command.after:
                self._starts = without_blocking(session.registry.reads.volume, partial(starts_of, session, command))
            else:
                self._starts = command.after  # type: ignore[assignment]
            reply = _read(session, command, self._starts)
        except NotYet:
            reply = NOTHING
        if reply is NULL_ARRAY:
            self.block()
        elif reply is NOTHING:
            session.registry.spawn(self._fetch(is_woken=False))
        else:
            self.unblock(reply)

    def _fetch(self, is_woken: bool) -> Task[None]:
        """It is not blocked meanwhile, so a timeout can't hide entries that are there."""
        session, command, reads = self._session, self._command, self._session.registry.reads
        try:
            if not self._starts:
                parts = (
                    partial(_start_of, session, *each) for each in zip(command.channels, command.after, strict=True)
                )
                self._starts = yield from fetching(reads.volume, partial(starts_of, session, command), parts)
            reply = yield from _read_cold(session, command, self._starts, is_woken)
        except OSError as error:
            reply = reads.report(error)
        if session.is_closed:
            return
        self.block()
        if session.blocked_read is self and (reply is not NULL_ARRAY or session.is_closing):
            self.unblock(streamed(reply))

    def wake(self, shared: dict[Hashable, Reply] | None) -> None:
        session, command = self._session, self._command
        request = None if shared is None else (self.channels, self._starts, command.limit, session.encoder)
        if shared is None or (reply := shared.get(request)) is None:
            reply = _read(session, command, self._starts, is_woken=True)
            if shared is not None and type(reply) is Pairs and len(shared) < _SHARED_MAX:
                reply = shared[request] = _new(Encoded, (session.encoder.encode(reply),))
        if reply is NOTHING:
            self.give_up()
            self._session.registry.spawn(self._fetch(is_woken=True))
        elif reply is not NULL_ARRAY:
            self.unblock(reply)
