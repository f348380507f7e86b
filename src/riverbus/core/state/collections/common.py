"""Provides the code that all collection types share: key lookup, common commands and long reads.

A write command opens its key with `for_adding` or `for_changing`, modifies `key.items`, and then calls `changed`.
`changed` deletes the key if no items remain, so a collection is never empty between two commands.

A long reply is encoded incrementally from an immutable ("frozen") copy of the collection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, TypeAlias, TypeVar

from xxhash import xxh3_64_intdigest

from riverbus import commands, limits
from riverbus._native import Deque, Table, size_of
from riverbus.core.loop.steps import LazyArray, Wrap, costing, streamed
from riverbus.core.model.glob import Glob
from riverbus.core.model.sizes import popped_elements_max
from riverbus.core.ports.results import CREATED
from riverbus.core.state import replies
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.commands import delete_if_there
from riverbus.core.state.keys.key import (
    COLLECTION_COST,
    ELEMENT_COST_MAX,
    CollectionKey,
    HashKey,
    ListKey,
    SetKey,
    SortedSetKey,
    StreamKey,
)
from riverbus.limits import CHUNK_ELEMENTS, ELEMENT_CHUNK_BYTES, SCAN_KEYS_MAX, SCAN_MATCH_US_MAX
from riverbus.messages import Couples, ErrorReply, Reply

KeyT = TypeVar("KeyT", bound=CollectionKey)
EMPTY: dict[type, Table[Any]] = {kind: kind.new_items() for kind in (HashKey, SetKey, SortedSetKey)}
Items: TypeAlias = Table[Any] | Deque
Read: TypeAlias = Callable[[Any, int, int], list[Any]]  # a method of `Items` that reads a range
Page: TypeAlias = list[tuple[bytes, Any]]

_PATTERN_TOO_SLOW = ErrorReply("ERR the pattern is too complex for so long an element: shorten it, or use only *")
_PAGE_US = SCAN_MATCH_US_MAX // 4
_REMOVAL_EVENTS: dict[type, str] = {HashKey: "hdel", SetKey: "srem", SortedSetKey: "zrem"}
_KINDS: dict[type, type[CollectionKey]] = {
    **dict.fromkeys((commands.HDel, commands.HExists, commands.HGet, commands.HLen, commands.HMGet), HashKey),
    **dict.fromkeys((commands.SCard, commands.SIsMember, commands.SRandMember, commands.SRem), SetKey),
    **dict.fromkeys((commands.ZCard, commands.ZMScore, commands.ZRem, commands.ZScore), SortedSetKey),
    commands.HRandField: HashKey,
    commands.ZRandMember: SortedSetKey,
    commands.LLen: ListKey,
}


def for_reading(space: BaseKeyspace, name: bytes, kind: type[KeyT], now_ms: int) -> KeyT | ErrorReply | None:
    """Returns a collection's key for a read, None if it is missing, or WRONGTYPE."""
    key = space.use(name, now_ms)
    return key if key is None or isinstance(key, kind) else replies.WRONG_TYPE


def table_of(space: BaseKeyspace, name: bytes, kind: type[CollectionKey], now_ms: int) -> Table[Any] | ErrorReply:
    """Returns the items of a hash, set or sorted set, for reading. A missing key has none."""
    key = space.use(name, now_ms)
    return key.items if type(key) is kind else EMPTY[kind] if key is None else replies.WRONG_TYPE


def fields_before_write(space: BaseKeyspace, name: bytes) -> Table[bytes] | ErrorReply:
    """Returns the fields of a hash for a write that depends on them. That is neither a hit nor a miss."""
    key = space.see(name, space.entry.time_ms - space.entry.lag_ms)
    return key.items if type(key) is HashKey else EMPTY[HashKey] if key is None else replies.WRONG_TYPE


def for_changing(space: BaseKeyspace, name: bytes, kind: type[KeyT]) -> KeyT | ErrorReply | None:
    """Returns an existing collection's key for a write, None if it is missing, or WRONGTYPE.

    If it adds something, it must ask `for_adding` too.
    """
    key = space.take(name)
    if not isinstance(key, kind):
        return None if key is None else replies.WRONG_TYPE
    if key.epoch != space.store.epoch:
        space.touch(key)
    return key


def for_adding(
    space: BaseKeyspace, name: bytes, kind: type[KeyT], strings: tuple[object, ...]
) -> KeyT | ErrorReply | None:
    """Returns a collection's key for a write that may add these strings, or the write's refusal.

    None: there is no key, but room to `create` it.
    """
    key = space.take(name)
    store = space.store
    memory = size_of(strings) + ELEMENT_COST_MAX * len(strings)
    if key is None:
        memory += COLLECTION_COST + len(name)
    elif type(key) is not kind:
        return replies.WRONG_TYPE
    else:
        if key.epoch != store.epoch:
            space.touch(key)
        if len(key.items) >= limits.COLLECTION_ELEMENTS_MAX:
            return replies.TOO_MANY_ELEMENTS
    if not (store.fits(name, memory) or space.admits(name, memory)):
        return space.store.refusal
    return key


