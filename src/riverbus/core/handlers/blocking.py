"""Base classes for commands that block until a key has data. They manage the reply slot, wait queue and timeout.

A blocking write, such as BLPOP or XREADGROUP, consumes the data that it waits for, so each attempt goes through the
Raft log. The first attempt may succeed without blocking. The first attempts of all connections in one event loop
iteration are therefore submitted as a single `Write`, and only the commands that find nothing enter the wait queue.

A client of an edge (a process on another machine that serves clients but stores no data) blocks at the edge's upstream
node. The edge may have closed that client's connection without the node's knowledge. To avoid consuming data for a
client that is gone, the node checks that the edge is alive before each attempt on behalf of the waiting client. If the
edge is slow to answer, the other waiters may take the data.

A woken blocking write is held while a client of another node has waited longer (core/delivery/waiter_order.py). A held
write counts as an attempt under way, so that it keeps its element and its timeout waits for the outcome.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Sequence
from math import inf
from operator import attrgetter
from types import GeneratorType
from typing import ClassVar, Self

from riverbus._native import Tickets
from riverbus.commands import Command, Order, keys_of
from riverbus.core.delivery.replies import error_reply
from riverbus.core.delivery.waiting import BlockedRead, RemoteClient
from riverbus.core.ports.writes import Result, Write
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.core.sessions.registry import Batched, Registry
from riverbus.core.sessions.session import Session
from riverbus.limits import BYTES_PER_US, POP_PRECEDENCE_S, SHORT_REPLY_BYTES
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, Reply

RETRY_S = 0.1  # after an error that is known to have changed nothing


class BlockingCommand(Batched, BlockedRead):
    """A command that waits for data. A subclass calls `block` when it finds nothing, and implements `wake`.

    Later commands of the connection wait for its reply. It is never part of a transaction.
    """

    __slots__ = ()
    is_alone = True
    is_asking = False
    timeout_of: ClassVar[Callable[..., int | None]] = attrgetter("block_ms")

    @property
    def is_withheld(self) -> bool:
        return self.session.is_withheld

    @classmethod
    def of(cls, session: Session, command: Command) -> Self:
        """Creates the waiter for a command that its handler starts, outside a batch.

        The command may have waited already, and its timeout begins only now.
        """
        self = cls(session, command, session.pipeline.command_name, keys_of(command))
        self.began = session.backend.time()
        if session.pipeline.is_muted:
            session.pipeline.adopt(self).is_muted = True
        return self

    def block(self) -> None:
        """Puts the command into the wait queues of its keys, until its timeout. Ends it if its user has lost access."""
        session = self.session
        timeout_ms = type(self).timeout_of(self.command)
        session.blocked_read = self
        deadline = self.began + timeout_ms / 1000 if timeout_ms else inf
        session.registry.blocked.add(self, deadline, self.queue_position)
        if self.pending is not None and self.pending.refusal is not None:
            self.unblock(self.pending.refusal)

    def on_timeout(self) -> None:
        self.unblock()

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        """Takes the command out of the wait queues, and sends `reply` to its client."""
        session = self.session
        registry = session.registry
        if session.blocked_read is self:
            self.give_up()
        size = 0  # of the reply, once it is written
        needs_pipeline = type(reply) is ErrorReply or type(reply) is GeneratorType
        if not needs_pipeline:
            most = CHUNK_BYTES if registry.queue.left > 0 else SHORT_REPLY_BYTES
            size = self.answer(reply, most, registry.backend.time(), registry.counters.latencies)
            registry.queue.left -= size // BYTES_PER_US
        if not size and not session.is_closed:
            session.pipeline.adopt(self).resolve(reply)

    def give_up(self) -> None:
        """Takes the command out of the wait queues, without a reply."""
        session = self.session
        if session.blocked_read is self:
            session.registry.blocked.waiting.remove(self.queue_position)
            session.blocked_read = None
            self.queue_position = 0


class BlockingWrite(BlockingCommand):
    """A blocking command that takes what it waits for, so each attempt is a write.

    It keeps its position in the wait queue if another node's client takes the data.

    An attempt that is under way may have taken something. So a timeout or CLIENT UNBLOCK waits for its result.
    """

    __slots__ = ("_has_stepped_aside", "_last_reply", "group", "is_asking")
    order = Order.WRITE
    group: bytes | str
    _has_stepped_aside: bool  # its gateway has yet to confirm that the client is connected
    _last_reply: Reply | None  # replaces an empty result, once the command may wait no longer

    @classmethod
    def submit_all(
        cls, registry: Registry, some: list[Self], commands: Sequence[Command], grace_s: float = 0.0
    ) -> None:
        """Submits the commands of several blocking clients to the log, as one write.

        Each waiter in `some` has one of `commands`, which is of one shard.
        """
        tickets = Tickets.of(some)
        by_session = {each.session: each for each in some}
        registry.batched.update(dict.fromkeys(some))
        client = tickets.only_connection
        registry.backend.submit(Write(commands, _on_attempts, client, by_session, grace_s=grace_s, tickets=tickets))

    @abstractmethod
    def on_result(self, result: Result) -> None:
        """Handles the result of an attempt: answers the client, or goes on waiting."""

    @abstractmethod
    def ask(self) -> None:
        """Tries the blocking command once, through the log. `is_asking` is true until its result is known."""

    @abstractmethod
    def _available(self) -> tuple[bytes, int] | None:
        """Returns the key from which an attempt would take, and its number of elements, by the local replica.

        With 0 elements, no attempt is needed. With None, `ask` decides.
        """

    @property
    def is_in_line(self) -> bool:
        """True if the later waiters of other nodes should wait for this one."""
        return not self._has_stepped_aside and not self.session.is_withheld

    def wake(self, shared: object = None) -> None:
        """Tries the blocked command again, unless an attempt is under way or the wait has ended.

        For an edge's client, it first checks that the client is still connected.
        """
        session = self.session
        if session.blocked_read is not self or self.is_asking:  # a retry's timer may outlive the command
            return
        if session.registry.blocked.order.remote and self._maybe_hold():
            return
        remote = session.remote
        if remote is not None and remote.is_at_edge and session.active_at < session.backend.time():
            self._check_liveness(remote)
        else:
            self.ask()

    def _maybe_hold(self) -> bool:
        """Postpones the attempt if a client of another node has waited longer. Returns True if it was postponed."""
        order = self.session.registry.blocked.order
        if self._last_reply is not None or order.remote.keys().isdisjoint(self.channels):
            return False
        if (available := self._available()) is None:
            return False
        key, elements = available
        if not elements:  # a needless attempt could take the next element before an older waiter is woken for it
            return True
        if order.maybe_hold(self, key, self.group, elements):
            self.is_asking = True
            self._claim()
        return self.is_asking

    def resume(self) -> None:
        """Continues after a hold. A wait that has timed out meanwhile makes its last attempt."""
        if self._has_left:
            self._pass_on()
            return
        self.is_asking = False
        if not self.is_withheld and self._last_reply in (None, NULL_ARRAY):
            self.wake()
        if not self.is_asking and self._last_reply is not None and self.session.blocked_read is self:
            self._end(self._last_reply)

    def _check_liveness(self, remote: RemoteClient) -> None:
        """Asks the edge whether the client is still there, and keeps later waiters back for a while."""

        def on_answer() -> None:
            timer.cancel()
            self._on_liveness_checked()

        self.is_asking = True
        self._claim()
        late_at = remote.check_liveness(on_answer) + POP_PRECEDENCE_S
        timer = self.session.backend.schedule(late_at, self._step_aside)

    def _on_liveness_checked(self) -> None:
        """Retries the blocked command if the edge says its client is still there, or else wakes the next waiter."""
        if self._has_left:
            self._step_aside()
            return
        self.unclaim()
        self.is_asking = False
        if self._has_stepped_aside:
            self._has_stepped_aside = False
            self.session.registry.blocked.reports.on_blocked(self.channels)
        self.ask()
        if not self.is_asking and self._last_reply is not None:
            self._end(self._last_reply)

    def _step_aside(self) -> None:
        """Releases the elements that were kept for this blocked client, and wakes the next waiter of its keys."""
        self.unclaim()
        self._has_stepped_aside = True
        self.session.registry.blocked.reports.on_left(self.channels)
        self._pass_on()

    def _claim(self) -> None:
        """Keeps later waiters from what this one is about to take, until `unclaim`."""

    def unclaim(self) -> None:
        """Lets later waiters take the elements that were kept for this blocked client, if there are any."""

    @property
    def _has_left(self) -> bool:
        """True if the client has disconnected. A blocked client that has hung up is closed at the end of the turn."""
        session = self.session
        if session.blocked_read is not self:
            return session.is_closed
        if session in session.registry.hung_up.sessions:
            return True
        return session.remote is not None and session.remote.is_gone

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        """Ends the wait with `reply`: at once, or when the attempt under way has found nothing."""
        self._last_reply = reply
        if not self.is_asking:
            self._end(reply)

    def give_up(self) -> None:
        super().give_up()
        blocked = self.session.registry.blocked
        if blocked.order.own:
            blocked.reports.on_left(self.channels)
        if self.is_asking:
            self._pass_on()

    def _on_error(self, error: BusError, may_retry: bool) -> None:
        """Handles a failed attempt: schedules a retry if the command may still wait, or else answers the client."""
        self.is_asking = False
        session = self.session
        if session.is_closed:
            self._pass_on()
        elif session.blocked_read is None or not may_retry:
            self._end(error_reply(error))
        elif self._last_reply is not None:
            self._end(self._last_reply)
        else:
            session.backend.schedule(session.backend.time() + RETRY_S, self._retry)

    def _retry(self) -> None:
        if self.session.is_closed:
            self._pass_on()
        else:
            self.wake()

    def _end(self, reply: Reply) -> None:
        """Answers the client. If it has waited and got nothing, the next waiter is woken."""
        was_blocked = self.session.blocked_read is self
        BlockingCommand.unblock(self, reply)
        got_nothing = type(reply) is ErrorReply or self._last_reply is reply
        if was_blocked and got_nothing:
            self._pass_on()
        elif was_blocked and (blocked := self.session.registry.blocked).order.own:
            blocked.reports.on_left(self.channels, is_served=True)

    def _pass_on(self) -> None:
        """Wakes the first waiter of each key that may have something which this command has not taken."""
        registry = self.session.registry
        for key in self.channels:
            if self.supply(key, 1) > 0:
                registry.blocked.on_run(key)
        if registry.blocked.is_waking:
            registry.ask_for_turn()


def _on_attempts(write: Write[dict[Session, BlockingWrite]]) -> None:
    """Gives each blocking write the result of its attempt. With several shards, it is called once for each."""
    assert write.tickets is not None
    for session, result in zip(write.tickets.connections(), write.results, strict=True):
        attempt = write.slot.pop(session)
        session.registry.batched.pop(attempt, None)
        attempt.on_result(result)
