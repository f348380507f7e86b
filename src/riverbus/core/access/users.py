"""Combines this node's configured users with the replicated users, and looks up their permissions.

The configuration takes precedence. A configured user is defined entirely by this node's configuration, and cannot be
changed with ACL SETUSER.

If the configuration defines any users, `default` also counts as configured, and is disabled unless the configuration
defines it. If the configuration defines no users, `default` may run every command without a password until ACL SETUSER
changes that.

The replicated users reflect the log entries that this node has applied, so a partitioned node uses the last state that
it knew (docs/operate/security.md). core/sessions/ decides how a change affects connected clients.
"""

from __future__ import annotations

import hmac
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from riverbus.core.access.logins import FailedLogins
from riverbus.core.access.replicated import DEFAULT, AclState
from riverbus.core.access.rights import IsStream, Rights, Verdicts, rights_of
from riverbus.core.access.rules import User, bytes_of, default_user
from riverbus.limits import ACL_LOG_ENTRIES_MAX, ACL_LOG_TEXT_BYTES_MAX, FAILED_LOGINS_MAX
from riverbus.messages import Reply

USERS_SHARD = 0  # the shard whose replicated state has the users


_OPEN, _SHUT = default_user(), User(DEFAULT)


class Access(Protocol):
    """The port through which the core gets configured users, password checks, and the settings of CONFIG GET."""

    def users(self) -> Mapping[str, User]:
        """Returns the configured users by name. It is the same mapping each time, until something changes."""

    def categories(self) -> Mapping[str, frozenset[str]]:
        """Returns the ACL categories of each command that there is, by its full lower-case name (`client|list`)."""

    def check_password(
        self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]
    ) -> None:
        """Checks whether a password matches one of these SHA-256 digests, or the user's configured one.

        The check takes constant time, and the same work for every name. `done` is called once, now or later. It gets
        None if the password was not checked, because too many checks wait.
        """

    def random_bytes(self, count: int) -> bytes:
        """Returns random bytes that are good for secrets."""

    def config(self) -> Mapping[str, str]:
        """Returns the settings for CONFIG GET. INFO shows `port`, `process-id` and `riverbus-version`, too."""


class Users:
    """A node's view of all users, configured and replicated, with their rights and their failed logins."""

    def __init__(self, access: Access, replicated: Callable[[], AclState], is_stream: IsStream) -> None:
        self._is_stream = is_stream
        self._access = access
        self._replicated = replicated  # the users in the state of shard 0, as this node has applied it
        self.is_stale = True  # the users of the configuration, or the replicated ones, may have changed
        self._compiled: dict[str, tuple[User, Rights | None]] = {}
        self._verdicts = Verdicts()
        self.is_current = False  # since the start, the replicated users were once as fresh as any node's
        self.log = DenialLog()
        self.failures = FailedLogins(FAILED_LOGINS_MAX)
        self._login_key = self._access.random_bytes(32)

    # --- who there is -----------------------------------------------------------------------------------------------

    def get(self, name: str) -> User | None:
        """Returns the user of this name, or None. A configured user hides a replicated one."""
        configured = self._access.users()
        found = configured.get(name)
        if found is None and not (configured and name == DEFAULT):
            found = self._replicated().users.get(name)
        if found is None and name == DEFAULT:
            found = _SHUT if configured else _OPEN
        return found

    def names(self) -> list[str]:
        return sorted({DEFAULT, *self._access.users(), *self._replicated().users})

    def lines(self) -> list[str]:
        """Returns the lines of ACL LIST."""
        return [user.describe() for name in self.names() if (user := self.get(name)) is not None]

    def has_command(self, name: str) -> bool:
        return name in self._access.categories()

    def has_subcommands(self, name: str) -> bool:
        return any(each.startswith(name + "|") for each in self._access.categories())

    def is_configured(self, name: str) -> bool:
        """True if only the configuration can change this user."""
        configured = self._access.users()
        return name in configured or (bool(configured) and name == DEFAULT)

    def is_stored(self, name: str) -> bool:
        """True if ACL SETUSER has defined this user. A gateway has all users as configured, but with their versions."""
        if self.is_configured(name):
            return (user := self._access.users().get(name)) is not None and user.version > 0
        return name in self._replicated().users

    def has_stored(self) -> bool:
        return bool(self._replicated().users) or any(user.version for user in self._access.users().values())

    def is_open(self) -> bool:
        """True if a new connection is logged in as `default` without a password."""
        default = self.get(DEFAULT)
        return default is not None and default.is_on and default.is_nopass

    def is_passwordless(self) -> bool:
        default = self.get(DEFAULT)
        return default is not None and default.is_nopass

    def rights(self, name: str) -> Rights | None:
        return self.rights_of(self.get(name) or User(name))

    def rights_of(self, user: User) -> Rights | None:
        """Returns a user's rights, or None if it may do everything. They are compiled once for each change."""
        compiled = self._compiled.get(user.name)
        if compiled is None or (compiled[0] is not user and compiled[0] != user):
            rights = rights_of(user, self._access.categories(), self._is_stream, self._verdicts)
            compiled = self._compiled[user.name] = user, rights
        return compiled[1]

    # --- logging in -------------------------------------------------------------------------------------------------

    def login_of(self, name: str, password: bytes) -> bytes:
        """Returns the keyed digest by which `failures` knows a pair of name and password."""
        return hmac.digest(self._login_key, bytes_of(name) + b"\0" + password, "sha256")[:16]

    def check_password(self, name: str, password: bytes, done: Callable[[bool | None], None]) -> None:
        """Checks whether a user may log in with this password, and calls `done` with the answer, now or later.

        The answer is None if too many checks wait. The work is the same whether there is such a user or not.
        """
        user = self.get(name)
        hashes = () if user is None else tuple(user.hashes)

        def checked(is_right: bool | None) -> None:
            now_user = self.get(name)  # it may have been changed while a slow check went on
            if now_user is None or now_user != user or not now_user.is_on:
                done(False)
            else:
                done(now_user.is_nopass or is_right)

        self._access.check_password(name, password, hashes, checked)

    def renew(self) -> None:
        """Forgets all cached verdicts, and the rights of users that no longer exist. Call it if `is_stale`."""
        self.is_stale = False
        self._verdicts.clear()
        self._compiled = {name: held for name, held in self._compiled.items() if self.get(name) is not None}


