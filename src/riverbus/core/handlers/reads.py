"""How a command that reads is answered: behind a read barrier, from the local replica, when there is room for it.

A `produce` returns the reply. If that may be long (XRANGE, XPENDING, KEYS), it returns a task (core/steps.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from riverbus.commands import Command, Order
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.queries import KeyVersion
from riverbus.core.steps import NOTHING, Steps
from riverbus.messages import BusError, Reply, Status

if TYPE_CHECKING:
    from riverbus.core.ports import Done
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
