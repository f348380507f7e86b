"""Starts `BUS.SUBSCRIBE ... SINCE`, with a gap if the client's ID was lost in a rollback (delivery/positions.py).

The confirmation waits for the check, so that the gap follows it directly.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from riverbus._native import NotYet
from riverbus.core.delivery.positions import is_missing, may_be_lost
from riverbus.core.handlers.reads import answer_by_task
from riverbus.core.loop.cold_reads import Gate, fetching, waiting_for, without_blocking
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import RESTORE_GAP
from riverbus.core.sessions.session import Session
from riverbus.messages import BusError, ErrorReply, MessageId, Push, Reply, Several

Begin = Callable[[MessageId], Reply]  # subscribes after an ID, and returns the confirmation


def resume(session: Session, channel: bytes, since: MessageId, begin: Begin) -> Reply:
    reads = session.registry.reads
    try:
        if not without_blocking(reads.volume, partial(is_missing, session.backend.history, channel, since)):
            return begin(since)
    except NotYet:
        pass
    return answer_by_task(session, _checked(session, channel, since, begin))


def _checked(session: Session, channel: bytes, since: MessageId, begin: Begin) -> Task[Reply]:
    """Checks the ID, again after a read index if this node lacks it, and then subscribes."""
    start = None
    if (yield from may_be_lost(session, channel, since)):
        if (error := (yield from _read_index(session, channel))) is not None:
            return ErrorReply(str(error))
        if (yield from may_be_lost(session, channel, since)):
            read_end = partial(session.backend.history.end, channel)
            start = min(since, (yield from fetching(session.registry.reads.volume, read_end, is_patient=True)))
    if session.is_closed:
        return None
    reply = begin(start or since)
    if start is None or type(reply) is not Several:
        return reply
    session.counters.drop(RESTORE_GAP, session.label)
    return Several((*reply.replies, Push((b"bus.gap", channel, since, start))))


def _read_index(session: Session, channel: bytes) -> Task[BusError | None]:
    gate = Gate(is_closed=True)
    errors: list[BusError | None] = []

    def on_read_index(error: BusError | None) -> None:
        errors.append(error)
        gate.open()

    session.backend.await_read_index([session.backend.shard_of(channel)], on_read_index)
    yield from waiting_for(gate, is_patient=True)
    return errors[0]
