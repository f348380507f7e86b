"""What all commands share that block until a key has data: the reply's slot, the wait queue and the timeout.

An edge may have closed a waiting client without its home's knowledge. So the home probes the edge before it takes
something for that client. Other waiters get their chance if the answer is late.
"""

from __future__ import annotations

from abc import abstractmethod
from math import inf
from typing import Generic, TypeVar

from riverbus.commands import Order
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.delivery.waiting import BlockedRead, RemoteClient
from riverbus.core.sessions.session import Session
from riverbus.limits import POP_PRECEDENCE_S
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, Reply

CommandT = TypeVar("CommandT")
RETRY_S = 0.1  # after an error that is known to have changed nothing


class BlockingCommand(BlockedRead, Generic[CommandT]):
    """A `Waiting`. A subclass calls `block` when it finds nothing, and implements `wake`.

    Later commands of the connection wait for its reply. It is never part of a transaction.
    """

    __slots__ = ("_command", "_deadline", "_pending", "_session", "channels", "ticket")
    order = Order.READ

    def __init__(self, session: Session, command: CommandT, keys: tuple[bytes, ...], timeout_ms: int | None) -> None:
        self.channels, self.ticket = keys, 0
        self._session, self._command = session, command
        self._deadline = session.backend.time() + timeout_ms / 1000 if timeout_ms else inf
        self._pending = PendingReply(session.pipeline, self.order)
        session.pipeline.expect(self._pending, is_alone=True)

    def block(self) -> None:
        session = self._session
        session.blocked_read = self
        session.registry.blocked.add(self, self._deadline)
        if self._pending.refusal is not None:
            self.unblock(self._pending.refusal)

    def on_timeout(self) -> None:
        self.unblock()

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        self.give_up()
        self._pending.resolve(reply)

    def give_up(self) -> None:
        session = self._session
        if session.blocked_read is self:
            session.registry.blocked.waiting.remove(self.ticket)
            session.blocked_read, self.ticket = None, 0


class BlockingWrite(BlockingCommand[CommandT]):
    """Takes what it waits for, so each attempt is a write. It stays first in line if another node's client was faster.

    An attempt that is under way may have taken something. So a timeout or CLIENT UNBLOCK waits for its result.
    """

    __slots__ = ("_last_reply", "group", "is_asking")
    order = Order.WRITE

    def __init__(
        self, session: Session, command: CommandT, keys: tuple[bytes, ...], group: bytes | str, timeout_ms: int | None
    ) -> None:
        BlockingCommand.__init__(self, session, command, keys, timeout_ms)
        # Replaces an empty result, once the command may wait no longer.
        self._last_reply: Reply | None = NULL_ARRAY if timeout_ms is None else None
        self.group = group
        self.is_asking = False

    @abstractmethod
    def ask(self) -> None:
        """Makes an attempt. `is_asking` is true until its result is known."""

    def wake(self, shared: object = None) -> None:
        session = self._session
        if session.blocked_read is not self or self.is_asking:  # a retry's timer may outlive the command
            return
        remote = session.remote
        if remote is not None and remote.is_at_edge and session.active_at < session.backend.time():
            self._probe(remote)
        else:
            self.ask()

    def _probe(self, remote: RemoteClient) -> None:
        def on_answer() -> None:
            timer.cancel()
            self._on_probed()

        self.is_asking = True
        self._claim()
        timer = self._session.backend.schedule(remote.probe(on_answer) + POP_PRECEDENCE_S, self._step_aside)

    def _on_probed(self) -> None:
        if self._has_left:
            self._step_aside()
            return
        self._unclaim()
        self.is_asking = False
        self.ask()
        if not self.is_asking and self._last_reply is not None:
            self._end(self._last_reply)

    def _step_aside(self) -> None:
        self._unclaim()
        self._pass_on()

    def _claim(self) -> None:
        """Keeps later waiters from what this one is about to take, until `_unclaim`."""

    def _unclaim(self) -> None:
        """It may be called again."""

    @property
    def _has_left(self) -> bool:
        """A blocked client that has hung up is closed at the end of the turn."""
        session = self._session
        if session.blocked_read is not self:
            return session.is_closed
        return session in session.registry.hung_up.sessions or (session.remote is not None and session.remote.is_gone)

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        self._last_reply = reply
        if not self.is_asking:
            self._end(reply)

    def give_up(self) -> None:
        super().give_up()
        if self.is_asking:
            self._pass_on()

    def _on_error(self, error: BusError, may_retry: bool) -> None:
        self.is_asking = False
        session = self._session
        if session.is_closed:
            self._pass_on()
        elif session.blocked_read is None or not may_retry:
            self._end(error_reply(error))
        elif self._last_reply is not None:
            self._end(self._last_reply)
        else:
            session.backend.schedule(session.backend.time() + RETRY_S, self._retry)

    def _retry(self) -> None:
        if self._session.is_closed:
            self._pass_on()
        else:
            self.wake()

    def _end(self, reply: Reply) -> None:
        if self._session.blocked_read is self:
            self.give_up()
            if type(reply) is ErrorReply or self._last_reply is reply:
                self._pass_on()
        self._pending.resolve(reply)

    def _pass_on(self) -> None:
        """There may be something that this command has not taken: wakes the first waiter in line."""
        registry = self._session.registry
        for key in self.channels:
            if self.supply(key, 1) > 0:
                registry.blocked.on_run(key)
        if registry.blocked.is_waking:
            registry.ask_for_turn()
