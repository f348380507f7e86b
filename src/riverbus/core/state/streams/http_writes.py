"""Creates, appends to, closes and deletes streams by the rules of Durable Streams (sections 5.1 to 5.4); BUS.CLOSE.

An append is checked in the protocol's order: closed, content type, producer, Stream-Seq. The producer comes before
Stream-Seq so that a retry is a duplicate, and no conflict. A refused write changes nothing but a sliding expiry.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus._native import Channel
from riverbus.commands import BusClose, StreamDelete, StreamProducer, StreamWrite, media_type, pack_written
from riverbus.commands import StreamVerdict as Verdict
from riverbus.commands.http_streams import pack_mark
from riverbus.core.state import replies
from riverbus.core.state.keys.key import NO_EXPIRY, OF_XADD, HttpState, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.streams import http_producers
from riverbus.core.state.streams.append import append
from riverbus.core.state.streams.stream import COST_MAX, Found, create, find, lack_of_room, renew
from riverbus.messages import XADD, ErrorReply, MessageId, Reply

_NO_PRODUCER = 0, 0
_Judgement = tuple[Verdict, tuple[int, int]]  # with the epoch and the number of the reply


def stream_write(space: Keyspace, command: StreamWrite) -> Reply:
    """Carries out a write over HTTP, renews a sliding TTL, and returns the packed verdict or an error."""
    found = find(space, command.key)
    if not isinstance(found, Found):
        return _create(space, command) if found is None and command.verb == "create" else _without_stream(found)
    key, channel = found
    state, verdict, numbers = key.http or OF_XADD, Verdict.DONE, _NO_PRODUCER
    if command.verb == "append":
        verdict, numbers = _judge(key, state, channel, command)
        if verdict is Verdict.DONE and not state.is_closed and (error := _append(space, key, state, command)):
            return error
    elif command.verb == "create":
        verdict = Verdict.EXISTS if _is_configured_as(key, state, command) else Verdict.OTHER_CONFIGURATION
    state = key.http or OF_XADD
    if state.ttl_s is not None:
        renew(space, key, state.ttl_s)
    return _written(key, channel, verdict, numbers)


def stream_delete(space: Keyspace, command: StreamDelete) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return _without_stream(found)
    space.remove(found.key)
    space.event("g", "del", command.key)
    return _verdict_alone(Verdict.DONE)


def bus_close(space: Keyspace, command: BusClose) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or replies.NO_SUCH_KEY
    state = found.key.http or OF_XADD
    if not state.is_closed:
        _close(space, found.key, state, None)
    if state.ttl_s is not None:
        renew(space, found.key, state.ttl_s)
    return int(not state.is_closed)


def _written(key: StreamKey, channel: Channel, verdict: Verdict, numbers: tuple[int, int]) -> bytes:
    """Packs the result of a write: its verdict, the stream's end, and the producer's numbers."""
    reply = pack_written(verdict, (key.http or OF_XADD).is_closed, channel.last_ms, channel.last_seq, *numbers)
    return reply if key.marking is None else reply + pack_mark(key.marking.mark_at(channel.last_id))


def _without_stream(error: ErrorReply | None) -> bytes:
    return _verdict_alone(Verdict.ABSENT if error is None else Verdict.OTHER_TYPE)


def _verdict_alone(verdict: Verdict) -> bytes:
    return pack_written(verdict, False, 0, 0, *_NO_PRODUCER)


# --- PUT --------------------------------------------------------------------------------------------------------------


def _create(space: Keyspace, command: StreamWrite) -> Reply:
    """Creates a stream for a PUT, with its first messages and its expiry.

    Checks the room for the key and its messages together, so that no stream is left without its first messages.
    """
    name = command.key
    size = sum(map(len, command.bodies))
    if size > command.bytes_max > 0:
        return _verdict_alone(Verdict.TOO_LARGE)
    state = HttpState(command.content_type, ttl_s=command.ttl_s, is_default_ttl=command.is_default_ttl)
    log = space.store.log_of(name)
    memory = COST_MAX + 2 * len(name) + state.memory + 4 * len(command.bodies) + size
    if (refusal := lack_of_room(space, name, log, memory + (0 if log is None else log.memory()))) is not None:
        return refusal
    was_admitted, space.is_admitted = space.is_admitted, True
    try:
        key, channel = _create_admitted(space, command, state)
    finally:
        space.is_admitted = was_admitted
    if command.ttl_s is not None:
        renew(space, key, command.ttl_s)
    elif command.expire_ms is not None:
        space.set_expiry(key, max(command.expire_ms, space.time_ms))
        space.event("g", "expire", name)
    return _written(key, channel, Verdict.CREATED, _NO_PRODUCER)


def _create_admitted(space: Keyspace, command: StreamWrite, state: HttpState) -> Found:
    """Creates a stream whose room was checked, and appends its first messages.

    An empty stream begins at an id that no earlier stream of its name had, so its first offset is its own.
    """
    found = create(space, command.key)
    assert isinstance(found, Found)
    key, channel = found
    if not channel.length:
        state = replace(state, start=max(key.floor.next(), MessageId(space.time_ms, 0)))
        channel.last_ms, channel.last_seq = channel.dropped_ms, channel.dropped_seq = state.start
        key.is_channel = False
    space.set_http(key, state)
    space.event("t", "xcreate", command.key)
    refusal = _append(space, key, state, command._replace(seq=None, producer=None))
    assert refusal is None
    return found


def _is_configured_as(key: StreamKey, state: HttpState, command: StreamWrite) -> bool:
    """True if a PUT asks for the content type, expiry and closed state that the stream has.

    An app's default TTL counts as none: it may have changed since, and XADD does not apply it.
    """
    same_type = media_type(state.content_type) == media_type(command.content_type)
    same_ttl = (None if state.is_default_ttl else state.ttl_s) == (None if command.is_default_ttl else command.ttl_s)
    expire_ms = None if state.ttl_s is not None or key.expire_ms == NO_EXPIRY else key.expire_ms
    same_expiry = expire_ms == (command.expire_ms if command.ttl_s is None else None)
    return same_type and same_ttl and same_expiry and state.is_closed == command.closes


# --- POST -------------------------------------------------------------------------------------------------------------


def _judge(key: StreamKey, state: HttpState, channel: Channel, command: StreamWrite) -> _Judgement:
    """Checks an append in the protocol's order, and returns its verdict with the producer's numbers."""
    bodies, producer, numbers = command.bodies, command.producer, _NO_PRODUCER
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
        verdict, numbers = _judge_producer(key, producer)
        if verdict is not Verdict.DONE:
            return verdict, numbers
    if bodies and command.seq is not None and state.seq is not None and command.seq <= state.seq:
        return Verdict.STALE_SEQ, _NO_PRODUCER
    if bodies and channel.retained_bytes + sum(map(len, bodies)) > command.bytes_max > 0:
        return Verdict.TOO_LARGE, _NO_PRODUCER
    return Verdict.DONE, numbers


def _judge_producer(key: StreamKey, producer: StreamProducer) -> _Judgement:
    """Checks a producer's epoch and number against its last append (section 5.2.1).

    An unknown producer may have any epoch, and begins at 0.
    """
    id_, epoch, seq = producer
    last_epoch, last_seq = http_producers.last_write(key, id_) or (epoch, -1)
    if epoch < last_epoch:
        return Verdict.STALE_EPOCH, (last_epoch, last_seq)
    if epoch > last_epoch:
        return (Verdict.EPOCH_NOT_AT_ZERO, (last_epoch, last_seq)) if seq else (Verdict.DONE, (epoch, seq))
    if seq <= last_seq:
        return Verdict.DUPLICATE, (epoch, last_seq)
    return Verdict.DONE if seq == last_seq + 1 else Verdict.SEQUENCE_GAP, (epoch, last_seq + 1)


def _append(space: Keyspace, key: StreamKey, state: HttpState, command: StreamWrite) -> ErrorReply | None:
    """Appends the messages of a checked HTTP write, then closes the stream or records the sequence numbers.

    Returns the error if the append is refused.
    """
    seq, producer = command.seq, command.producer
    if producer is not None and not command.closes and not http_producers.has_memory_for(space, key, producer.id):
        return replies.OUT_OF_MEMORY
    if command.bodies and isinstance(first := append(space, command.key, XADD, command.bodies), ErrorReply):
        return first
    if command.closes:
        _close(space, key, state, producer)
    elif command.bodies and producer is not None:
        http_producers.remember(space, key, state if seq is None else replace(state, seq=seq), producer)
    elif command.bodies and seq is not None:
        space.set_http(key, replace(state, seq=seq))
    return None


def _close(space: Keyspace, key: StreamKey, state: HttpState, closer: StreamProducer | None) -> None:
    """Closes a stream, and forgets all its producers but the closer.

    It needs no room: the readers of a stream that a full shard has cut short must still learn of its end.
    """
    space.set_http(key, replace(state, is_closed=True, seq=None, producers=() if closer is None else (closer,)))
    http_producers.drop_table(space, key)
    space.event("t", "xclose", key.name)
