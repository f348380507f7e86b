"""Helpers that answer a read command from the local replica.

A read first waits for a read index, which makes the result linearizable, and for the connection to have space for the
reply. The handler's `produce` function then computes the reply. If the reply may be long, as with XRANGE, XPENDING and
KEYS, `produce` returns a task that computes it in steps (core/loop/steps.py).

`produce` must be safe to call repeatedly. If it needs data that is not in the cache, it is abandoned and starts over
after the data has been read from disk (core/loop/cold_reads.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import partial
from types import GeneratorType
from typing import cast

from riverbus._native import NotYet
from riverbus.commands import Command, Order
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.local.state import keyspace_of
from riverbus.core.loop.cold_reads import Gate, fetching, waiting_for, without_blocking
from riverbus.core.loop.steps import NOTHING, Made, Steps, Task
from riverbus.core.model.eviction import NO_TOUCH
from riverbus.core.ports.queries import KeyHasChanged, KeyVersion
from riverbus.core.sessions.long_replies import lookups
from riverbus.core.sessions.session import Session
from riverbus.core.state.keys.uses import KeyUses
from riverbus.messages import Reply, Several, Status

Produce = Callable[[], Reply]
NO_KEY = Status("none")
_READ = Order.READ  # an enum lookup takes as long as a call


def expect(session: Session, order: Order = Order.FREE, *, is_alone: bool = False) -> PendingReply:
    """Reserves the slot of the present command's reply. With `is_alone`, later commands wait until it is resolved."""
    pending = PendingReply(session.pipeline.owner, order)
    session.pipeline.expect(pending, is_alone)
    return pending


def answer_later(session: Session, order: Order = Order.FREE, *, is_alone: bool = False) -> Callable[[Produce], None]:
    """Reserves the slot of the present command's reply, and returns the function that fills it from a `produce`.

    That does nothing if the client has left by then.
    """
    pending = expect(session, order, is_alone=is_alone)
    return partial(session.pipeline.answer_with, pending)


def answer_after(
    session: Session, command: Command, read: Callable[[], Made], act: Callable[[Made], Reply], gate: Gate | None = None
) -> Reply:
    """Answers a command that changes its session with `act(read())`, where `read` may have to wait for the disk.

    The connection's later commands wait meanwhile. With a `gate`, it reads once that is open.
    """
    reads = session.registry.reads
    if gate is None:
        try:
            made = without_blocking(reads.volume, read)
        except NotYet:
            pass
        else:
            return act(made)

    def read_and_act() -> Task[Reply]:
        if gate is not None:
            yield from waiting_for(gate)
        made = yield from fetching(reads.volume, read, lookups(session.backend, command))
        return None if session.is_closed else act(made)

    return answer_by_task(session, read_and_act())


def answer_by_task(session: Session, steps: Task[Reply]) -> Reply:
    """Answers the present command with the result of a task that may read the disk. Later commands wait meanwhile."""
    pending = expect(session, is_alone=True)

    def task() -> Task[None]:
        try:
            reply = yield from steps
        except OSError as error:
            reply = session.registry.reads.report(error)
        if not session.is_closed:
            pending.is_muted &= type(reply) is not Several  # CLIENT REPLY OFF does not hold pushes back
            pending.resolve(reply)

    session.registry.spawn(task())
    return NOTHING


def read_keys(session: Session, keys: Sequence[bytes], produce: Produce) -> Reply:
    """Answers with `produce()` once the local replicas of these keys' shards are fresh."""
    return read_shards(session, map(session.backend.shard_of, keys), produce)


def read_shards(
    session: Session,
    shards: Iterable[int],
    produce: Produce,
    reserved: PendingReply | None = None,
    *,
    touches: bool = False,
) -> Reply:
    """Answers with `produce()` once the local replicas of these shards are fresh. `reserved` is from `expect`.

    With `touches`, the keys count as used in spite of CLIENT NO-TOUCH.
    """
    pipeline, pending = session.pipeline, reserved
    if pending is None:
        pipeline.expect(pending := PendingReply(pipeline.owner, _READ))
    if NO_TOUCH in session.flags and not touches and session.registry.replicas is not None:
        produce = partial(_without_touching, keyspace_of(session.registry, 0).uses, produce)
    await_read_index = pipeline.await_read_index or session.backend.await_read_index
    await_read_index(shards, partial(pipeline.answer_with, pending, produce))
    return NOTHING


def _without_touching(uses: KeyUses, produce: Produce) -> Reply:
    """Returns `produce()`, whose reads don't count as uses of their keys."""
    uses.is_touching = False
    try:
        reply = produce()
    finally:
        uses.is_touching = True
    return _steps_without_touching(uses, reply) if type(reply) is GeneratorType else reply


def _steps_without_touching(uses: KeyUses, steps: Steps) -> Steps:
    with closing(steps):
        try:
            while True:
                yield cast("int", _without_touching(uses, steps.__next__))
        except StopIteration as end:
            return end.value


def query(session: Session, key: bytes, command: Command) -> Reply:
    """Runs a read on the local replica of the key's shard, and returns its reply."""
    return session.backend.query(session.backend.shard_of(key), command)


def version_of(session: Session, key: bytes) -> int:
    """Returns the key's version in the local replica, which is what WATCH notes."""
    return session.backend.query(session.backend.shard_of(key), KeyVersion(key))


def has_changed(session: Session, key: bytes, version: int) -> bool:
    return session.backend.query(session.backend.shard_of(key), KeyHasChanged(key, version))


# --- about the whole server. If the node has workers or edges, later commands wait ------------------------------------


def after_reports(session: Session, produce: Produce) -> Reply:
    """Answers with `produce()`, once the node has all that its workers and this client's edge have counted."""
    gateways = session.registry.gateways
    if not gateways.linked:
        return produce()
    answer = answer_later(session, is_alone=True)
    gateways.refresh(lambda: answer(produce), session.id)
    return NOTHING


def by_inquiring(session: Session, steps: Steps, *, is_alone: bool = False) -> Reply:
    """Answers the present command with the result of the task `steps`, which may ask gateways and other nodes."""
    registry = session.registry
    if not registry.gateways.linked and not registry.cluster_broadcast.peer_nodes():
        session.pipeline.answer_with(expect(session, is_alone=is_alone), lambda: steps)
        return NOTHING
    answer = answer_later(session, is_alone=True)

    def task() -> Task[None]:
        reply = yield from steps
        answer(lambda: reply)

    registry.spawn(registry.gateways.run(task()))
    return NOTHING
