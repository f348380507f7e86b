"""How a command opens a collection, and how its work is estimated.

A write opens its key with `for_adding` or `for_changing`, changes `key.items`, and then calls `changed`. No collection
is empty between two commands.
"""

from __future__ import annotations

from typing import Any, TypeVar

from riverbus import limits
from riverbus._native import Table, size_of
from riverbus.core.ports.results import CREATED
from riverbus.core.state import replies
from riverbus.core.state.keys.estimate import Estimate
from riverbus.core.state.keys.key import COLLECTION_COST, ELEMENT_COST_MAX, CollectionKey, HashKey, SetKey, SortedSetKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ErrorReply

KeyT = TypeVar("KeyT", bound=CollectionKey)
EMPTY: dict[type, Table[Any]] = {kind: kind.new_items() for kind in (HashKey, SetKey, SortedSetKey)}


def for_reading(space: Keyspace, name: bytes, kind: type[KeyT], now_ms: int) -> KeyT | ErrorReply | None:
    key = space.see(name, now_ms)
    return key if key is None or isinstance(key, kind) else replies.WRONG_TYPE


def table_of(space: Keyspace, name: bytes, kind: type[CollectionKey], now_ms: int) -> Table[Any] | ErrorReply:
    """The items of a hash, set or sorted set, for reading. A missing key has none."""
    key = for_reading(space, name, kind, now_ms)
    return key.items if isinstance(key, CollectionKey) else key or EMPTY[kind]


def for_changing(space: Keyspace, name: bytes, kind: type[KeyT]) -> KeyT | ErrorReply | None:
    """For a write that creates no key. If it adds something, it must ask `refusal_to_grow`."""
    key = space.take(name)
    if not isinstance(key, kind):
        return None if key is None else replies.WRONG_TYPE
    if key.epoch != space.store.epoch:
        space.touch(key)
    return key


def for_adding(space: Keyspace, name: bytes, kind: type[KeyT], strings: tuple[object, ...]) -> KeyT | ErrorReply:
    """For a write that may add these strings. A missing key is created, and the caller must fill it."""
    key = space.take(name)
    if isinstance(key, kind):
        if key.epoch != space.store.epoch:
            space.touch(key)
        return refusal_to_grow(space, key, strings) or key
    if key is not None:
        return replies.WRONG_TYPE
    return refusal_to_create(space, name, strings) or create(space, name, kind)


def create(space: Keyspace, name: bytes, kind: type[KeyT]) -> KeyT:
    """A new key, whatever the budget. The caller must fill it."""
    space.changes.append(("", CREATED, name))
    created = kind(name, space.store.epoch, space.index, kind.new_items())
    space.add(created)
    return created


def refusal_to_create(space: Keyspace, name: bytes, strings: tuple[object, ...]) -> ErrorReply | None:
    memory = COLLECTION_COST + len(name) + size_of(strings) + ELEMENT_COST_MAX * len(strings)
    return None if space.admits(memory) else replies.OUT_OF_MEMORY


def refusal_to_grow(space: Keyspace, key: CollectionKey, strings: tuple[object, ...]) -> ErrorReply | None:
    if len(key.items) >= limits.COLLECTION_ELEMENTS_MAX:
        return replies.TOO_MANY_ELEMENTS
    return None if space.admits(size_of(strings) + ELEMENT_COST_MAX * len(strings)) else replies.OUT_OF_MEMORY


def changed(space: Keyspace, key: CollectionKey, event: str) -> None:
    """Accounts for a change of `key.items`, and deletes the key if it is empty."""
    items = key.items
    key.version = space.index
    space.digest += items.digest
    if growth := items.memory - key.charged:
        key.charged += growth
        space.charge(growth)
    if space.wants_events:
        space.event(key.event_class, event, key.name)
    if not items:
        space.remove(key)
        space.event("g", "del", key.name)


# --- estimates --------------------------------------------------------------------------------------------------------


def note_growth(estimate: Estimate, name: bytes, strings: tuple[object, ...]) -> None:
    coming = estimate.forecasts[name]
    coming.entries += len(strings)
    coming.size += size_of(strings)


def expected_length(estimate: Estimate, name: bytes) -> int:
    key = estimate.expect(name)
    return key.elements + key.coming.entries


def read_work(estimate: Estimate, name: bytes, count: int | None = None) -> int:
    """The work of returning so many elements of average size, or all."""
    key = estimate.expect(name)
    length, size = key.elements + key.coming.entries, key.size + key.coming.size
    count = length if count is None else min(count, length)
    return count // limits.READ_ELEMENTS_PER_WRITE + size * count // max(1, length) // estimate.unit_bytes
