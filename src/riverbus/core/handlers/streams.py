"""XRANGE, XREVRANGE, XLEN and XREAD: a channel's retained messages, whichever way they came in.

All are linearizable: a read barrier first (reads.py), then the local replica. A published message is an entry with
the one field `message`. A reply is bounded: what would be larger is an error that asks for COUNT.

XREAD BLOCK takes its `$` behind the barrier, then waits in core/delivery/waiting.py; while it waits nothing else of its
connection is carried out, as in Redis. In a transaction it doesn't wait. History that was trimmed is passed over, as in
Redis; a client that wants to be told uses BUS.SUBSCRIBE.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING

from riverbus.commands import NEWEST, Order, Pairs, Type, XLen, XRange, XRead
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.handlers.reads import NO_KEY, STREAM, STRING, query, read_fresh, room_bytes
from riverbus.core.refusals import REPLY_TOO_LARGE
from riverbus.core.state.entries import message_fields
from riverbus.core.state.replies import WRONG_TYPE
from riverbus.core.steps import NOTHING, Steps, in_steps
from riverbus.limits import KIB, STEPS_OF_PAGE
from riverbus.messages import ID_MAX, ID_MIN, NULL_ARRAY, BusError, EncodedArray, MessageId, Reply, Several, Status

if TYPE_CHECKING:
    from riverbus.core.ports import Cancellable
    from riverbus.core.sessions.session import Session

_PAGE = 1000  # messages taken from the bus in a step: 2 ms
_PAGE_BYTES = 256 * KIB  # about so many bytes of messages are taken in a step: 20 ms, if they are fields of one byte
_PAGE_FIELDS = 32 * _PAGE  # a step ends with the entry that brings it to so many names and values
_FEW_FIELDS = 4 * _PAGE  # a page with more is encoded at once, so that its work counts for this turn
_ENTRY_BYTES = 48  # about the bytes of framing around an entry's fields

EXPIRED = Status("expired")


class _ReplyTooLarge(Exception):
    """The reply would be above its limit."""


def _entries(
    session: Session, channel: bytes, first: MessageId, last: MessageId, limit: int | None, reverse: bool, room: int
) -> Generator[None, None, tuple[Reply, int]]:
    """Makes an array of [id, [name, value, ...]], a page in each step, and estimates its bytes.

    It shows the state at the first step. Raises _ReplyTooLarge.
    """
    view = session.backend.machine(channel).view(channel)
    length = size = 0
    parts: list[bytes] = []
    page_max = usual = 0 if view is None else max(1, min(_PAGE, _PAGE_BYTES // (view.body_bytes + 1)))
    while view is not None and first <= last:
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


def _kind_of(session: Session, channel: bytes) -> Status:
    """The answer of TYPE, or EXPIRED for a stream that has expired by this node's clock and is not freed yet."""
    kind = query(session, channel, Type(channel))
    assert isinstance(kind, Status)
    if kind == NO_KEY:
        state = session.backend.machine(channel).channel(channel)
        if state is not None and state.is_explicit:
            return EXPIRED
    return kind


def xrange(session: Session, command: XRange) -> Reply:
    channel, first, last, limit, reverse = command

    def steps() -> Steps:
        machine = session.backend.machine(channel)
        kind = _kind_of(session, channel)
        if kind == STRING:
            return WRONG_TYPE
        if kind == EXPIRED:
            return []
        if limit == 0:
            return NULL_ARRAY if machine.length(channel) or kind == STREAM else []
        try:
            entries, _ = yield from _entries(session, channel, first, last, limit, reverse, room_bytes(session))
        except _ReplyTooLarge:
            return REPLY_TOO_LARGE
        return entries

    return read_fresh(session, (channel,), in_steps(steps))


def xlen(session: Session, command: XLen) -> Reply:
    channel = command.channel
    return read_fresh(session, (channel,), lambda: query(session, channel, command))


def xread(session: Session, command: XRead) -> Reply:
    if command.block_ms is None or session.pipeline.execution is not None:
        steps = in_steps(lambda: _read(session, command, starts_of(session, command)))
        return read_fresh(session, command.channels, steps)
    WaitingRead(session, command).begin()
    return NOTHING


