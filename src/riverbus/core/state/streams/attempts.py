"""Assigns a stream to a writer, either for a first attempt or for a job that is being retried.

A *writer* is a producer that holds a stream exclusively, under a lease. The result of `StreamTake` depends on the state
of the stream and on the command's `again` option:

    state of the stream             default           "restart"         "continue"
    missing, or has had no writer   writes            replaces it       appends
    open, held by another attempt   TAKEN             replaces it       fences the other attempt, then appends
    ended with a failure            reports the end   replaces it       reopens it, removes the error, then appends
    complete or stopped             reports the end   reports the end   reports the end

The Durable Streams protocol does not allow a closed stream to open again. A reopened stream therefore becomes a new
incarnation, as a replaced stream does, and rejects all offsets that it issued earlier. This prevents a reader from
unknowingly combining the output of two attempts.

The stream also becomes a new incarnation if "continue" names a step, which removes the messages from that step onward
(steps.py).

A writer sets the expiry if it creates the stream, or names a TTL without KEEPTTL. Otherwise the stream keeps its
expiry, even if it is replaced, and the writer continues to renew the TTL of the previous attempt.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import Expire, StreamProducer, StreamTake, StreamWrite
from riverbus.commands import StreamVerdict as Verdict
from riverbus.core.model.levels import EARLY_STOPS
from riverbus.core.state.channels.history import Id
from riverbus.core.state.keys import stream_generations
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.commands import expire
from riverbus.core.state.keys.key import NO_EXPIRY, OF_XADD, StreamKey, WriterState
from riverbus.core.state.streams import steps
from riverbus.core.state.streams.ends import reported_failure
from riverbus.core.state.streams.http_writes import create_admitted
from riverbus.core.state.streams.stream import COST_MAX, Found, find, lack_of_room
from riverbus.core.state.streams.trimming import delete
from riverbus.core.state.streams.writers import keep_stream, verdict_of
from riverbus.core.state.streams.written import verdict_alone, without_stream, written
from riverbus.messages import ID_MAX, ErrorReply, Reply
from riverbus.messages.http_streams import FAILURES, End


def stream_take(space: BaseKeyspace, command: StreamTake) -> Reply:
    found = find(space, command.key)
    if isinstance(found, ErrorReply) or (found is None and command.must_exist):
        return without_stream(found)
    if found is not None and (verdict := _judge(found, command, space.level)) is not Verdict.DONE:
        return _reply(found, verdict, command)
    if space.leases.count(command.terms.lease) >= limits.LEASE_STREAMS_MAX:
        return verdict_alone(Verdict.LEASE_FULL)
    writer = _next_writer(None if found is None else found.key.writer, command)
    keeps_expiry = found is not None and command.is_default_ttl
    if found is not None and keeps_expiry:
        writer = replace(writer, terms=writer.terms._replace(ttl_ms=_ttl_of_writer(found.key)))
    if found is not None and command.from_step:
        verdict = steps.judge_repeat(writer, command.from_step, found.channel)
        if verdict is not Verdict.DONE:
            return _reply(found, verdict, command)
    if (refusal := _lack_of_room(space, command.key, writer)) is not None:
        return refusal
    with space.entry.admitted():
        key, channel = found = _open(space, found, command)
    if command.from_step:
        writer = _repeat_step(space, found, writer, command.from_step)
    space.set_writer(key, replace(writer, messages=channel.length, last_id=channel.last_id))
    if keeps_expiry:
        keep_stream(space, key, writer)
    else:
        expire(space, Expire(key.name, command.terms.ttl_ms, is_absolute=False))
    space.event("t", "xtake", key.name)
    return _reply(found, Verdict.DONE, command)


def _judge(found: Found, command: StreamTake, level: int) -> Verdict:
    """Decides whether a new attempt begins on a stream that exists."""
    writer = found.key.writer
    end = _end_of(found, level)
    if writer is not None and command.writer == writer.producer.id:
        return verdict_of(end) if end else Verdict.DUPLICATE
    if writer is not None and command.writer in writer.predecessors:
        return Verdict.STALE_EPOCH
    if end:
        may_retry = end in FAILURES and command.again
        return Verdict.DONE if may_retry else verdict_of(end)
    return Verdict.DONE if writer is None or command.again else Verdict.TAKEN


def _end_of(found: Found, level: int) -> End:
    """Returns how the last attempt has ended. A stream without one is complete once it is closed, as for readers."""
    key, channel = found
    if key.writer is not None:
        return key.writer.end
    if (key.http or OF_XADD).is_closed:
        return reported_failure(channel) or ("complete" if level >= EARLY_STOPS else "stopped")
    return ""


def _next_writer(before: WriterState | None, command: StreamTake) -> WriterState:
    attempt = 1 if before is None else before.attempt + 1
    predecessors = () if before is None else (*before.predecessors, before.producer.id)
    producer = StreamProducer(command.writer, attempt, 0)
    predecessors = predecessors[-limits.WRITER_PREDECESSORS_MAX :]
    writer = WriterState(producer, command.terms, command.hook_channel, predecessors, hooked_ends=command.hooked_ends)
    if before is None or command.again != "continue":
        return writer
    return replace(writer, steps=before.steps, replaced_below=before.replaced_below)


def _ttl_of_writer(key: StreamKey) -> int:
    """Returns the TTL that the stream's last attempt has renewed, or 0."""
    return key.writer.terms.ttl_ms if key.writer is not None and key.writer.attempt else 0


