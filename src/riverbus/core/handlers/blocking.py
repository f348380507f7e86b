"""What all commands share that block until a key has data: the reply's slot, the wait queue and the timeout."""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.commands import Order
from riverbus.core.delivery.outbox import PendingReply
from riverbus.core.delivery.waiting import BlockedRead
from riverbus.messages import NULL_ARRAY, Reply

if TYPE_CHECKING:
    from riverbus.core.ports import Cancellable
    from riverbus.core.sessions.session import Session


class BlockingCommand(BlockedRead):
    """A `Waiting`. A subclass calls `block` when it finds nothing, and implements `wake`.

    Later commands of the connection wait for its reply. It is never part of a transaction.
    """

    __slots__ = ("_deadline", "_pending", "_session", "_timer")

    def __init__(self, session: Session, keys: tuple[bytes, ...], order: Order, timeout_ms: int | None) -> None:
        self.channels = keys
        self._session = session
        self._deadline = session.backend.time() + timeout_ms / 1000 if timeout_ms else None
        self._timer: Cancellable | None = None
        self._pending = PendingReply(session.pipeline, order)
        session.pipeline.expect_alone(self._pending)

    def block(self) -> None:
        session = self._session
        session.blocked_read = self
        session.registry.blocked.add(self)
        if self._deadline is not None:
            self._timer = session.backend.schedule(self._deadline, self.unblock)

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        self.give_up()
        self._pending.resolve(reply)

    def give_up(self) -> None:
        session = self._session
        if session.blocked_read is self:
            session.blocked_read = None
            session.registry.blocked.remove(self)
            if self._timer is not None:
                self._timer.cancel()
