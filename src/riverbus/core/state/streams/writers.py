"""Applies the requests of the writer that currently holds a stream (attempts.py).

A writer has at most one request in flight, so a gap in its sequence numbers cannot be caused by reordering. A gap means
that Riverbus has lost writes, for example because a backup was restored, and the attempt therefore fails.

A request that neither appends messages nor ends the attempt is only a status check, and returns the writer's `Verdict`.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus.commands import Expire, LeaseRenew, StreamProducer, StreamWrite
from riverbus.commands import StreamVerdict as Verdict
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.commands import expire
from riverbus.core.state.keys.key import StreamKey, WriterState
from riverbus.core.state.streams import ends, http_producers, steps
from riverbus.core.state.streams.append import append
from riverbus.core.state.streams.stream import Found, renew
from riverbus.core.state.streams.written import verdict_alone, written
from riverbus.messages import XADD, ErrorReply, Reply
from riverbus.messages.http_streams import End

_RENEWALS_PER_TTL = 8


def lease_renew(space: BaseKeyspace, command: LeaseRenew) -> Reply:
    space.leases.renew(command.lease)
    return space.leases.count(command.lease)


def write(space: BaseKeyspace, found: Found, command: StreamWrite) -> Reply:
    """Appends a writer's messages or ends its attempt. The reply has the id of its last message."""
    key = found.key
    writer, producer = key.writer, command.producer
    if writer is None or producer is None or not writer.is_attempt_of(producer):
        return verdict_alone(Verdict.STALE_EPOCH)
    if not writer.end:
        space.leases.renew(writer.terms.lease)
    if command.verb == "failed" or command.verb == "cancelled":
        verdict: Verdict | ErrorReply = _give_up(space, key, writer, command.verb)
    else:
        verdict = _append(space, found, writer, producer, command)
    if isinstance(verdict, ErrorReply):
        return verdict
    assert key.writer is not None
    return written(key, key.writer.last_id, verdict, key.writer.producer[1:])


def verdict_of(end: End) -> Verdict:
    return Verdict[end.upper()]


def _give_up(space: BaseKeyspace, key: StreamKey, writer: WriterState, failure: End) -> Verdict:
    """Ends the attempt whatever the request's number is: the writer may not know what became of its last append."""
    if writer.end:
        return Verdict.DUPLICATE if writer.end == failure else verdict_of(writer.end)
    keep_stream(space, key, writer)
    ends.fail_attempt(space, key, writer, failure)
    return Verdict.DONE


def _append(
    space: BaseKeyspace, found: Found, writer: WriterState, producer: StreamProducer, command: StreamWrite
) -> Verdict | ErrorReply:
    key, channel = found
    verdict, _ = http_producers.judge(writer.producer[1:], producer)
    if verdict is Verdict.DUPLICATE:
        return verdict
    if writer.end:
        return verdict_of(writer.end)
    if verdict is Verdict.SEQUENCE_GAP:
        ends.fail_attempt(space, key, writer, "failed")
        return verdict
    if command.verb == "step":
        return _mark_step(space, found, replace(writer, producer=producer), command.seq or b"")
    if bodies := command.bodies:
        if channel.retained_bytes + sum(map(len, bodies)) > command.bytes_max > 0:
            return Verdict.TOO_LARGE
        if isinstance(refusal := append(space, key.name, XADD, bodies), ErrorReply):
            return refusal
        writer = replace(writer, producer=producer, messages=writer.messages + len(bodies), last_id=channel.last_id)
        space.set_writer(key, writer)
    keep_stream(space, key, writer)
    if command.closes:
        ends.end_stream(space, key, replace(writer, producer=producer), "complete")
    return Verdict.DONE


def _mark_step(space: BaseKeyspace, found: Found, writer: WriterState, name: bytes) -> Verdict | ErrorReply:
    if (verdict := steps.judge_mark(writer, name)) is not Verdict.DONE:
        return verdict
    if not space.admits_stream(found.key.name, steps.MARK_BYTES):
        return space.store.refusal
    space.set_writer(found.key, steps.with_mark(writer, name, found.channel.last_id))
    keep_stream(space, found.key, writer)
    return Verdict.DONE


def keep_stream(space: BaseKeyspace, key: StreamKey, writer: WriterState) -> None:
    """Postpones the stream's expiry, once a part of its TTL has passed. A later one that somebody gave it stays.

    A writer whose TTL is 0 has kept the stream's own expiry, and only renews a sliding TTL.
    """
    ttl_ms = writer.terms.ttl_ms
    if not ttl_ms and key.http is not None and key.http.ttl_s is not None:
        renew(space, key, key.http.ttl_s)
    left_ms = key.expire_ms - space.entry.time_ms
    if 0 < left_ms < ttl_ms - ttl_ms // _RENEWALS_PER_TTL:
        expire(space, Expire(key.name, ttl_ms, is_absolute=False))
