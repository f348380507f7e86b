"""A gateway's `Access`: its home's users and settings. It knows no passwords, because logins are forwarded."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from riverbus.core.access.replicated import DEFAULT, AclState
from riverbus.core.access.rules import User
from riverbus.feed_messages import View


class HomeAccess:
    def __init__(self, categories: Mapping[str, frozenset[str]], random_bytes: Callable[[int], bytes]) -> None:
        self._categories = categories
        self._random_bytes = random_bytes
        self._users = {DEFAULT: User(DEFAULT)}  # nobody may do anything until a home says so
        self._encoded = b""
        self._config: dict[str, str] = {}

    def follow(self, view: View) -> bool:
        """True if the users have changed. Raises ValueError."""
        self._config = view.config
        if view.users == self._encoded:
            return False
        state = AclState()
        state.restore(view.users)
        self._users, self._encoded = state.users, view.users
        return True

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
