"""Handles RESTORE. The client's node unpacks the payload before anything is written to the Raft log.

A short value is unpacked immediately, so that pipelined RESTORE commands can share a commit. A large value is unpacked
in steps. core/state/dumps/unpacking.py does the decoding in both cases.

A small payload can expand into a very large value, and many clients could send such payloads at once. To bound memory,
unpacking a large value requires the same permit as running a large script. A node has only one permit, so it unpacks
one large value at a time.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from riverbus import limits
from riverbus.commands import Answered, Command, Order, RestoreKey
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.steps import NOTHING, Steps, Task
from riverbus.core.model.refusals import TRANSACTION_TOO_LARGE
from riverbus.core.ports.writes import submit_one
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_to
from riverbus.core.state.dumps.unpacking import Unpacked, unpack
from riverbus.messages import BusError, ErrorReply, Reply


def restore(session: Session, command: RestoreKey) -> Reply:
    registry = session.registry
    if (short := unpack_now(registry, command)) is not None:
        return short.result if isinstance(short.result, ErrorReply) else write_to(session, None, short.result)
    pending = PendingReply(session.pipeline.owner, Order.WRITE, 1, len(command.payload))
    session.pipeline.expect(pending, is_alone=True)

    def task() -> Task[None]:
        permit = Permit(registry.scripting.large)
        try:
            yield from permit.acquire()
            reply = None if session.is_closed else (yield from _restore_large(session, command))
        finally:
            permit.release()
        if not session.is_closed:
            pending.resolve(reply)

    registry.spawn(task())
    return NOTHING


def unpack_now(registry: Registry, command: RestoreKey) -> Unpacked | None:
    """Unpacks a short value at the cost of this turn. None if it is large."""
    steps = unpack(command, limits.RESTORE_SHORT_BYTES)
    try:
        while True:
            registry.queue.spend(next(steps))
    except StopIteration as end:
        unpacked: Unpacked | None = end.value
        return unpacked


def _restore_large(session: Session, command: RestoreKey) -> Steps:
    """Unpacks and logs a large value, and returns the reply."""
    registry = session.registry
    unpacked = yield from unpack(command, registry.request_budget.size)
    if unpacked is None:
        return registry.request_budget.value_too_large()
    if isinstance(unpacked.result, ErrorReply):
        return unpacked.result
    if session.is_closed:
        return None
    if (denial := session.refusal_of(command)) is not None:  # rights may have changed meanwhile
        return denial
    result = yield from awaiting(registry, partial(submit_one, session.backend, None, unpacked.result, client=session))
    return error_reply(result) if isinstance(result, BusError) else result


def with_values_unpacked(
    registry: Registry, queued: Sequence[Command], size: int, permit: Permit
) -> Task[list[Command] | ErrorReply]:
    """Returns the commands of a transaction of `size` bytes, with each RESTORE as the log takes it, or as its error.

    Values count for that size in place of their payloads. Unless they are short together, it acquires the permit.
    """
    found = list(queued)
    room = registry.request_budget.size - size
    short_room = limits.RESTORE_SHORT_BYTES
    for at, command in enumerate(queued):
        if type(command) is not RestoreKey:
            continue
        room += len(command.payload)
        unpacked = yield from unpack(command, min(room, short_room))
        if unpacked is None:
            yield from permit.acquire()
            unpacked = yield from unpack(command, room)
        if unpacked is None:
            return TRANSACTION_TOO_LARGE
        room -= unpacked.size
        short_room -= unpacked.size
        found[at] = Answered(unpacked.result, "restore") if isinstance(unpacked.result, ErrorReply) else unpacked.result
        yield limits.SCRIPT_CALL_US
    return found