def create(space: BaseKeyspace, name: bytes, kind: type[KeyT]) -> KeyT:
    """Creates an empty collection, whatever the budget. The caller must fill it."""
    space.entry.changes.append(("", CREATED, name))
    created = kind(name, space.store.epoch, space.entry.index, kind.new_items())
    space.add(created)
    return created


def changed(space: BaseKeyspace, key: CollectionKey, event: str) -> None:
    """Accounts for a change of `key.items`, and deletes the key if it is empty."""
    items = key.items
    key.version = space.entry.index
    space.entry.digest += items.digest
    if growth := items.memory - key.charged:
        key.charged += growth
        space.store.charge_keys(key.name, growth)
    if space.entry.wants_events:
        space.event(key.event_class, event, key.name)
    if not items:
        space.leave(key)
        if space.entry.wants_events:
            space.event("g", "del", key.name)


def store(space: BaseKeyspace, name: bytes, kind: type[CollectionKey], items: Items, event: str) -> Reply:
    """Replaces a key of any type, and its expiry, by these items. Returns their number. Without any, the key goes."""
    if not items:
        delete_if_there(space, name)
        return 0
    old = space.take(name)
    growth = COLLECTION_COST + len(name) + items.memory - (0 if old is None or type(old) is StreamKey else old.memory)
    if growth > 0 and not space.admits(name, growth):
        return space.store.refusal
    key = kind(name, space.store.epoch, space.entry.index, items)
    if old is None:
        space.add(key)
    else:
        space.remove(old)
        space.adopt(key)
    space.entry.changes.append(("", CREATED, name))
    changed(space, key, event)
    return len(items)


def is_too_much_to_pop(space: BaseKeyspace, items: Items, start: int, count: int) -> bool:
    """True if these consecutive elements are too many for one step, or too large for one reply."""
    is_too_many = count > popped_elements_max(space.level)
    return is_too_many or items.measure(start, start + count, limits.POPPED_BYTES_MAX)[0] < count


# --- commands ---------------------------------------------------------------------------------------------------------


def remove(space: BaseKeyspace, command: commands.HDel | commands.SRem | commands.ZRem) -> Reply:
    name, names = command
    key = for_changing(space, name, _KINDS[type(command)])
    if not isinstance(key, CollectionKey):
        return key or 0
    if removed := key.items.remove(names):
        changed(space, key, _REMOVAL_EVENTS[type(key)])
    return removed


def length_of(
    space: BaseKeyspace, command: commands.HLen | commands.SCard | commands.ZCard | commands.LLen, now_ms: int
) -> Reply:
    key = for_reading(space, command.key, _KINDS[type(command)], now_ms)
    return 0 if key is None else key if isinstance(key, ErrorReply) else len(key.items)


def contains(space: BaseKeyspace, command: commands.HExists | commands.SIsMember, now_ms: int) -> Reply:
    table = table_of(space, command.key, _KINDS[type(command)], now_ms)
    return table if isinstance(table, ErrorReply) else int(command[1] in table)


def value_of(space: BaseKeyspace, command: commands.HGet | commands.ZScore, now_ms: int) -> Reply:
    table = table_of(space, command.key, _KINDS[type(command)], now_ms)
    return table if isinstance(table, ErrorReply) else table.get(command[1])


def values_of(space: BaseKeyspace, command: commands.HMGet | commands.ZMScore, now_ms: int) -> Reply:
    table = table_of(space, command.key, _KINDS[type(command)], now_ms)
    if isinstance(table, ErrorReply):
        return table
    names = command[1]
    is_one_chunk = len(names) <= CHUNK_ELEMENTS and len(names) * table.size < ELEMENT_CHUNK_BYTES
    return list(map(table.get, names)) if is_one_chunk else gathered(map(table.frozen().get, names))


def random_picks(
    space: BaseKeyspace, command: commands.HRandField | commands.SRandMember | commands.ZRandMember, now_ms: int
) -> Reply:
    """Answers HRANDFIELD, SRANDMEMBER and ZRANDMEMBER. Without `picks` the reply is one name, and no array."""
    key = for_reading(space, command.key, _KINDS[type(command)], now_ms)
    picks = command.picks
    seed = command.seed
    with_values = not isinstance(command, commands.SRandMember) and command[2]
    if not isinstance(key, CollectionKey):
        return key or (None if picks is None else [])
    items: Table[Any] = key.items
    if picks is None:
        [rank] = random_ranks(len(items), 1, seed)
        return items.names(rank, rank + 1)[0]
    read: Read = Table.pairs if with_values else Table.names
    wrap: Wrap = Couples if with_values else None
    if picks >= len(items):
        return listing(items, read, 0, picks, wrap)
    frozen = items.frozen()
    picked = (read(frozen, rank, rank + 1)[0] for rank in random_ranks(len(items), picks, seed))
    return gathered(picked, wrap, limits.WORK_US)


