"""XRANGE, XREVRANGE, XLEN and XREAD: a channel's retained messages, whichever way they came in.

All are linearizable: a read barrier first (reads.py), then the local replica. A published message is an entry with
the one field `message`. A reply is bounded: what would be larger is an error that asks for COUNT.

XREAD BLOCK takes its `$` behind the barrier, and is then a subscriber for one delivery: it gets the entries above its
offsets from the streams' tails, with no further barrier. Readers with equal offsets share the bytes. In a transaction
it doesn't wait. Trimmed history is skipped, as in Redis; a client that wants to be told uses BUS.SUBSCRIBE.
"""

from __future__ import annotations

from collections.abc import Generator, Hashable
from types import GeneratorType
from typing import TYPE_CHECKING

from riverbus._native import Excerpt
from riverbus.commands import NEWEST, Order, Pairs, Type, XLen, XRange, XRead
from riverbus.core.delivery.outbox import error_reply
from riverbus.core.handlers.blocking import BlockingCommand
from riverbus.core.handlers.reads import NO_KEY, query, read_fresh, room_bytes
from riverbus.core.refusals import REPLY_TOO_LARGE
from riverbus.core.state.channels.history import View
from riverbus.core.state.entries import message_fields
from riverbus.core.state.replies import WRONG_TYPE
from riverbus.core.steps import NOTHING, Steps, in_steps
from riverbus.limits import BYTES_PER_US, KIB, QUANTUM_US
from riverbus.messages import (
    ID_MAX,
    ID_MIN,
    NULL_ARRAY,
    SEQ_MAX,
    BusError,
    Encoded,
    EncodedArray,
    Entries,
    EntryRun,
    ErrorReply,
    MessageId,
    Reply,
    Several,
)

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

_PAGE = 1000  # messages taken from the bus in a step: 2 ms
_PAGE_BYTES = 256 * KIB  # about so many bytes of messages are taken in a step: 20 ms, if they are fields of one byte
_PAGE_FIELDS = 32 * _PAGE  # a step ends with the entry that brings it to so many names and values
_FEW_FIELDS = 4 * _PAGE  # a page with more is encoded at once, so that its work counts for this turn
_ENTRY_BYTES = 48  # about the bytes of framing around an entry's fields

_SHARED_MAX = 16  # distinct replies that are kept while the readers of a key are woken
_new = tuple.__new__  # makes a named tuple in half the time


class _ReplyTooLarge(Exception):
    """The reply would be above its limit."""


