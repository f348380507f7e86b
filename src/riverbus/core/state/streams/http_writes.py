"""Creates, appends to, closes and deletes streams as in Durable Streams (sections 5.1 to 5.4), and applies BUS.CLOSE.

An append is checked in the order that the protocol specifies: whether the stream is closed, then the content type, the
producer, and Stream-Seq. The producer is checked before Stream-Seq so that a retry is reported as a duplicate rather
than as a conflict.

A rejected write changes nothing, except that it renews a sliding TTL.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus._native import Channel
from riverbus.commands import (
    WRITER_VERBS,
    BusClose,
    StreamDelete,
    StreamWrite,
    media_type,
)
from riverbus.commands import StreamVerdict as Verdict
from riverbus.core.state import replies
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import NO_EXPIRY, OF_XADD, HttpState, StreamKey
from riverbus.core.state.streams import ends, http_producers, writers
from riverbus.core.state.streams.append import append
from riverbus.core.state.streams.stream import COST_MAX, Found, create, find, lack_of_room, renew
from riverbus.core.state.streams.written import NO_PRODUCER, verdict_alone, without_stream, written
from riverbus.messages import XADD, ErrorReply, MessageId, Reply


def stream_write(space: BaseKeyspace, command: StreamWrite) -> Reply:
    """Carries out a write over HTTP, renews a sliding TTL, and returns the packed verdict or an error."""
    found = find(space, command.key)
    if not isinstance(found, Found):
        return _create(space, command) if found is None and command.verb == "create" else without_stream(found)
    if command.verb in WRITER_VERBS:
        return writers.write(space, found, command)
    key, channel = found
    state, verdict, numbers = key.http or OF_XADD, Verdict.DONE, NO_PRODUCER
    if command.verb == "append":
        verdict, numbers = _judge(key, state, channel, command)
        if verdict is Verdict.DONE and not state.is_closed:
            only_closes = command.closes and not command.bodies and command.producer is None
            if only_closes:
                ends.stop(space, found)
            elif error := _append(space, key, state, command):
                return error
    elif command.verb == "create":
        verdict = Verdict.EXISTS if _is_configured_as(space, key, state, command) else Verdict.OTHER_CONFIGURATION
    state = key.http or OF_XADD
    if state.ttl_s is not None:
        renew(space, key, state.ttl_s)
    return written(key, channel.last_id, verdict, numbers)


def stream_delete(space: BaseKeyspace, command: StreamDelete) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return without_stream(found)
    space.remove(found.key)
    space.event("g", "del", command.key)
    return verdict_alone(Verdict.DONE)


def bus_close(space: BaseKeyspace, command: BusClose) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or replies.NO_SUCH_KEY
    state = found.key.http or OF_XADD
    if not state.is_closed:
        ends.stop(space, found)
    if state.ttl_s is not None:
        renew(space, found.key, state.ttl_s)
    return int(not state.is_closed)


# --- PUT --------------------------------------------------------------------------------------------------------------


def _create(space: BaseKeyspace, command: StreamWrite) -> Reply:
    """Creates a stream for a PUT, with its first messages and its expiry.

    Checks the room for the key and its messages together, so that no stream is left without its first messages.
    """
    name = command.key
    size = sum(map(len, command.bodies))
    if size > command.bytes_max > 0:
        return verdict_alone(Verdict.TOO_LARGE)
    state = HttpState(command.content_type, ttl_s=command.ttl_s, is_default_ttl=command.is_default_ttl)
    log = space.store.log_of(name)
    memory = COST_MAX + 2 * len(name) + state.memory + 4 * len(command.bodies) + size
    if (refusal := lack_of_room(space, name, log, memory + (0 if log is None else log.memory()))) is not None:
        return refusal
    with space.entry.admitted():
        key, channel = create_admitted(space, state, command)
    if command.ttl_s is not None:
        renew(space, key, command.ttl_s)
    elif command.expire_ms is not None:
        space.set_deadline(key, max(command.expire_ms + space.store.clock.ahead_ms, space.entry.time_ms), is_dated=True)
        space.event("g", "expire", name)
    return written(key, channel.last_id, Verdict.CREATED, NO_PRODUCER)


def create_admitted(space: BaseKeyspace, state: HttpState, command: StreamWrite) -> Found:
    """Creates a stream whose room was checked, and appends its first messages.

    An empty stream begins at an id that no earlier stream of its name had, so its first offset is its own.
    """
    found = create(space, command.key)
    assert isinstance(found, Found)
    key, channel = found
    if not channel.length:
        state = replace(state, start=max(key.floor.next(), MessageId(space.entry.time_ms, 0)))
        channel.last_ms, channel.last_seq = channel.dropped_ms, channel.dropped_seq = state.start
        key.is_channel = False
    space.set_http(key, state)
    space.event("t", "xcreate", command.key)
    refusal = _append(space, key, state, command._replace(seq=None, producer=None))
    assert refusal is None
    return found


def _is_configured_as(space: BaseKeyspace, key: StreamKey, state: HttpState, command: StreamWrite) -> bool:
    """True if a PUT asks for the content type, expiry and closed state that the stream has.

    An app's default TTL counts as none: it may have changed since, and XADD does not apply it.
    """
    same_type = media_type(state.content_type) == media_type(command.content_type)
    same_ttl = (None if state.is_default_ttl else state.ttl_s) == (None if command.is_default_ttl else command.ttl_s)
    expire_ms = (
        None if state.ttl_s is not None or key.expire_ms == NO_EXPIRY else key.expire_ms - space.store.clock.ahead_ms
    )
    same_expiry = expire_ms == (command.expire_ms if command.ttl_s is None else None)
    return same_type and same_ttl and same_expiry and state.is_closed == command.closes


# --- POST -------------------------------------------------------------------------------------------------------------


def _judge(key: StreamKey, state: HttpState, channel: Channel, command: StreamWrite) -> http_producers.Judgement:
    """Checks an append in the protocol's order, and returns its verdict with the producer's numbers."""
    bodies, producer, numbers = command.bodies, command.producer, NO_PRODUCER
    if state.is_closed:
        if producer is not None and producer in state.producers:
            return Verdict.DUPLICATE, producer[1:]
        return Verdict.CLOSED if bodies or producer is not None or not command.closes else Verdict.DONE, numbers
    given = command.content_type
    if bodies and given != state.content_type and media_type(given) != media_type(state.content_type):
        return Verdict.OTHER_CONTENT_TYPE, numbers
    if producer is not None:
        # This precedes the 409 of a gap, on which a client would retry. The closer needs no room in the table.
        if not command.closes and http_producers.is_over_limit(key, producer.id):
            return Verdict.TOO_MANY_PRODUCERS, numbers
        verdict, numbers = http_producers.judge(http_producers.last_write(key, producer.id), producer)
        if verdict is not Verdict.DONE:
            return verdict, numbers
    if bodies and command.seq is not None and state.seq is not None and command.seq <= state.seq:
        return Verdict.STALE_SEQ, NO_PRODUCER
    if bodies and channel.retained_bytes + sum(map(len, bodies)) > command.bytes_max > 0:
        return Verdict.TOO_LARGE, NO_PRODUCER
    return Verdict.DONE, numbers


def _append(space: BaseKeyspace, key: StreamKey, state: HttpState, command: StreamWrite) -> ErrorReply | None:
    """Appends the messages of a checked HTTP write, then closes the stream or records the sequence numbers.

    Returns the error if the append is refused.
    """
    seq, producer = command.seq, command.producer
    if producer is not None and not command.closes and not http_producers.has_memory_for(space, key, producer.id):
        return space.store.refusal
    if command.bodies and isinstance(first := append(space, command.key, XADD, command.bodies), ErrorReply):
        return first
    if command.closes:
        ends.close(space, key, producer)
    elif command.bodies and producer is not None:
        http_producers.remember(space, key, state if seq is None else replace(state, seq=seq), producer)
    elif command.bodies and seq is not None:
        space.set_http(key, replace(state, seq=seq))
    return None
