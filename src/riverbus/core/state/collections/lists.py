"""Implements the list commands, with the same replies as Redis 7.2."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus._native import Deque
from riverbus.commands import LIndex, LInsert, ListMove, ListPop, ListPush, LPos, LRange, LRem, LSet, LTrim
from riverbus.core.loop.steps import LazyArray, costing, streamed
from riverbus.core.model.levels import MEASURED_WORK
from riverbus.core.state import replies
from riverbus.core.state.collections import common
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import ListKey
from riverbus.costs import COMPARED_PER_US
from riverbus.messages import NULL_ARRAY, OK, ErrorReply, Reply

_OUT_OF_RANGE = ErrorReply("ERR index out of range")
_COMPARED_PER_WRITE = 256  # to search so many elements takes as long as a small write
_SEARCHED_PER_STEP = 16_384


def _span(length: int, start: int, stop: int) -> range:
    """Returns the indexes of a Redis range, whose ends are included and may be negative."""
    return range(length)[start : None if stop == -1 else stop + 1] or range(0)


def _index(items: Deque, position: int) -> int | None:
    return position % len(items) if -len(items) <= position < len(items) else None


# --- writes -----------------------------------------------------------------------------------------------------------


def push(space: BaseKeyspace, command: ListPush) -> Reply:
    name, elements, event = command
    if event in ("lpushx", "rpushx"):
        if space.take(name) is None:
            return 0
        event = event[:-1]
    key = common.for_adding(space, name, ListKey, elements) or common.create(space, name, ListKey)
    if not isinstance(key, ListKey):
        return key
    length = key.items.push(elements, event == "lpush")
    common.changed(space, key, event)
    return length


def take(space: BaseKeyspace, key: ListKey, count: int, is_left: bool) -> list[bytes] | ErrorReply:
    """Pops up to `count` elements, unless they are too many for one step or one reply."""
    items = key.items
    count = min(count, len(key.items))
    first = 0 if is_left else len(items) - count
    if count > 1 and common.is_too_much_to_pop(space, items, first, count):
        return replies.pop_too_large(space.level)
    if popped := items.pop(count, is_left):
        common.changed(space, key, "lpop" if is_left else "rpop")
    return popped


def pop(space: BaseKeyspace, command: ListPop) -> Reply:
    name, limit, word = command
    key = common.for_changing(space, name, ListKey)
    if not isinstance(key, ListKey):
        return key or (None if limit is None else NULL_ARRAY)
    popped = take(space, key, 1 if limit is None else limit, word == "lpop")
    return popped[0] if limit is None else popped


def move(space: BaseKeyspace, command: ListMove) -> Reply:
    """Moves an element from one list to another, and returns it."""
    source = common.for_changing(space, command.key, ListKey)
    if not isinstance(source, ListKey):
        return source
    # The element's memory is counted already.
    target = common.for_adding(space, command.new_key, ListKey, ()) or common.create(space, command.new_key, ListKey)
    if not isinstance(target, ListKey):
        return target
    from_left = command.from_end == "left"
    to_left = command.to_end == "left"
    [element] = source.items.pop(1, from_left)
    target.items.push((element,), to_left)
    common.changed(space, target, "lpush" if to_left else "rpush")
    common.changed(space, source, "lpop" if from_left else "rpop")
    return element


def linsert(space: BaseKeyspace, command: LInsert) -> Reply:
    key = common.for_changing(space, command.key, ListKey)
    if not isinstance(key, ListKey):
        return key or 0
    space.work += len(key.items) // _COMPARED_PER_WRITE
    if not (found := key.items.find(command.pivot, False, 0, 1, 0)):
        return -1
    if isinstance(refusal := common.for_adding(space, command.key, ListKey, (command.element,)), ErrorReply):
        return refusal
    key.items.insert(found[0] + command.is_after, command.element)
    common.changed(space, key, "linsert")
    return len(key.items)


def lset(space: BaseKeyspace, command: LSet) -> Reply:
    key = common.for_changing(space, command.key, ListKey)
    if not isinstance(key, ListKey):
        return key or replies.NO_SUCH_KEY
    if (at := _index(key.items, command.position)) is None:
        return _OUT_OF_RANGE
    growth = len(command.element) - key.items.measure(at, at + 1, 1)[1]
    if growth > 0 and not space.admits(key.name, growth):
        return space.store.refusal
    key.items.set(at, command.element)
    common.changed(space, key, "lset")
    return OK


def lrem(space: BaseKeyspace, command: LRem) -> Reply:
    key = common.for_changing(space, command.key, ListKey)
    if not isinstance(key, ListKey):
        return key or 0
    space.work += len(key.items) // _COMPARED_PER_WRITE
    if removed := key.items.remove(command.element, command.limit):
        common.changed(space, key, "lrem")
    return removed


def ltrim(space: BaseKeyspace, command: LTrim) -> Reply:
    """Cuts a list down to a range. As in Redis, it counts as a change even if it removes nothing."""
    key = common.for_changing(space, command.key, ListKey)
    if not isinstance(key, ListKey):
        return key or OK
    kept = _span(len(key.items), command.start, command.stop)
    key.items.remove_slice(kept.stop, len(key.items))
    key.items.remove_slice(0, kept.start)
    common.changed(space, key, "ltrim")
    return OK


# --- reads ------------------------------------------------------------------------------------------------------------


def lindex(space: BaseKeyspace, command: LIndex, now_ms: int) -> Reply:
    key = common.for_reading(space, command.key, ListKey, now_ms)
    if not isinstance(key, ListKey):
        return key
    return None if (at := _index(key.items, command.position)) is None else key.items.get(at)


def lrange(space: BaseKeyspace, command: LRange, now_ms: int) -> Reply:
    key = common.for_reading(space, command.key, ListKey, now_ms)
    if not isinstance(key, ListKey):
        return key or []
    span = _span(len(key.items), command.start, command.stop)
    return common.listing(key.items, Deque.values, span.start, span.stop)


def lpos(space: BaseKeyspace, command: LPos, now_ms: int) -> Reply:
    name, element, rank, limit, compared_max = command
    key = common.for_reading(space, name, ListKey, now_ms)
    if not isinstance(key, ListKey):
        return key or (None if limit is None else [])
    compared = min(len(key.items), compared_max or len(key.items))
    may_find_many = limit is not None and min(limit or compared, compared) > _SEARCHED_PER_STEP
    if may_find_many and space.level >= MEASURED_WORK:  # older entries count the whole of too long a reply
        return streamed(LazyArray(_positions(key.items.frozen(), command, compared)))
    found = key.items.find(element, rank < 0, max(0, abs(rank) - 1), 1 if limit is None else limit, compared_max)
    return costing(next(iter(found), None) if limit is None else found, compared // COMPARED_PER_US)


def _positions(items: Deque, command: LPos, compared: int) -> Iterator[list[Reply] | int]:
    """Yields the chunks of a long LPOS and their costs. It cuts what it has searched off `items`, which is a copy."""
    from_right = command.rank < 0
    skipped = max(0, abs(command.rank) - 1)
    wanted = command.limit or compared
    for searched in range(0, compared, _SEARCHED_PER_STEP):
        count = min(_SEARCHED_PER_STEP, compared - searched)
        found = items.find(command.element, from_right, 0, 0, count)
        chosen = found[skipped : skipped + wanted]
        yield count // COMPARED_PER_US
        yield [at if from_right else searched + at for at in chosen]
        skipped = max(0, skipped - len(found))
        wanted -= len(chosen)
        if not wanted:
            return
        start = len(items) - count if from_right else 0
        items.remove_slice(start, start + count)
