"""A gateway's `Access`: its home's users and settings. It knows no passwords, because logins are forwarded."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from riverbus._native import BadMessage
from riverbus.core.access.replicated import DEFAULT, AclState
from riverbus.core.access.rules import User
from riverbus.messages.feed import UsersChanged, View

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry


class HomeAccess:
    def __init__(self, categories: Mapping[str, frozenset[str]], random_bytes: Callable[[int], bytes]) -> None:
        self._categories = categories
        self._random_bytes = random_bytes
        self._users = {DEFAULT: User(DEFAULT)}  # nobody may do anything until a home says so
        self._encoded = b""  # of all users, unless single ones have changed since
        self._config: dict[str, str] = {}

    def follow(self, view: View, registry: Registry) -> None:
        self._config = view.config
        self.change(UsersChanged(view.users, [], is_whole=True), registry)

    def change(self, change: UsersChanged, registry: Registry) -> None:
        """Sessions follow at once, before the next record brings messages. Raises BadMessage."""
        if change.is_whole and change.users == self._encoded:
            return
        state = AclState()
        try:
            state.restore(change.users)
        except ValueError as error:
            raise BadMessage(str(error)) from error
        if change.is_whole:
            self._users, self._encoded = state.users, change.users
            registry.renew_rights()
            return
        self._encoded = b""
        self._users.update(state.users)
        for name in change.deleted:
            self._users.pop(name, None)
        for name in (*state.users, *change.deleted):
            registry.on_user_changed(name, self._users.get(name))

    def users(self) -> Mapping[str, User]:
        return self._users

    def categories(self) -> Mapping[str, frozenset[str]]:
        return self._categories

    def check_password(
        self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]
    ) -> None:
        done(False)

    def random_bytes(self, count: int) -> bytes:
        return self._random_bytes(count)

    def config(self) -> Mapping[str, str]:
        return self._config