def starts_of(session: Session, command: XRead) -> list[MessageId]:
    """After which id each channel is read; `$` is what it has now, `+` begins with its newest entry."""
    return [_start_of(session, channel, after) for channel, after in zip(command.channels, command.after, strict=True)]


def _start_of(session: Session, channel: bytes, after: MessageId | None) -> MessageId:
    machine = session.backend.machine(channel)
    if after is None:
        # A stream that is made anew may get any ids, even lower ones than it had before.
        is_there = machine.length(channel) or query(session, channel, Type(channel)) == STREAM
        return machine.last_id(channel) if is_there else ID_MIN
    if after == NEWEST:
        newest = machine.range(channel, ID_MIN, ID_MAX, 1, True)
        return newest[0].id.previous() if newest else machine.last_id(channel)
    return after


def _read(session: Session, command: XRead, starts: list[MessageId], is_retry: bool = False) -> Steps:
    found: list[tuple[bytes, Reply]] = []
    room = step_room = room_bytes(session)
    has_string = False
    for channel, after in zip(command.channels, starts, strict=True):
        if step_room - room >= _PAGE_BYTES:
            step_room = room
            yield
        kind = _kind_of(session, channel)
        if kind == STRING and not is_retry:
            return WRONG_TYPE
        has_string |= kind == STRING
        if kind in (STRING, EXPIRED) or after == ID_MAX:  # there is no id above ID_MAX
            continue
        try:
            entries, size = yield from _entries(
                session, channel, after.next(), ID_MAX, command.limit or None, False, room
            )
        except _ReplyTooLarge:
            return REPLY_TOO_LARGE
        room -= size
        if entries:
            found.append((channel, entries))
    if has_string and found:
        return WRONG_TYPE  # as in Redis: a waiting read hears of a wrong type once there is something for it
    return Pairs(tuple(found)) if found else NULL_ARRAY


class WaitingRead:
    """An XREAD BLOCK, from its barrier to its answer (a `BlockedRead`, a `Waiting`)."""

    __slots__ = ("_command", "_pending", "_session", "_starts", "_timer", "ordinal")

    group = None
    is_asking = False
    is_blocked = True

    def __init__(self, session: Session, command: XRead) -> None:
        self._session = session
        self._command = command
        self._pending = PendingReply(session.pipeline, Order.READ)
        self._starts: list[MessageId] = []
        self._timer: Cancellable | None = None
        self.ordinal = 0

    @property
    def channels(self) -> tuple[bytes, ...]:
        return self._command.channels

    def begin(self) -> None:
        session = self._session
        session.pipeline.expect_alone(self._pending)
        session.backend.fresh(self._command.channels, self._on_fresh)

    def _on_fresh(self, error: BusError | None) -> None:
        session = self._session
        if session.is_closed:
            return
        if error is not None:
            self._pending.resolve(error_reply(error))
            return
        self._starts = starts_of(session, self._command)
        produce = in_steps(lambda: _read(session, self._command, self._starts))
        reply = produce()
        if reply is NOTHING:
            session.pipeline.park(self._pending, produce)
            return
        if reply is not NULL_ARRAY:
            self._pending.resolve(reply)
            return
        session.registry.blocked.add(self)
        session.blocked_read = self
        assert self._command.block_ms is not None
        if self._command.block_ms:
            at = session.backend.time() + self._command.block_ms / 1000
            self._timer = session.backend.schedule(at, lambda: self.unblock(NULL_ARRAY))

    def retry(self) -> None:
        produce = in_steps(lambda: _read(self._session, self._command, self._starts, is_retry=True))
        reply = produce()
        if reply is NOTHING:  # it has found more than a page
            self.give_up()
            self._session.registry.steps_left -= STEPS_OF_PAGE
            self._session.pipeline.park(self._pending, produce)
        elif reply is not NULL_ARRAY:
            self.unblock(reply)

    def unblock(self, reply: Reply) -> None:
        self.give_up()
        self._pending.resolve(reply)

    def give_up(self) -> None:
        self._session.blocked_read = None
        self._session.registry.blocked.remove(self)
        if self._timer is not None:
            self._timer.cancel()
