"""Names of more than SHORT_NAME_BYTES_MAX: what they count in bounded tables, and which commands have one.

A table that is bounded by a number of names counts a long one several times, so that its memory stays the same.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, TypeVar

from msgspec import inspect

from riverbus._native import size_of
from riverbus.commands import Command, Transaction, name_in_database
from riverbus.commands.bounds import STORED_NAME_BYTES_MAX
from riverbus.core.model.levels import UPGRADE_IS_UNDER_WAY
from riverbus.limits import PATTERN_BYTES_MAX, SHORT_NAME_BYTES_MAX, STORED_PREFIX_BYTES

NO_LONG_NAMES_YET = f"a name has at most {SHORT_NAME_BYTES_MAX} bytes while {UPGRADE_IS_UNDER_WAY}"

Value = TypeVar("Value")

_type_info = cache(inspect.type_info)


def weight_of(name: bytes) -> int:
    """For how many names it counts. That is 1 for all that a log below level 8 can have."""
    return 1 + len(name) // (SHORT_NAME_BYTES_MAX + STORED_PREFIX_BYTES + 1)


class NameCache(dict[bytes, Value]):
    """Caches a function of a name, and begins anew when it is full. A hit makes no Python call."""

    def __init__(self, compute: Callable[[bytes], Value], weight_max: int) -> None:
        self._compute = compute
        self._weight_max = weight_max
        self._weight = 0

    def __missing__(self, name: bytes) -> Value:
        if self._weight >= self._weight_max:
            self.clear()
        self._weight += weight_of(name)
        value = self[name] = self._compute(name)
        return value

    def clear(self) -> None:
        super().clear()
        self._weight = 0


def has_long_name(command: Command) -> bool:
    """Is one of the `Name` or `Pattern` fields of this replicated command long, at any depth?"""
    if not isinstance(command, tuple) or size_of(command) <= SHORT_NAME_BYTES_MAX:
        return False
    if isinstance(command, Transaction):
        names = [name for name, _ in (*command.watched, *command.stamps)]
        return any(map(_is_long, names)) or any(map(has_long_name, command.commands))
    return _holds_long(_type_info(type(command)), command)


def _is_long(name: bytes) -> bool:
    return len(name_in_database(name)) > SHORT_NAME_BYTES_MAX


def _holds_long(kind: inspect.Type, value: Any) -> bool:
    match kind, value:
        case inspect.BytesType(max_length=most), bytes():
            return most in (STORED_NAME_BYTES_MAX, PATTERN_BYTES_MAX) and _is_long(value)
        case inspect.UnionType(types=kinds), _:
            return any(_holds_long(each, value) for each in kinds)
        case inspect.NamedTupleType(fields=fields), tuple():
            return any(map(_holds_long, [field.type for field in fields], value))
        case inspect.TupleType(item_types=kinds), tuple():
            return any(map(_holds_long, kinds, value))
        case inspect.VarTupleType(item_type=inspect.BytesType() as item), tuple() | list():
            return any(_holds_long(item, each) for each in value if len(each) > SHORT_NAME_BYTES_MAX)
        case inspect.VarTupleType(item_type=item), tuple() | list():
            return any(_holds_long(item, each) for each in value)
        case _:
            return False
