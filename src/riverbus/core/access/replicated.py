"""Stores the users created by ACL SETUSER in shard 0's replicated state, so that every node knows them.

Changes must be deterministic, so ACL rules are applied as text, in log order. This module never consults the clock, the
node's configuration or the list of existing commands. The node that received the rules has already checked the command
names.

`changes` counts the operations that changed something, so that a node knows when to reload the users.

Sessions are notified only after a whole log entry has been applied. `_recent` therefore keeps the result of each
operation in the entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from riverbus.commands import AclDelUser, AclSetUser
from riverbus.core.access.rules import RuleError, User, apply_rule, bytes_of, changed, default_user, rules_of, text_of
from riverbus.limits import ACL_STATE_BYTES_MAX, ACL_USERS_MAX
from riverbus.messages import OK, ErrorReply, Reply

DEFAULT = "default"


class _Stored(NamedTuple):
    name: str
    rules: list[bytes]
    created: int = 0  # these two are left out if `version` is 0, as lower levels lack them
    version: int = 0


class AclState:
    """The replicated users, and the changes that the last entry made to them."""

    def __init__(self) -> None:
        self.users: dict[str, User] = {}  # in order of creation; `default` is missing until it is changed
        self.changes = 0
        self._sizes: dict[str, int] = {}
        self.size_bytes = 0
        self._recent: deque[tuple[AclSetUser | AclDelUser, str, User | None]] = deque()
        self.changed_index = 0  # of the last entry with an operation on users, which `_recent` is about

    def apply(self, command: AclSetUser | AclDelUser, index: int, has_versions: bool) -> Reply:
        """Applies an ACL SETUSER or ACL DELUSER of the entry at `index`, and returns its reply."""
        if index != self.changed_index:
            self.changed_index = index
            self._recent.clear()
        return self.set_user(command, has_versions) if isinstance(command, AclSetUser) else self.delete_users(command)

    def take_changes(self, command: AclSetUser | AclDelUser) -> Iterator[tuple[str, User | None]]:
        """Yields and forgets each user that this command changed, by name, with None for a deleted one.

        Call it for the commands of the last entry, in their order.
        """
        while self._recent and self._recent[0][0] is command:
            yield self._recent.popleft()[1:]

    def set_user(self, command: AclSetUser, has_versions: bool = False) -> Reply:
        """Creates or changes a user, and returns OK. If it returns an error, nothing has changed."""
        name = text_of(command.name)
        base = self.users.get(name)
        if base is None:
            if len(self.users) >= ACL_USERS_MAX:
                return ErrorReply(f"ERR there are {ACL_USERS_MAX} users already")
            base = default_user() if name == DEFAULT else User(name, created=self.changed_index)
        try:
            user = changed(base, map(text_of, command.rules))
        except RuleError as error:
            return ErrorReply(error.describe())
        size = len(user.describe())
        if self.size_bytes - self._sizes.get(name, 0) + size > ACL_STATE_BYTES_MAX:
            return ErrorReply(f"ERR all users' rules together would take more than {ACL_STATE_BYTES_MAX} bytes")
        if has_versions:
            user.created, user.version = base.created, base.version + 1
        self._keep(user, size)
        self._recent.append((command, name, user))
        self.changes += 1
        return OK

    def delete_users(self, command: AclDelUser) -> Reply:
        """Deletes users. Returns how many of them existed."""
        gone = 0
        for name in map(text_of, command.names):
            if name != DEFAULT and self.users.pop(name, None) is not None:
                self.size_bytes -= self._sizes.pop(name)
                self._recent.append((command, name, None))
                gone += 1
        self.changes += gone > 0
        return gone

    def restore(self, data: bytes) -> None:
        """Loads the users of a snapshot, as `encode_users` wrote them. Raises ValueError."""
        try:
            for name, rules, created, version in _decode_users(data):
                user = User(name, created=created, version=version)
                for rule in rules:
                    apply_rule(user, text_of(rule))
                if user.name in self.users:
                    raise ValueError(f"the stored users are damaged: user {user.name!r} is there twice")
                self._keep(user, len(user.describe()))
        except (msgspec.MsgspecError, RuleError) as error:
            raise ValueError(f"the stored users are damaged, and can't be read: {error}") from error

    def _keep(self, user: User, size: int) -> None:
        self.users[user.name] = user
        self.size_bytes += size - self._sizes.get(user.name, 0)
        self._sizes[user.name] = size

    def invariants(self) -> None:
        assert self._sizes == {name: len(user.describe()) for name, user in self.users.items()}
        assert self.size_bytes == sum(self._sizes.values()) <= ACL_STATE_BYTES_MAX
        assert len(self.users) <= ACL_USERS_MAX
        assert all(name == user.name for name, user in self.users.items())


def encode_users(users: Sequence[User]) -> bytes:
    stored = [_Stored(user.name, list(map(bytes_of, rules_of(user))), user.created, user.version) for user in users]
    return msgspec.msgpack.encode([each if each.version else each[:2] for each in stored])


_decode_users = msgspec.msgpack.Decoder(list[_Stored]).decode
