"""Implements the hash commands, with the same replies as Redis 7.2."""

from __future__ import annotations

from itertools import chain

from riverbus import commands
from riverbus._native import Table
from riverbus.commands.bounds import I64_MAX, I64_MIN
from riverbus.core.state import replies
from riverbus.core.state.collections import common
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.commands import FLOAT_BYTES_MAX, float_sum, is_float, parse_integer
from riverbus.core.state.keys.key import HashKey
from riverbus.messages import OK, ErrorReply, Fields, Reply

_NOT_AN_INTEGER = ErrorReply("ERR hash value is not an integer")
_NOT_A_FLOAT = ErrorReply("ERR hash value is not a float")
_INFINITE_INCREMENT = ErrorReply("ERR value is NaN or Infinity")
_INFINITE_SUM = ErrorReply("ERR increment would produce NaN or Infinity")


# --- writes -----------------------------------------------------------------------------------------------------------


def hset(space: BaseKeyspace, command: commands.HSet) -> Reply:
    name, pairs, verb = command
    key = common.for_adding(space, name, HashKey, pairs) or common.create(space, name, HashKey)
    if not isinstance(key, HashKey):
        return key
    added = key.items.update(pairs)
    common.changed(space, key, "hset")
    return added if verb == "hset" else OK


def _set(space: BaseKeyspace, name: bytes, field: bytes, value: bytes, event: str) -> ErrorReply | None:
    key = common.for_adding(space, name, HashKey, (field, value)) or common.create(space, name, HashKey)
    if not isinstance(key, HashKey):
        return key
    key.items.set(field, value)
    common.changed(space, key, event)
    return None


def hsetnx(space: BaseKeyspace, command: commands.HSetNx) -> Reply:
    fields = common.fields_before_write(space, command.key)
    if isinstance(fields, ErrorReply):
        return fields
    return 0 if command.field in fields else _set(space, *command, "hset") or 1


def _number(space: BaseKeyspace, name: bytes, field: bytes) -> bytes | ErrorReply:
    """Returns a hash field's value for HINCRBY or HINCRBYFLOAT: "0" if it is missing, or WRONGTYPE.

    A value that is too long for a number is not copied, and comes back empty.
    """
    fields = common.fields_before_write(space, name)
    if isinstance(fields, ErrorReply):
        return fields
    text = fields.get(field) if fields.value_size(field) <= FLOAT_BYTES_MAX else b""
    return b"0" if text is None else text


def hincrby(space: BaseKeyspace, command: commands.HIncrBy) -> Reply:
    name, field, increment = command
    if isinstance(text := _number(space, name, field), ErrorReply):
        return text
    if (number := parse_integer(text)) is None:
        return _NOT_AN_INTEGER
    if not I64_MIN <= (total := number + increment) <= I64_MAX:
        return replies.OVERFLOW
    return _set(space, name, field, b"%d" % total, "hincrby") or total


def _is_infinity(text: bytes) -> bool:
    return text.lower() in (b"inf", b"+inf", b"-inf", b"infinity", b"+infinity", b"-infinity")


def hincrbyfloat(space: BaseKeyspace, command: commands.HIncrByFloat) -> Reply:
    name, field, increment = command
    if not is_float(increment):
        return _INFINITE_INCREMENT if _is_infinity(increment) else replies.NOT_A_FLOAT
    if isinstance(text := _number(space, name, field), ErrorReply):
        return text
    if not is_float(text):
        return _INFINITE_SUM if _is_infinity(text) else _NOT_A_FLOAT
    if (total := float_sum(text, increment)) is None:
        return _INFINITE_SUM
    return _set(space, name, field, total, "hincrbyfloat") or total


# --- reads ------------------------------------------------------------------------------------------------------------


def hgetall(space: BaseKeyspace, command: commands.HGetAll, now_ms: int) -> Reply:
    if isinstance(fields := common.table_of(space, command.key, HashKey, now_ms), ErrorReply):
        return fields
    if command.command == "hgetall":
        return common.listing(fields, Table.flat, 0, len(fields), Fields)
    return common.listing(fields, Table.names if command.command == "hkeys" else Table.values, 0, len(fields))


def hstrlen(space: BaseKeyspace, command: commands.HStrLen, now_ms: int) -> Reply:
    fields = common.table_of(space, command.key, HashKey, now_ms)
    return fields if isinstance(fields, ErrorReply) else fields.value_size(command.field)


def hscan(space: BaseKeyspace, command: commands.HScan, now_ms: int) -> Reply:
    if isinstance(fields := common.table_of(space, command.key, HashKey, now_ms), ErrorReply):
        return fields
    return common.scan_page(command, fields, lambda page: list(chain.from_iterable(page)))
