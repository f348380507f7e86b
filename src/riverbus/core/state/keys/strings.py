"""Commands on strings as numbers, as texts that grow, and on several at once: MGET, MSET, INCR, APPEND."""

from __future__ import annotations

from itertools import repeat

from riverbus.commands import Append, Increase, IncreaseFloat, MGet, MSet, Pairs, SetString
from riverbus.commands.bounds import I64_MAX
from riverbus.core.state import replies
from riverbus.core.state.keys.commands import integer_of, set_
from riverbus.core.state.keys.estimate import GROWTH, Estimate
from riverbus.core.state.keys.key import KEY_COST, StringKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.numbers import FLOAT_BYTES_MAX, float_sum, is_float
from riverbus.limits import MESSAGE_BYTES_MAX
from riverbus.messages import OK, ErrorReply, Reply


def mget(space: Keyspace, command: MGet, now_ms: int) -> Reply:
    keys = [space.see(name, now_ms) for name in command.keys]
    values: list[Reply] = [key.value if isinstance(key, StringKey) else None for key in keys]
    return Pairs(tuple(zip(command.keys, values, strict=True))) if command.is_part else values


def mset(space: Keyspace, command: MSet) -> Reply:
    if command.command == "msetnx" and any(space.take(name) is not None for name in command.keys):
        return 0
    memory = sum(map(len, (*command.keys, *command.values))) + KEY_COST * len(command.keys)
    only_frees = all(map(space.is_shrunk_by, map(space.see, command.keys, repeat(space.time_ms)), command.values))
    if not (only_frees and len(set(command.keys)) == len(command.keys)) and not space.admits(memory):
        return replies.OUT_OF_MEMORY
    space.work += len(command.keys)
    for name, value in zip(command.keys, command.values, strict=False):
        set_(space, SetString(name, value))
    return 1 if command.command == "msetnx" else OK


@GROWTH.register
def _mset_growth(estimate: Estimate, command: MSet) -> None:
    for name, value in zip(command.keys, command.values, strict=False):
        estimate.forecasts[name].size += len(value)


def _change(space: Keyspace, name: bytes, key: StringKey | None, value: bytes, event: str) -> ErrorReply | None:
    """Sets a string, and leaves its expiry."""
    memory = len(value) + (KEY_COST + len(name) if key is None else -key.size)
    if not space.admits(memory, key, value):
        return replies.OUT_OF_MEMORY
    if key is None:
        space.new_string(name, value)
    else:
        space.replace_value(key, value)
    space.event("$", event, name)
    return None


def increase(space: Keyspace, command: Increase) -> Reply:
    key = space.take(command.key)
    if key is not None and not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    if (value := 0 if key is None else integer_of(key)) is None:
        return replies.NOT_AN_INTEGER
    value += command.by
    if not -I64_MAX - 1 <= value <= I64_MAX:
        return replies.OVERFLOW
    return _change(space, command.key, key, b"%d" % value, "incrby") or value


def increase_float(space: Keyspace, command: IncreaseFloat) -> Reply:
    key = space.take(command.key)
    if key is not None and not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    terms = (b"0" if key is None else key.part(0, FLOAT_BYTES_MAX + 1), command.by)
    if not all(map(is_float, terms)) or (value := float_sum(*terms)) is None:
        return replies.NOT_A_FLOAT
    return _change(space, command.key, key, value, "incrbyfloat") or value


def append(space: Keyspace, command: Append) -> Reply:
    key = space.take(command.key)
    if key is not None and not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    size = len(command.value) + (0 if key is None else key.size)
    if size > MESSAGE_BYTES_MAX:
        return replies.TOO_LONG
    if key is None:
        return _change(space, command.key, None, command.value, "append") or size
    if not space.admits(len(command.value)):
        return replies.OUT_OF_MEMORY
    space.changed(key)
    space.charge(len(command.value))
    key.append(command.value)
    space.event("$", "append", command.key)
    return size


@GROWTH.register
def _value_growth(estimate: Estimate, command: Append | SetString) -> None:
    estimate.forecasts[command.key].size += len(command.value)
