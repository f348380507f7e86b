"""Implements PFADD, PFCOUNT and PFMERGE on Redis-compatible HyperLogLog strings (native/src/strings/hyperloglog.rs)."""

from __future__ import annotations

from riverbus._native import HLL_BYTES_MAX, hll_add, hll_count, hll_is_valid, hll_merge
from riverbus.commands import HLL_WORK, PfAdd, PfCount, PfMerge
from riverbus.core.loop.steps import Steps
from riverbus.core.state import replies
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import Key, StringKey
from riverbus.messages import OK, ErrorReply, Reply

_NOT_VALID = ErrorReply("WRONGTYPE Key is not a valid HyperLogLog string value.")
_DAMAGED = ErrorReply("INVALIDOBJ Corrupted HLL object detected")
_STEP_VALUES = 64  # that PFCOUNT merges in one step
_VALUE_US = 5 * HLL_WORK


def _values_of(keys: list[Key | None]) -> list[bytes] | ErrorReply:
    """Returns the HyperLogLogs of the keys that exist, or an error if one holds something else.

    A string that is too long is cut where it is still too long, so the work is bounded.
    """
    values = []
    for key in filter(None, keys):
        if not isinstance(key, StringKey):
            return replies.WRONG_TYPE
        values.append(key.part(0, HLL_BYTES_MAX + 1))
        if not hll_is_valid(values[-1]):
            return _NOT_VALID
    return values


def pfadd(space: BaseKeyspace, command: PfAdd) -> Reply:
    key = space.take(command.key)
    if isinstance(old := _values_of([key]), ErrorReply):
        return old
    try:
        value = hll_add(old[0] if old else None, command.elements)
    except ValueError:
        return _DAMAGED
    if value is None:
        return 0
    return 1 if space.put_string(command.key, key, value, "pfadd") else space.store.refusal


def pfmerge(space: BaseKeyspace, command: PfMerge) -> Reply:
    keys = [space.take(name) for name in command.keys]
    if isinstance(values := _values_of(keys), ErrorReply):
        return values
    space.work += HLL_WORK * len(keys)
    try:
        value = hll_merge(None, values) if keys[0] is None else hll_merge(values[0], values[1:])
    except ValueError:
        return _DAMAGED
    return OK if space.put_string(command.keys[0], keys[0], value, "pfadd") else space.store.refusal


def pfcount(space: BaseKeyspace, command: PfCount, now_ms: int) -> Reply:
    if isinstance(values := _values_of([space.use(name, now_ms) for name in command.keys]), ErrorReply):
        return values
    if len(command.keys) > 1 and values:
        return _count_union(values)
    try:
        return hll_count(values[0]) if values else 0
    except ValueError:
        return _DAMAGED


def _count_union(values: list[bytes]) -> Steps:
    union = hll_merge(None, [])
    for at in range(0, len(values), _STEP_VALUES):
        some = values[at : at + _STEP_VALUES]
        try:
            union = hll_merge(union, some)
        except ValueError:
            return _DAMAGED
        yield _VALUE_US * len(some)
    return hll_count(union)