def _lack_of_room(space: BaseKeyspace, name: bytes, writer: WriterState) -> ErrorReply | None:
    """Returns the error if the key does not fit. With a lease it is in memory, even if its stream is on disk."""
    log = space.store.log_of(name)
    converted = 0 if log is None or log.is_explicit else log.memory()
    memory = COST_MAX + 2 * len(name) + OF_XADD.memory + writer.memory + writer.lease_memory
    if not space.admits_stream(name, memory):
        return space.store.refusal
    return lack_of_room(space, name, log, memory + converted)


def _open(space: BaseKeyspace, found: Found | None, command: StreamTake) -> Found:
    """Returns the open stream that the new attempt writes to."""
    if found is not None:
        key, channel = found
        is_closed = (key.http or OF_XADD).is_closed
        has_shown_something = is_closed or channel.added > 0
        if command.again != "restart" or not has_shown_something:
            space.notify_writer(key)
            if is_closed:
                _reopen(space, found)
            return found
        if command.is_default_ttl:
            return _replace_keeping_expiry(space, key)
        space.remove(key)
    return create_admitted(space, OF_XADD, StreamWrite(command.key, "create"))


def _replace_keeping_expiry(space: BaseKeyspace, key: StreamKey) -> Found:
    state, expire_ms, is_dated = key.http or OF_XADD, key.expire_ms, key.is_dated
    space.remove(key)
    sliding = replace(OF_XADD, ttl_s=state.ttl_s, is_default_ttl=state.is_default_ttl)
    found = create_admitted(space, sliding, StreamWrite(key.name, "create"))
    if expire_ms != NO_EXPIRY:
        space.set_deadline(found.key, expire_ms, is_dated)
    return found


def _reopen(space: BaseKeyspace, found: Found) -> None:
    """Turns a failed stream into an open one with the same messages. That copies nothing, however long it is."""
    key, channel = found
    if reported_failure(channel):
        _take_back(space, found, [channel.last_id])
    space.set_http(key, replace(key.http or OF_XADD, is_closed=False, producers=()))
    stream_generations.on_reopened(space, key, channel)


def _repeat_step(space: BaseKeyspace, found: Found, writer: WriterState, name: bytes) -> WriterState:
    """Takes back the messages from a step on, and returns the state of the writer that begins there."""
    key, channel = found
    if ids := steps.ids_from(writer, name, channel):
        space.work += len(ids)
        _take_back(space, found, ids)
        if channel.last_id < ID_MAX:  # a reader at the new tail must differ from one that has the old last message
            channel.last_ms, channel.last_seq = channel.last_id.next()
        stream_generations.on_reopened(space, key, channel)
        writer = replace(writer, replaced_below=channel.last_id)
    return steps.with_mark(writer, name, channel.last_id)


def _take_back(space: BaseKeyspace, found: Found, ids: list[Id]) -> None:
    """Deletes a stream's last entries as if they had never been added."""
    key, channel = found
    delete(space, found, ids)
    channel.added -= len(ids)  # or a read from 0-0 would take the stream for trimmed
    for group in key.groups.values():
        group.entries_read = min(group.entries_read, channel.added)


def _reply(found: Found, verdict: Verdict, command: StreamTake) -> bytes:
    key, channel = found
    attempt = 0 if key.writer is None else key.writer.attempt
    ttl_ms = (_ttl_of_writer(key) or 1000 * ((key.http or OF_XADD).ttl_s or 0)) if command.is_default_ttl else 0
    return written(key, channel.last_id, verdict, (attempt, channel.length), ttl_ms)
