"""XREADGROUP. It is an operation of the log, because all nodes must know which consumer has which entry.

A read with BLOCK asks at once. If the answer is empty, it waits on this node (delivery/waiting.py) and asks again when
there may be something for it. If it gets nothing again, because a consumer on another node was faster, it keeps its old
place. It also asks again if the cluster had no leader meanwhile. If the key or the group is gone, the client gets that
error.

Keys of several shards need an operation each. This node first checks that every key has the group. Otherwise entries
could be handed out to a consumer that sees only the error of another key.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from riverbus.commands import Order, XInfoGroups, XReadGroup
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.handlers.bounded import bounded
from riverbus.core.handlers.keys import Gather, GatheredWrite, write_to
from riverbus.core.handlers.parts import by_shard, put_together
from riverbus.core.handlers.reads import query
from riverbus.core.steps import NOTHING
from riverbus.limits import READ_GROUP_NEW_MAX, STEPS_OF_PAGE
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, OutcomeUnknown, Reply

if TYPE_CHECKING:
    from riverbus.core.ports import Cancellable
    from riverbus.core.sessions.session import Session

_ASK_AGAIN_S = 0.1
_new = tuple.__new__  # makes a noun in half the time

Parts = list[tuple[int, XReadGroup]]


def xreadgroup(session: Session, command: XReadGroup) -> Reply:
    parts = _parts(session, command)
    if len(parts) == 1 and command.block_ms is None:
        return write_to(session, *parts[0])
    GroupRead(session, command, parts).begin()
    return NOTHING


def _parts(session: Session, command: XReadGroup) -> Parts:
    """One command a shard."""
    group, consumer, keys, after, limit, _, no_ack, claim_ms = command
    if after == (None,) and claim_ms is None:  # a consumer's usual read: the same as below, in fewer calls
        limit = min(limit or READ_GROUP_NEW_MAX, READ_GROUP_NEW_MAX)
        part = _new(XReadGroup, (group, consumer, keys, after, limit, None, no_ack, None))
        return [(session.backend.shard_of(keys[0]), part)]
    return list(by_shard(session, bounded(session, command)._replace(block_ms=None)).items())


class GroupRead:
    """An XREADGROUP that may wait, or that is of several shards, from its first question to its answer.

    It is a `BlockedRead`, a `Waiting` and a `Written`. Never within EXEC.
    """

    __slots__ = (
        "_command",
        "_ends_at",
        "_is_over",
        "_is_waiting",
        "_parts",
        "_pending",
        "_session",
        "_timer",
        "is_asking",
        "ordinal",
    )
    is_blocked = True

    def __init__(self, session: Session, command: XReadGroup, parts: Parts) -> None:
        self._session = session
        self._command = command
        self._parts = parts
        self._pending = PendingReply(session.pipeline, Order.WRITE)
        self._ends_at = session.backend.time() + command.block_ms / 1000 if command.block_ms else math.inf
        self._timer: Cancellable | None = None  # only from the first empty answer on: a busy consumer needs none
        self._is_waiting = False  # an empty answer came
        self._is_over: Reply | None = None  # replaces an empty answer, once the read is out of time or unblocked
        self.is_asking = False
        self.ordinal = 0

    @property
    def channels(self) -> tuple[bytes, ...]:
        return self._command.keys

    @property
    def group(self) -> bytes:
        return self._command.group

    def begin(self) -> None:
        self._session.pipeline.expect_alone(self._pending)
        self.retry()

    def retry(self) -> None:
        is_answered = self._pending.owner is None  # it was answered while it waited to ask again
        if self.is_asking or is_answered or self._session.is_closed:
            return
        self.is_asking = True
        if self._is_waiting and self._command.claim_ms is not None:
            self._session.registry.steps_left -= STEPS_OF_PAGE  # the entries that it may claim are looked up
        if len(self._parts) == 1:
            self._session.backend.write_shard(*self._parts[0], self)
        else:
            self._session.backend.fresh(self.channels, self._on_fresh)

    def _on_fresh(self, error: BusError | None) -> None:
        if error is not None:
            self.failed(error)
        elif (wrong := self._without_group()) is not None:
            self._session.backend.write(wrong.keys[0], wrong, self)  # the answer to this says what is wrong
        else:
            self._ask_all()

    def _without_group(self) -> XReadGroup | None:
        """The command, reduced to the first key that has no such group."""
        for key, after in zip(self._command.keys, self._command.after, strict=True):
            groups = query(self._session, key, XInfoGroups(key))
            if not isinstance(groups, list) or all(group[b"name"] != self.group for group in groups):
                return self._command._replace(keys=(key,), after=(after,), block_ms=None)
        return None

    def _ask_all(self) -> None:
        gather = Gather(self, len(self._parts), lambda replies: put_together(self._command, replies))
        for at, part in enumerate(self._parts):
            self._session.backend.write_shard(*part, GatheredWrite(gather, at))

    # --- what the shard said (Written) --------------------------------------------------------------------------------

    def written(self, reply: Reply) -> None:
        self.is_asking = False
        session = self._session
        if session.is_closed:
            return
        if reply is not NULL_ARRAY:
            self._end(reply)
        elif self._is_over is not None or self._command.block_ms is None:
            self._end(self._is_over or reply)
        elif not self._is_waiting:
            self._is_waiting = True
            session.registry.blocked.add(self)
            session.blocked_read = self
            if self._command.block_ms:
                self._timer = session.backend.schedule(self._ends_at, lambda: self.unblock(NULL_ARRAY))

    def failed(self, error: BusError) -> None:
        self.is_asking = False
        session = self._session
        if session.is_closed:
            self._pass_on()
        elif self._is_over is not None and self._is_waiting and not isinstance(error, OutcomeUnknown):
            self._end(self._is_over)
        elif self._is_waiting and not isinstance(error, OutcomeUnknown):
            session.backend.schedule(session.backend.time() + _ASK_AGAIN_S, self.retry)
        else:
            self._end(error_reply(error))

    def is_abandoned(self) -> bool:
        return self._session.is_closed

    # --- the end ------------------------------------------------------------------------------------------------------

    def unblock(self, reply: Reply) -> None:
        if self._session.is_closed:
            return
        self._is_over = reply
        if not self.is_asking:
            self._end(reply)

    def give_up(self) -> None:
        self._forget()
        if self.is_asking:
            self._pass_on()

    def _end(self, reply: Reply) -> None:
        self._forget()
        if type(reply) is ErrorReply or self._is_over is reply:
            self._pass_on()
        self._pending.resolve(reply)

    def _forget(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._is_waiting:
            self._is_waiting = False
            self._session.blocked_read = None
            self._session.registry.blocked.remove(self)

    def _pass_on(self) -> None:
        """The read may have been woken for a message that it will not take. The next read in line is woken."""
        blocked = self._session.registry.blocked
        for key in self.channels:
            blocked.on_run(key)
        if blocked.woken or blocked.late:
            self._session.registry.ask_for_turn()