# --- ACL LOG ----------------------------------------------------------------------------------------------------------


GROUPED_S = 60.0


@dataclass(slots=True)
class Refused:
    """An entry of ACL LOG."""

    number: int
    count: int
    reason: str  # auth | command | key | channel
    context: str  # toplevel | multi
    object: bytes
    user: str
    client: str  # its line of CLIENT LIST
    created_at: float
    updated_at: float
    created_ms: int
    updated_ms: int


class DenialLog:
    """ACL LOG: this node's latest refusals, the newest first. Similar refusals within a minute are one entry.

    It holds names (of users, commands, keys, channels), never a password nor any other argument.
    """

    def __init__(self) -> None:
        self._entries: deque[Refused] = deque(maxlen=ACL_LOG_ENTRIES_MAX)
        self._last_number = -1
        self.total = 0  # the number of refusals, also those whose entries have gone

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, reason: str, context: str, object_: bytes, user: str, client: str, now: float, wall_ms: int) -> None:
        """Records a refusal, or counts it in a recent entry of the same kind.

        Times are the turn's: monotonic seconds, and Unix milliseconds.
        """
        self.total += 1
        object_, user = object_[:ACL_LOG_TEXT_BYTES_MAX], user[:ACL_LOG_TEXT_BYTES_MAX]
        for at, entry in enumerate(self._entries):
            is_same = (entry.reason, entry.context, entry.object, entry.user) == (reason, context, object_, user)
            if is_same and now - entry.updated_at <= GROUPED_S:
                entry.count += 1
                entry.client, entry.updated_at, entry.updated_ms = client, now, wall_ms
                del self._entries[at]
                self._entries.appendleft(entry)
                return
        self._last_number += 1
        self._entries.appendleft(
            Refused(self._last_number, 1, reason, context, object_, user, client, now, now, wall_ms, wall_ms)
        )

    def __iter__(self) -> Iterator[Refused]:
        """Returns the entries, with the latest refusal last."""
        return reversed(self._entries)

    def clear(self) -> None:
        self._entries.clear()

    def reply(self, limit: int, now: float) -> Reply:
        """Returns the reply of ACL LOG."""
        return [_reply(entry, now) for _, entry in zip(range(limit), self._entries, strict=False)]


def _reply(entry: Refused, now: float) -> Reply:
    return {
        b"count": entry.count,
        b"reason": entry.reason,
        b"context": entry.context,
        b"object": entry.object,
        b"username": entry.user,
        b"age-seconds": round(now - entry.created_at, 3),
        b"client-info": entry.client,
        b"entry-id": entry.number,
        b"timestamp-created": entry.created_ms,
        b"timestamp-last-updated": entry.updated_ms,
    }
