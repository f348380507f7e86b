"""Limits how fast clients may send, for each connection and for all connections of a user to this node.

If a client sends more, the node stops reading its socket until its budget is positive again. TCP then slows the client
down, and no command is refused or lost. A budget refills steadily. It holds the amount of one second, so a short burst
passes.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.core.pusher.shared_limits import USER_BYTES, USER_COMMANDS, Tally
from riverbus.runtime.config.config import Config


class Rate(NamedTuple):
    """Amounts per second. 0 means no limit."""

    commands: int = 0
    bytes: int = 0

    @property
    def is_limited(self) -> bool:
        return bool(self.commands or self.bytes)


class Budget:
    """The budget of one connection or one user."""

    __slots__ = ("_at", "_bytes", "_commands", "_rate")

    def __init__(self, rate: Rate, now: float) -> None:
        self._rate = rate
        self._at = now
        self._commands = float(rate.commands)
        self._bytes = float(rate.bytes)

    def spend(self, commands: int, size: int, now: float) -> float:
        """Returns for how many seconds the client has to wait."""
        rate, passed = self._rate, max(0.0, now - self._at)
        self._at = now
        wait = 0.0
        if rate.commands:
            self._commands = min(rate.commands, self._commands + passed * rate.commands) - commands
            wait = -self._commands / rate.commands
        if rate.bytes:
            self._bytes = min(rate.bytes, self._bytes + passed * rate.bytes) - size
            wait = max(wait, -self._bytes / rate.bytes)
        return max(0.0, wait)


class Rates:
    """A node's rates, and the budgets of its users."""

    def __init__(self, connection: Rate, user: Rate) -> None:
        self.connection = connection
        self.user = user
        self._users: dict[str, tuple[Budget, float]] = {}  # with the time of the last use
        self._users_kept = _USERS_KEPT
        self._tally = Tally()

    def share(self, tally: Tally) -> None:
        """Shares the users' budgets with the other workers, through the tally."""
        self._tally = tally
        tally.spenders[USER_COMMANDS] = lambda user, commands, now: self._charge(user, commands, 0, now)
        tally.spenders[USER_BYTES] = lambda user, size, now: self._charge(user, 0, size, now)

    @property
    def are_limited(self) -> bool:
        return self.connection.is_limited or self.user.is_limited

    def spend(self, budget: Budget, user: str, commands: int, size: int, now: float) -> float:
        """Returns for how many seconds the node must not read this connection."""
        wait = budget.spend(commands, size, now)
        if self.user.is_limited:
            wait = max(wait, self._charge(user, commands, size, now))
            self._tally.note(USER_COMMANDS, user, commands)
            self._tally.note(USER_BYTES, user, size)
        return wait

    def _charge(self, user: str, commands: int, size: int, now: float) -> float:
        shared, _ = self._users.get(user) or (Budget(self.user, now), now)
        self._users[user] = (shared, now)
        if len(self._users) > self._users_kept:
            self._forget(now)
        return shared.spend(commands, size, now)

    def _forget(self, now: float) -> None:
        """Forget budgets that were not used for a while. They are full again, like new ones."""
        self._users = {user: held for user, held in self._users.items() if now - held[1] < _FULL_AFTER_S}
        self._users_kept = max(_USERS_KEPT, 2 * len(self._users))


def rates_of(config: Config) -> Rates:
    limits = config.limits
    return Rates(
        Rate(limits.commands_per_second, limits.bytes_per_second),
        Rate(limits.user_commands_per_second, limits.user_bytes_per_second),
    )


_USERS_KEPT = 1024
_FULL_AFTER_S = 600.0
