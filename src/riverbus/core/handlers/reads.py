"""How a command that reads is answered: behind a read barrier, from the local replica, when there is room for it.

A `produce` returns the reply. If that may be long (XRANGE, XPENDING, KEYS), it returns a task (core/loop/steps.py).
It must be safe to repeat, because it begins again when it has missed the cache (core/loop/cold_reads.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from riverbus._native import NotYet
from riverbus.commands import Command, Order
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.loop.cold_reads import fetching, without_blocking
from riverbus.core.loop.steps import NOTHING, Made, Steps, Task
from riverbus.core.ports.queries import KeyVersion
from riverbus.core.sessions.long_replies import lookups
from riverbus.messages import BusError, Reply, Several, Status

if TYPE_CHECKING:
    from riverbus.core.ports.interfaces import Done
    from riverbus.core.sessions.session import Session


NO_KEY = Status("none")


def answer_by_task(session: Session, make: Callable[[], Steps], *, is_alone: bool = False) -> Reply:
    """Answers the present command with work that takes several turns. With `is_alone`, later commands wait."""
    pending = PendingReply(session.pipeline.owner, Order.FREE)
    if is_alone:
        session.pipeline.expect_alone(pending)
    else:
        session.pipeline.expect(pending)
    session.pipeline.answer_with(pending, make)
    return NOTHING


def answer_after(session: Session, command: Command, read: Callable[[], Made], act: Callable[[Made], Reply]) -> Reply:
    """Answers with `act(read())`, for a command that changes its session. Later commands wait for the disk with it."""
    reads = session.registry.reads
    try:
        made = without_blocking(reads.volume, read)
    except NotYet:
        pending = PendingReply(session.pipeline.owner, Order.FREE)
    else:
        return act(made)

    def task() -> Task[None]:
        try:
            made = yield from fetching(reads.volume, read, lookups(session.backend, command))
            reply = None if session.is_closed else act(made)
        except OSError as error:
            reply = reads.report(error)
        if not session.is_closed:
            pending.is_muted &= type(reply) is not Several  # CLIENT REPLY OFF does not hold pushes back
            pending.resolve(reply)

    session.pipeline.expect_alone(pending)
    session.registry.spawn(task())
    return NOTHING


def read_keys(session: Session, keys: Sequence[bytes], produce: Callable[[], Reply]) -> Reply:
    """Answer with `produce()` once the local replicas of these keys' shards are fresh."""
    done = _expect(session, produce)
    session.backend.await_read_index(map(session.backend.shard_of, keys), done)
    return NOTHING


def read_shards(session: Session, shards: Sequence[int], produce: Callable[[], Reply]) -> Reply:
    """Like `read_keys`, for whole shards."""
    done = _expect(session, produce)
    session.backend.await_read_index(shards, done)
    return NOTHING


def _expect(session: Session, produce: Callable[[], Reply]) -> Done:
    pending = PendingReply(session.pipeline.owner, Order.READ)
    session.pipeline.expect(pending)

    def done(error: BusError | None) -> None:
        if session.is_closed:
            return
        if error is not None:
            pending.resolve(error_reply(error))
        else:
            session.pipeline.answer_with(pending, produce)

    return done


def query(session: Session, key: bytes, command: Command) -> Reply:
    """Asks the local replica of the key's shard."""
    return session.backend.query(session.backend.shard_of(key), command)


def version_of(session: Session, key: bytes) -> int:
    """For WATCH: a number that changes with the key."""
    return session.backend.query(session.backend.shard_of(key), KeyVersion(key))
