"""`Access` of core/ports/interfaces.py for the simulator: no user is configured, and no password is right."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from riverbus.wire.redis.table import ROWS
from riverbus.wire.redis.users import categories_of

if TYPE_CHECKING:
    from riverbus.core.access.rules import User

_CATEGORIES = categories_of(ROWS)


class OpenAccess:
    def __init__(self, config: Mapping[str, str]) -> None:
        self._config = config

    def users(self) -> Mapping[str, User]:
        return {}

    def categories(self) -> Mapping[str, frozenset[str]]:
        return _CATEGORIES

    def check_password(
        self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]
    ) -> None:
        done(False)

    def random_bytes(self, count: int) -> bytes:
        return bytes(count)

    def config(self) -> Mapping[str, str]:
        return self._config
