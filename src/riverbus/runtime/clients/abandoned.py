"""Discards the input of clients that gave up while this process was frozen.

A client that gets no reply from a frozen process closes its connection, and resends its commands to another node. It
may then write newer values. If the process executed the old input after the freeze, it would overwrite those values.

A connection is therefore dropped unread if its client has closed it by the end of a freeze. That includes connections
which were still in the kernel's accept queue, in a TLS handshake, or waiting for a PROXY header or a worker. Those
appear only after the freeze, among new connections whose clients send a command and close without waiting for the
reply. The kernel's record of when the last input arrived tells the two kinds apart.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from time import monotonic  # the event loop's clock stands still during an iteration, and the kernel's does not
from typing import Protocol

from riverbus import limits, system
from riverbus._native import Socket
from riverbus.core.model.counters import COMMANDS_ABANDONED, Counters
from riverbus.runtime.turn import Turn

# A connection that predates a freeze has reached its protocol, or a deadline, within this time after the freeze.
_RECENT_S = limits.PROXY_HEADER_S + limits.TLS_HANDSHAKE_S


class OpenConnection(Protocol):
    """A connection of the Redis port or the HTTP port."""

    @property
    def socket(self) -> Socket | None: ...

    @property
    def has_unanswered(self) -> bool: ...

    def abort(self) -> None: ...


class AbandonedInput:
    """Finds and counts the abandoned connections of one process. Its `TurnDriver` detects the freezes."""

    def __init__(self, turn: Turn, counters: Counters) -> None:
        self._turn = turn
        self._counters = counters
        self._thawed_at = -inf
        self.connections: list[Iterable[OpenConnection]] = []  # a live view of each server's connections

    def on_thaw(self, frozen_s: float) -> int:
        """Aborts the connections that their clients have closed. Returns how many of them had input to discard."""
        self._thawed_at = monotonic()
        count = 0
        for connection in [each for connections in self.connections for each in connections]:
            descriptor = -1 if connection.socket is None else connection.socket.fileno()
            if descriptor >= 0 and system.has_hung_up(descriptor):
                count += connection.has_unanswered or system.input_age_s(descriptor) <= frozen_s
                connection.abort()
        self._counters.dropped[COMMANDS_ABANDONED] += count
        return count

    def has_just_thawed(self) -> bool:
        """True shortly after a freeze. It begins a turn, because that is when a freeze is detected."""
        if not self._turn.has_begun:
            self._turn.enter()
        return monotonic() < self._thawed_at + _RECENT_S

    def should_drop(self, descriptor: int) -> bool:
        """True, and counted, if a new connection is closed and all its input arrived before the last freeze ended."""
        if not self.has_just_thawed() or descriptor < 0 or not system.has_hung_up(descriptor):
            return False
        is_abandoned = monotonic() - self._thawed_at <= system.input_age_s(descriptor) < inf
        self._counters.dropped[COMMANDS_ABANDONED] += is_abandoned
        return is_abandoned
