"""Handles XRANGE, XREVRANGE, BUS.LEN and BUS.READ, which read the retained messages of a channel or stream.

These commands return messages regardless of which command or protocol wrote them. For example, a message sent with
PUBLISH appears as an entry with a single field named `message`. XREAD is in tails.py.

All four commands are linearizable, because they wait for a read index before they read the local replica (reads.py).
The size of a reply is limited. If a reply would exceed the limit, the client receives an error that asks for COUNT.
"""

from __future__ import annotations

from functools import partial

from riverbus._native import Channel
from riverbus.commands import BusLen, BusRead, ChannelRange, XRange
from riverbus.core.handlers.reads import query, read_keys
from riverbus.core.local.state import LocalState, machine_of
from riverbus.core.loop.steps import LazyArray, Steps, streamed
from riverbus.core.ports.queries import ReadStream
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.core.sessions.session import Session
from riverbus.core.state.channels.history import View, visible_length
from riverbus.core.state.replies import ENTRY_BYTES, WRONG_TYPE
from riverbus.core.state.streams.inspection import log_to_read
from riverbus.messages import (
    SEQ_MAX,
    Entries,
    EntryRun,
    ErrorReply,
    Message,
    MessageId,
    Reply,
)
from riverbus.messages.http_streams import Last

_GONE = ErrorReply("GONE the stream can't be read on from this id: it was trimmed, replaced or restored")
_new = tuple.__new__  # makes a named tuple in half the time


def entries_of(
    session: Session, name: bytes, view: View, first: MessageId, last: MessageId, limit: int, reverse: bool
) -> LazyArray:
    pages = view.pages(session.registry.reads.volume, first, last, limit, reverse)
    return LazyArray(page if isinstance(page, int) else _delivered(session, name, page) for page in pages)


def _delivered(session: Session, name: bytes, messages: list[Message]) -> list[Reply]:
    """Returns messages as the entries of a reply, and counts them as deliveries."""
    session.counters.apps.add_delivered(name, len(messages))
    return [_new(EntryRun, (id_, kind, [body])) for id_, kind, body in messages]


def history_of(state: LocalState, name: bytes) -> View | ErrorReply | None:
    """Returns a view of the messages of a name, or an error if its key has another type.

    None if the stream is absent or has expired. It reads no message.
    """
    machine = state.machines[shard := state.shard_of(name)]
    channel = log_to_read(machine.keyspace, name, state.time_ms(shard), is_use=True)
    if not isinstance(channel, Channel):
        return channel
    return View(channel, machine.store.cut_ms(channel, machine.time_ms))


def _channel_history(session: Session, name: bytes) -> View | None:
    """Returns a view of a channel's messages, or None if it is absent, flushed or expired.

    A stream expires by this node's clock, before an entry frees it.
    """
    backend, view = session.backend, machine_of(session.registry, name).view(name)
    if view is None or (stream := view.channel.stream) is None:
        return view
    is_flushed = view.cut_ms >= 0  # only a flushed stream has a cut
    return None if is_flushed or 0 <= stream.expire_ms <= backend.time_ms(backend.shard_of(name)) else view


def xrange(session: Session, command: XRange | ChannelRange) -> Reply:
    return read_keys(session, (command.channel,), partial(read_range, session, command))


def read_range(session: Session, command: XRange | ChannelRange) -> Reply | Steps:
    """Returns the entries of a range if they are few and in memory, or else a task that reads them in steps."""
    name, first, last, limit, reverse = command
    is_of_channel = type(command) is ChannelRange
    if limit == 0:
        return [] if is_of_channel else query(session, name, command)
    state = session.registry.replicas
    assert isinstance(state, LocalState)
    view = _channel_history(session, name) if is_of_channel else history_of(state, name)
    if not isinstance(view, View):
        return view or []
    limit = limit or SEQ_MAX
    found = view.maybe_short_range(session.registry.reads.volume, first, last, limit, reverse)
    if found is not None:
        size = sum([ENTRY_BYTES + len(message.body) for message in found])
        if size <= min(CHUNK_BYTES, session.pipeline.room_bytes):
            session.registry.queue.left -= len(found)
            return _new(Entries, (tuple(_delivered(session, name, found)),))
    return streamed(entries_of(session, name, view, first, last, limit, reverse))


def bus_len(session: Session, command: BusLen) -> Reply:
    name = command.channel

    def produce() -> Reply:
        view = _channel_history(session, name)
        return 0 if view is None else visible_length(view.channel, view.cut_ms)

    return read_keys(session, (name,), produce)


def bus_read(session: Session, command: BusRead) -> Reply:
    key, start = command
    wanted = ReadStream(key, Last(start) if isinstance(start, int) else start, None, CHUNK_BYTES)

    def produce() -> Reply:
        found = session.backend.query(session.backend.shard_of(key), wanted)
        if found.facts is None:
            return None if found.status == "absent" else WRONG_TYPE
        if found.status == "gone":
            return _GONE
        session.counters.apps.add_delivered(key, sum([len(bodies) for _, _, bodies in found.runs]))
        reply: dict[Reply, Reply] = {
            b"entries": Entries(tuple(EntryRun(first, kind, bodies) for kind, first, bodies in found.runs)),
            b"next": found.cursor.to_bytes(),
            b"closed": int(found.facts.is_closed and found.cursor == found.facts.tail),
            b"incarnation": found.facts.incarnation,
            b"attempt": found.facts.attempt,
            b"end": found.facts.end.encode(),
        }
        return reply

    return read_keys(session, (key,), produce)