def _entries(
    session: Session, view: View, first: MessageId, last: MessageId, limit: int | None, reverse: bool, room: int
) -> Generator[None, None, tuple[Reply, int]]:
    """Makes an array of [id, [name, value, ...]], a page in each step, and estimates its bytes.

    It shows the state at the first step. Raises _ReplyTooLarge.
    """
    length = size = 0
    parts: list[bytes] = []
    page_max = usual = max(1, min(_PAGE, _PAGE_BYTES // (view.body_bytes + 1)))
    while first <= last:
        wanted = page_max if limit is None else min(page_max, limit - length)
        page = view.range(first, last, wanted, reverse)
        is_last = len(page) < wanted
        entries: list[Reply] = []
        fields = 0
        for id_, kind, body in page:
            if fields >= _PAGE_FIELDS:  # these entries are far wider than the stream's average
                page, page_max, is_last = page[: len(entries)], len(entries), False
                break
            found = message_fields(kind, body)
            entries.append((b"%d-%d" % id_, found))
            fields += len(found)
            size += len(body)
        else:
            page_max = min(usual, 2 * page_max)
        size += _ENTRY_BYTES * len(page)
        length += len(page)
        if size > room:
            raise _ReplyTooLarge
        is_last = is_last or length == limit or page[-1].id in (ID_MIN, ID_MAX)
        if is_last and not parts and fields < _FEW_FIELDS:
            return entries, size
        parts.append(session.outbox.encoder.encode(Several(tuple(entries))))
        session.pipeline.on_page(len(parts[-1]))
        if is_last:
            break
        if len(parts) == 1:
            view = view.frozen()
        first, last = (first, page[-1].id.previous()) if reverse else (page[-1].id.next(), last)
        yield
    return EncodedArray(length, parts) if parts else [], size


def _history(session: Session, name: bytes) -> View | ErrorReply | None:
    """The messages of a name; None if it has none, and an error if its key has another type."""
    backend = session.backend
    view = backend.machine(name).view(name)
    stream = None if view is None else view.channel.stream
    if view is None or stream is None or view.cut_ms >= 0:  # only a flushed stream has a cut
        if query(session, name, Type(name)) != NO_KEY:
            return WRONG_TYPE
        return view if stream is None else None
    return None if 0 <= stream.expire_ms <= backend.time_ms(backend.shard_of(name)) else view


def xrange(session: Session, command: XRange) -> Reply:
    name, first, last, limit, reverse = command

    def steps() -> Steps:
        view = _history(session, name)
        if not isinstance(view, View):
            return view or []
        if limit == 0:
            return query(session, name, command)
        try:
            entries, _ = yield from _entries(session, view, first, last, limit, reverse, room_bytes(session))
        except _ReplyTooLarge:
            return REPLY_TOO_LARGE
        return entries

    return read_fresh(session, (name,), in_steps(steps))


def xlen(session: Session, command: XLen) -> Reply:
    channel = command.channel
    return read_fresh(session, (channel,), lambda: query(session, channel, command))


def xread(session: Session, command: XRead) -> Reply:
    def steps() -> Steps:
        reply = _tails(session, command, starts_of(session, command))
        return (yield from reply) if isinstance(reply, GeneratorType) else reply

    if command.block_ms is None or session.pipeline.execution is not None:
        return read_fresh(session, command.channels, in_steps(steps))
    session.backend.fresh(command.channels, TailReader(session, command).on_read_index)
    return NOTHING


def starts_of(session: Session, command: XRead) -> tuple[MessageId, ...]:
    """After which id each channel is read; `$` is what it has now, `+` begins with its newest entry."""
    starts = []
    for name, after in zip(command.channels, command.after, strict=True):
        starts.append(_start_of(session, name, after) if after is None or after == NEWEST else after)
    return tuple(starts)


def _start_of(session: Session, name: bytes, after: MessageId | None) -> MessageId:
    machine = session.backend.machine(name)
    if after is None:
        # A stream that is made anew may get any ids, even lower ones than it had before.
        return machine.last_id(name) if machine.is_stream(name) or machine.length(name) else ID_MIN
    newest = machine.range(name, ID_MIN, ID_MAX, 1, True)
    return newest[0].id.previous() if newest else machine.last_id(name)


def _tails(session: Session, command: XRead, starts: tuple[MessageId, ...], is_woken: bool = False) -> Reply:
    """The entries above `starts`. If they are too many for a quantum, the result is a task that encodes them."""
    found: list[tuple[bytes, View, MessageId]] = []
    items: list[tuple[bytes, Reply]] = []
    error, left_us, limit = None, min(QUANTUM_US, max(0, room_bytes(session)) // BYTES_PER_US), command.limit or SEQ_MAX
    for name, start in zip(command.channels, starts, strict=True):
        view = _history(session, name)
        if not isinstance(view, View):
            error = error or view
            continue
        channel, cut_ms = view
        after = start if start.ms > cut_ms else MessageId(cut_ms, SEQ_MAX)
        if new := Excerpt(channel, after, min(limit, left_us or 1), left_us * BYTES_PER_US):
            found.append((name, view, after))
            if left_us and (len(new) == limit or not Excerpt(channel, new.last_id, 1, 0)):
                items.append((name, _new(Entries, (new.runs(EntryRun),))))
            left_us = max(0, left_us - len(new) - new.bytes // BYTES_PER_US)
    if not found:
        return NULL_ARRAY if is_woken else error or NULL_ARRAY  # as in Redis, a wrong type alone wakes nobody
    if error or len(items) == len(found):
        return error or _new(Pairs, (tuple(items),))
    views = {name: view for name, view, _ in found}
    frozen = {name: view.frozen() for name, view in views.items()}
    return _long_tails(session, [(name, frozen[name], after) for name, _, after in found], limit)


def _long_tails(session: Session, tails: list[tuple[bytes, View, MessageId]], limit: int) -> Steps:
    items: list[tuple[bytes, Reply]] = []
    room = room_bytes(session)
    for name, view, after in tails:
        try:
            entries, size = yield from _entries(session, view, after.next(), ID_MAX, limit, False, room)
        except _ReplyTooLarge:
            return REPLY_TOO_LARGE
        room -= size
        items.append((name, entries))
        yield size // BYTES_PER_US
    return Pairs(tuple(items))


class TailReader(BlockingCommand):
    """An XREAD BLOCK."""

    __slots__ = ("_command", "_starts")

    def __init__(self, session: Session, command: XRead) -> None:
        BlockingCommand.__init__(self, session, command.channels, Order.READ, command.block_ms)
        self._command = command

    def on_read_index(self, error: BusError | None) -> None:
        session = self._session
        if session.is_closed:
            return
        self._starts = starts_of(session, self._command)
        reply = _tails(session, self._command, self._starts) if error is None else error_reply(error)
        if reply is NULL_ARRAY:
            self.block()
        else:
            self.unblock(reply)

    def wake(self, shared: dict[Hashable, Reply]) -> None:
        encoder = self._session.outbox.encoder
        request = (self.channels, self._starts, self._command.limit, encoder.key)
        if (reply := shared.get(request)) is None:
            reply = _tails(self._session, self._command, self._starts, is_woken=True)
            if type(reply) is Pairs:
                reply = _new(Encoded, (encoder.encode(reply),))
                if len(shared) < _SHARED_MAX:
                    shared[request] = reply
        if reply is not NULL_ARRAY:
            self.unblock(reply)

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        if isinstance(reply, GeneratorType):
            self.give_up()
            self._session.pipeline.park(self._pending, in_steps(lambda: reply))
            return
        if isinstance(reply, Encoded):
            self._session.registry.queue.spend(len(reply.data) // BYTES_PER_US)
        super().unblock(reply)
