"""State that the scripts of all connections on a node share. core/handlers/scripting/ runs the scripts."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from xxhash import xxh3_128_digest

from riverbus import limits
from riverbus.commands.scripts import UserStamp
from riverbus.core.access.rules import User, bytes_of
from riverbus.core.access.users import Users
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.steps import Task
from riverbus.core.ports.interfaces import Clock
from riverbus.core.sessions.long_replies import BoundedEncoder


def raise_command_error(command_name: str, error: Exception) -> None:
    raise error


class Scripting:
    def __init__(self, clock: Clock, users: Users) -> None:
        self.user_stamps = UserStamps(users)
        self.locks = KeyLocks()
        self.large: list[Permit] = []  # the first script may use much memory, and the others wait for that
        self._staying: dict[bytes, float] = {}  # by digest: until when a script is not sent to leaders
        self._clock = clock
        self.due: list[Any] = []  # the sequences that leave at the end of this turn
        self.encoders: Sequence[BoundedEncoder] = ()  # of RESP2 and RESP3. The runtime gives them with the interpreter
        # Takes a command's name, and the exception that it has raised on a draft or as a read in the log. If it
        # returns, only that command fails. The runtime logs the exception. In the simulator, it is a fault.
        self.on_command_error: Callable[[str, Exception], None] = raise_command_error

    def stays(self, digest: bytes) -> bool:
        """True while this script is kept on the slow path, and not sent to leaders."""
        return digest in self._staying and self._clock.time() < self._staying[digest]

    def let_stay(self, digest: bytes) -> None:
        """Makes a script run on this node for a while, so that it is not sent to the leader in vain each time."""
        if len(self._staying) >= limits.SCRIPT_STAYING_MAX:
            self._staying.clear()
        self._staying[digest] = self._clock.time() + limits.SCRIPT_STAYS_S


class KeyLocks:
    """Lets the scripts of the slow path take turns on their keys, in order of arrival.

    The locks only avoid conflicts within this node; the log detects all others. A script asks for all of its locks at
    once, so there is no deadlock.
    """

    def __init__(self) -> None:
        self._last: dict[bytes, Gate] = {}  # by name: opens when the last script that has asked for it is done

    def is_locked(self, name: bytes) -> bool:
        return name in self._last

    def acquire(self, names: Iterable[bytes]) -> Task[Callable[[], None]]:
        """Locks these keys for a script, after those that asked earlier. Returns the function that unlocks them."""
        gate = Gate(is_closed=True)
        own = dict.fromkeys(names, gate)
        ahead = dict.fromkeys(filter(None, map(self._last.get, own)))
        self._last.update(own)

        def release() -> None:
            for name in own:
                if self._last[name] is gate:
                    del self._last[name]
            gate.open()

        for each in ahead:
            yield from waiting_for(each)
        return release


class UserStamps:
    """Makes and caches a stamp of each user's version and rules.

    Two nodes judge a user's commands alike if they have the same stamp for it.

    Its version is not enough, because a configured user has none, and the configuration may differ between nodes.
    """

    def __init__(self, users: Users) -> None:
        self._users = users
        self._known: dict[str, tuple[User, UserStamp]] = {}

    def of(self, name: str) -> UserStamp | None:
        """Returns a fingerprint of an ACL user's version and rules, for nodes to compare. None for an unknown user."""
        if (user := self._users.get(name)) is None:
            return None
        if (known := self._known.get(name)) is None or known[0] is not user:
            if len(self._known) >= limits.ACL_USERS_MAX:
                self._known.clear()
            rules = "\n".join([each.describe() for each in (user.root, *user.selectors)])
            known = self._known[name] = user, (user.created, user.version, xxh3_128_digest(bytes_of(rules)))
        return known[1]
