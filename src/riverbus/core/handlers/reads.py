"""How a command that reads is answered: behind a read barrier, from the local replica, when there is room for it.

What may be long (XRANGE, XREAD, XPENDING, XINFO, KEYS) is read in steps, one a turn, so that it does not hold up the
node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from riverbus.commands import Command, Order
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.steps import NOTHING, Steps, in_steps
from riverbus.limits import OUTBOX_REPLIES_BYTES_MAX
from riverbus.messages import BusError, EncodedArray, Reply, Several, Status

if TYPE_CHECKING:
    from riverbus.core.ports import Done
    from riverbus.core.sessions.session import Session


_PAGE_ITEMS = 4096  # so many items of a long reply are encoded in a step: 2 ms

NO_KEY = Status("none")
STREAM = Status("stream")
STRING = Status("string")


def make_in_steps(session: Session, make: Callable[[], Steps], *, is_alone: bool = False) -> Reply:
    """Answers the present command with work that takes several turns. With `is_alone`, later commands wait."""
    pending = PendingReply(session.pipeline.owner, Order.FREE)
    if is_alone:
        session.pipeline.expect_alone(pending)
    else:
        session.pipeline.expect(pending)
    session.pipeline.answer_in_steps(pending, in_steps(make))
    return NOTHING


def read_fresh(session: Session, keys: Sequence[bytes], produce: Callable[[], Reply]) -> Reply:
    """Answer with `produce()` once the local replicas of these keys' shards are fresh."""
    done = _expect(session, produce)
    session.backend.fresh(keys, done)
    return NOTHING


def read_shards(session: Session, shards: Sequence[int], produce: Callable[[], Reply]) -> Reply:
    """Like `read_fresh`, for whole shards."""
    done = _expect(session, produce)
    session.backend.fresh_shards(shards, done)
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
            session.pipeline.answer_in_steps(pending, produce)

    return done


def query(session: Session, key: bytes, noun: Command) -> Reply:
    """Asks the local replica of the key's shard."""
    backend = session.backend
    return backend.machine(key).query(noun, backend.time_ms(backend.shard_of(key)))


def version_of(session: Session, key: bytes) -> int:
    """For WATCH: a number that changes with the key."""
    backend = session.backend
    return backend.machine(key).version(key, backend.time_ms(backend.shard_of(key)))


def read_in_steps(session: Session, key: bytes, noun: Command) -> Reply:
    """Like `query`, but behind a barrier, and a part at a time."""
    backend, shard = session.backend, session.backend.shard_of(key)

    def steps() -> Steps:
        reply = yield from backend.machines[shard].query_in_steps(noun, backend.time_ms(shard))
        return (yield from _encoded(session, reply))

    return read_fresh(session, (key,), in_steps(steps))


def _encoded(session: Session, reply: Reply) -> Steps:
    """The reply, with its long arrays as bytes, which are made a part at a time. It takes the arrays apart."""
    if isinstance(reply, dict):
        encoded: dict[Reply, Reply] = {}
        for name, value in reply.items():
            encoded[name] = yield from _encoded(session, value)
        return encoded
    if not isinstance(reply, list):
        return reply
    length, size = len(reply), 0
    parts: list[bytes] = []
    page: list[Reply] = []
    reply.reverse()
    while reply:
        item = reply.pop()
        if isinstance(item, dict):
            size += len(item)
            item = yield from _encoded(session, item)
        page.append(item)
        if not isinstance(item, list):
            size += 1
        elif len(item) > _PAGE_ITEMS:  # the fields of one entry
            size += len(item)
        else:
            size += sum([len(each) for each in item if isinstance(each, list)], 1)
        if size >= _PAGE_ITEMS:
            parts.append(session.outbox.encoder.encode(Several(tuple(page))))
            session.pipeline.on_page(len(parts[-1]))
            size = 0
            page.clear()
            yield
    if not parts:
        return page
    parts.append(session.outbox.encoder.encode(Several(tuple(page))))
    return EncodedArray(length, parts)


def room_bytes(session: Session) -> int:
    """The bytes that a reply may take."""
    return OUTBOX_REPLIES_BYTES_MAX if session.pipeline.execution is None else session.pipeline.execution.room_bytes
