"""Limits the total memory that the clients of a node use.

A client uses memory for commands that have not been executed yet and for replies that it has not read. A session is
measured after it has sent or received data, so there is no cost per command. Clients that use little memory are never
throttled.

When usage exceeds half of the limit, the node stops reading from clients that use more than an equal share of the
remainder. Clients that are partway through sending a large command may finish it, one after another, as long as there
is capacity for the largest possible command. A client that does not finish in time is disconnected if other clients are
waiting.

When usage exceeds the whole limit, the largest client is disconnected immediately. However, a client is not
disconnected while it has a write in flight, because it must learn the outcome of that write.

A client whose input is being read ahead (runtime/clients/read_ahead.py) is an exception to both rules. Throttling would
make that client hang, so it may use memory up to the whole limit. Its writes may be unable to finish until it reads its
replies, so writes in flight do not protect it from being disconnected.

Shared memory counts once and not for each client. It consists of the backlog of slow subscribers, and of identical
output that waits in several connections (native/src/sockets/shared.rs). It may use the memory that the clients leave,
and at least a quarter of the limit. Beyond that, the clients that are furthest behind are disconnected.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice, repeat

from riverbus._native import Connections, SharedOutput, size_of
from riverbus.commands import Command
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.model.counters import CLIENTS_MEMORY
from riverbus.limits import (
    CLIENT_MEMORY_BYTES_DEFAULT,
    CLIENT_MEMORY_CHECK_S,
    CLIENT_MEMORY_FINISH_S,
    CLIENT_MEMORY_SMALL_BYTES,
    CLIENT_MEMORY_WARNING_S,
    CLIENT_MEMORY_WEIGHED_MAX,
    MIB,
    SESSION_INFLIGHT_BYTES_MAX,
)

ITEM_BYTES = 32  # the memory of a string, beside its bytes
_COMMAND_BYTES = 256


def command_bytes(command: Command) -> int:
    """Returns about how much memory a command that waits to be carried out holds."""
    return _COMMAND_BYTES + size_of(command, ITEM_BYTES)


def commands_bytes(commands: Sequence[Command]) -> int:
    """Returns the sum of `command_bytes`, without a Python call for each command."""
    return _COMMAND_BYTES * len(commands) + sum(map(size_of, commands, repeat(ITEM_BYTES)))


class ClientMemory:
    """Adds up the memory of large clients, and decides which of them wait or are disconnected.

    Call `weigh` when a session may hold more than before, and `settle` at the end of each turn.
    """

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self.shared_output = SharedOutput()
        self.budget_bytes = CLIENT_MEMORY_BYTES_DEFAULT
        self.bytes = 0  # the sum of `_sizes`
        self._sizes: dict[Subscriber, int] = {}  # the sessions that hold much; those weighed longest ago are first
        self._waiting: dict[Subscriber, None] = {}  # held back, the longest first
        self._finishing: dict[Subscriber, float] = {}  # these are read until that time, although memory is short
        self._check_at = 0.0
        self._given_up_at = float("-inf")

    @property
    def used_bytes(self) -> int:
        """The memory of the individual clients, plus the memory that they share."""
        return self.bytes + self.shared_bytes

    @property
    def shared_bytes(self) -> int:
        return self._connections.backlog_bytes + self.shared_output.bytes

    @property
    def is_short(self) -> bool:
        return 2 * self.bytes > self.budget_bytes

    @property
    def held_back_count(self) -> int:
        return len(self._waiting)

    def weigh(self, session: Subscriber) -> None:
        """Updates the session's size, and holds it back if memory is short and it has more than its share."""
        size = 0 if session.is_closed else session.held_bytes
        if size < CLIENT_MEMORY_SMALL_BYTES:
            self.forget(session)
            return
        self.bytes += size - self._sizes.pop(session, 0)
        self._sizes[session] = size
        if not self.is_short or size * len(self._sizes) <= self.budget_bytes - self.bytes:
            self._let_go_on(session)
        elif session not in self._finishing:
            self._waiting[session] = None
            session.is_held_back = True

    def on_progress(self, session: Subscriber, now: float) -> None:
        """Postpones the deadline by which a session must finish its commands while client memory is short.

        It is for a session that works through input that was read ahead.
        """
        if session in self._finishing:
            self._finishing[session] = now + CLIENT_MEMORY_FINISH_S

    def forget(self, session: Subscriber) -> None:
        """Stops counting a session that holds little or is gone, and lets it go on."""
        self.bytes -= self._sizes.pop(session, 0)
        self._let_go_on(session)

    def _let_go_on(self, session: Subscriber) -> None:
        if session.is_held_back:
            del self._waiting[session]
            session.is_held_back = False
            session.want_turn()
        elif self._finishing:
            self._finishing.pop(session, None)

    def settle(self, now: float) -> list[Subscriber]:
        """Measures large sessions again. Returns those that the caller has to disconnect to free memory."""
        if not self._sizes or (now < self._check_at and not self.is_short and not self._waiting):
            return []
        self._check_at = now + CLIENT_MEMORY_CHECK_S
        for session in list(islice(self._sizes, CLIENT_MEMORY_WEIGHED_MAX)):
            self.weigh(session)
        given_up = self._let_finish(now)
        while self.bytes > self.budget_bytes:
            candidates = [session for session in self._sizes if session.has_waiting_input or not session.is_writing]
            if not candidates:
                break
            given_up.append(self._give_up(max(candidates, key=self._sizes.__getitem__), now))
        return given_up

    def limit_shared(self, sessions: Iterable[Subscriber], now: float) -> None:
        """Disconnects the clients that are furthest behind, if the shared memory exceeds its part of the limit."""
        room = max(self.budget_bytes - self.bytes, self.budget_bytes // 4)
        if self.shared_bytes <= room:
            return
        behind = {each: size for each in sessions if (size := each.message_bytes + each.output.shared_bytes())}
        for session in sorted(behind, key=behind.__getitem__, reverse=True):
            if self.shared_bytes <= room - room // 8:  # free extra memory, so that this search stays rare
                break
            if not session.output.shared_bytes():
                self._give_up(session, now).count_drop(CLIENTS_MEMORY)
                session.close_without_backlog()
            elif session.has_waiting_input or not session.is_writing:
                self._give_up(session, now).disconnect(CLIENTS_MEMORY)  # an orderly close would keep the output

    def _let_finish(self, now: float) -> list[Subscriber]:
        """Lets waiting sessions finish their commands, as far as there is room. Returns those that took too long."""
        wanting = [session for session in self._waiting if session.is_unfinished]
        if not wanting:
            return []
        late = [session for session, until in self._finishing.items() if until <= now and not session.is_writing]
        given_up = [self._give_up(session, now) for session in late]
        room = (self.budget_bytes - self.bytes) // SESSION_INFLIGHT_BYTES_MAX - len(self._finishing)
        for session in wanting[: max(room, not self._finishing)]:
            self._let_go_on(session)
            self._finishing[session] = now + CLIENT_MEMORY_FINISH_S
        return given_up

    def _give_up(self, session: Subscriber, now: float) -> Subscriber:
        self._given_up_at = now
        self.forget(session)
        return session

    def shortage(self, now: float) -> str | None:
        """Returns a warning for the operator. None if all is well, and was so for a while."""
        given_up = (
            "; some are disconnected, and the log names them"
            if now < self._given_up_at + CLIENT_MEMORY_WARNING_S
            else ""
        )
        if not given_up and not self._waiting:
            return None
        return (
            f"client buffers use {self.used_bytes // MIB} MiB of {self.budget_bytes // MIB} (limits.client_memory): "
            f"{len(self._waiting)} clients have to wait{given_up}"
        )

    def invariants(self) -> None:
        assert self.bytes == sum(self._sizes.values())
        assert all(session.is_held_back for session in self._waiting)
        assert self._waiting.keys() | self._finishing.keys() <= self._sizes.keys()
        assert not self._waiting.keys() & self._finishing.keys()
        assert not any(session.is_closed for session in self._sizes)