# --- reads of many elements -------------------------------------------------------------------------------------------


def listing(items: Items, read: Read, start: int, stop: int, wrap: Wrap = None, is_reversed: bool = False) -> Reply:
    """Returns the elements of a range, or a task if they are many."""
    count = min(stop, len(items)) - start
    is_light = count <= CHUNK_ELEMENTS and (
        items.size <= ELEMENT_CHUNK_BYTES or items.measure(start, stop, ELEMENT_CHUNK_BYTES)[0] >= count
    )
    if not is_light:
        return streamed(LazyArray(chunks_of(items.frozen(), read, start, start + count, is_reversed), wrap))
    found = read(items, start, stop)
    if is_reversed:
        found.reverse()
    return found if wrap is None else wrap(found)


def chunks_of(items: Items, read: Read, start: int, stop: int, is_reversed: bool = False) -> Iterator[list[Any]]:
    """Yields a range of a frozen container, in lists of bounded length and size."""
    step = -1 if is_reversed else 1
    for at in range(start, stop, CHUNK_ELEMENTS)[::step]:
        first = at
        end = min(at + CHUNK_ELEMENTS, stop)
        ranges = []
        while count := items.measure(first, end, ELEMENT_CHUNK_BYTES)[0]:
            ranges.append((first, first + count))
            first += count
        for each in ranges[::step]:
            yield read(items, *each)[::step]


def gathered(found: Iterable[Reply], wrap: Wrap = None, each_us: int = 0) -> Reply:
    """Returns an array of elements that are read one by one from a frozen container, or a task for many."""
    rest = iter(found)
    first = _chunk(rest)
    second = _chunk(rest)
    if not second:
        reply = first if wrap is None else wrap(first)
        return costing(reply, each_us * len(first)) if each_us else reply
    chunks = chain((first, second), iter(lambda: _chunk(rest), []))
    return streamed(LazyArray(chain.from_iterable((chunk, each_us * len(chunk)) for chunk in chunks), wrap))


def _chunk(found: Iterator[Reply]) -> list[Reply]:
    """Takes the next elements, up to the length or the size of a chunk."""
    chunk, size = [], 0
    for each in found:
        chunk.append(each)
        size += size_of((each,))
        if size >= ELEMENT_CHUNK_BYTES or len(chunk) == CHUNK_ELEMENTS:
            break
    return chunk


def random_ranks(length: int, count: int, seed: int) -> Iterator[int]:
    """Yields distinct random ranks, by a Fisher-Yates shuffle that stores only what it has moved.

    A negative count allows repeats.
    Log entries depend on the result, and the module `random` may change with Python's version.
    """
    moved: dict[int, int] = {}
    for at in range(-count if count < 0 else min(count, length)):
        number = xxh3_64_intdigest(b"%d %d" % (seed, at))
        if count < 0:
            yield number % length
        else:
            chosen = at + number % (length - at)
            yield moved.get(chosen, chosen)
            moved[chosen] = moved.pop(at, at)


def scan_page(
    command: commands.HScan | commands.SScan | commands.ZScan, items: Table[Any], show: Callable[[Page], list[bytes]]
) -> Reply:
    """Does one call of HSCAN, SSCAN or ZSCAN: returns the next cursor, and what `show` makes of the matches."""
    glob = None if command.pattern is None else Glob(command.pattern)
    cursor, page = items.scan(command.cursor, min(command.limit, SCAN_KEYS_MAX), _page_bytes(glob))
    cost_us = 0
    if glob is not None:
        if glob.cost_us(max((len(name) for name, _ in page), default=0)) > SCAN_MATCH_US_MAX:
            return _PATTERN_TOO_SLOW
        cost_us = len(page) // 2 + glob.cost_us(sum(len(name) for name, _ in page))
        cost_us += limits.WORK_US * sum(map((command.pattern or b"").count, b"*?[\\"))  # to compile it
        page = [pair for pair in page if glob.matches(pair[0])]
    return costing([b"%d" % cursor, show(page)], cost_us)


def _page_bytes(glob: Glob | None) -> int:
    """Returns how many bytes one call of a scan may read. A slow pattern gets fewer."""
    return ELEMENT_CHUNK_BYTES // (1 if glob is None else 1 + glob.cost_us(ELEMENT_CHUNK_BYTES) // _PAGE_US)
