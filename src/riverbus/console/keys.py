"""A page of a database's keys: the report `keys`. It reads the pages that SCAN reads (core/state/scanning.py).

Unlike that of SCAN, its cursor has a name, so a page can end at any key. It ends when it is full or has used up its
time, however few keys have matched. A key that exists during a whole search is found exactly once, at any node.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from riverbus.commands.databases import stored_name
from riverbus.console.channels import WILDCARDS, database_of
from riverbus.core.delivery.reports import Given, limit_of, name_of_text, text_of
from riverbus.core.local.state import keyspace_of, machine_of, machines_of, read_time_ms
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import literal
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.observe.health import data_status
from riverbus.core.ports.queries import KeyCount
from riverbus.core.state.keys.commands import idle_seconds
from riverbus.core.state.keys.key import NO_EXPIRY, CollectionKey, Key, StreamKey
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.scanning import Selection, position_after
from riverbus.limits import BYTES_PER_US, CHANNEL_BYTES_MAX, KEY_PAGE_BYTES, KEY_SEARCH_US, STORED_PREFIX_BYTES
from riverbus.quoting import echoed
from riverbus.wire.redis.parsing import CommandError, checked_pattern

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry

TYPES = ("string", "hash", "set", "zset", "list", "stream")
_CURSOR = re.compile(r"([0-9]{1,5})-([0-9]{1,5})-((?:[0-9a-f]{2})*)")
_CURSOR_NAME_BYTES_MAX = STORED_PREFIX_BYTES + CHANNEL_BYTES_MAX + 1
_SORT_US, _SUMMARY_US = 2, 15  # for each key that is found


class Summary(msgspec.Struct):
    name: str
    type: str
    length: int  # of a string in bytes; otherwise its elements or entries
    bytes: int  # as MEMORY USAGE
    ttl_ms: int | None
    idle_s: int  # as OBJECT IDLETIME


class _Cursor(NamedTuple):
    """A shard, and a `Position` in it."""

    shard: int
    partition: int = 0
    name: bytes = b""

    def __str__(self) -> str:
        return f"{self.shard}-{self.partition}-{self.name.hex()}"


def find(registry: Registry, given: Given) -> Task[object]:
    """Returns a page of the keys that match a search, each as a `Summary`.

    It takes `database`; `match`: a part of the name, or a pattern with `*`, `?` or `[`; `type`; `cursor`; `limit`.

    `next`: the cursor of the next page. `databases`: the number of keys in each that has any.
    """
    database = database_of(given)
    names, following = yield from find_names(registry, given, database, _type_of(given), _pattern_of(given))
    found = []
    for name in names:
        found.append((yield from fetching(registry.reads.volume, partial(_summary, registry, name, database))))
        yield _SUMMARY_US + len(name) // BYTES_PER_US
    sizes = {number: count for number, (count, _) in data_status(machines_of(registry)).keys.items()}
    return {"keys": [*filter(None, found)], "next": following, "databases": sizes}


def find_names(
    registry: Registry, given: Given, database: int, wanted_type: str, pattern: bytes
) -> Task[tuple[list[bytes], str | None]]:
    """Returns the sorted names of the page that `cursor` and `limit` ask for, and the cursor of the next one."""
    limit = limit_of(given)
    shards = len(registry.backend.view.shards)
    names: list[bytes] = []
    following, spent_us, size = None, 0, 0
    for step in _walk(registry, _cursor_of(given, shards), database, wanted_type, pattern):
        if isinstance(step, int):
            spent_us += step
            yield step
            continue
        name, after = step
        if name is not None:
            names.append(name)
            size += len(name)
        if len(names) == limit or size >= KEY_PAGE_BYTES or (name is None and spent_us >= KEY_SEARCH_US):
            following = str(after)
            break
    return sorted(names), following


def _walk(
    registry: Registry, start: _Cursor, database: int, wanted_type: str, pattern: bytes
) -> Iterator[int | tuple[bytes | None, _Cursor]]:
    """The names that are wanted, each with the cursor behind it. None marks the end of a page of the scan.

    A number is the cost of a step, which the caller must yield.
    """
    for shard in registry.backend.view.shards[start.shard :]:
        if not registry.backend.query(shard, KeyCount(database)):
            continue
        selection = Selection(database, pattern, read_time_ms(registry, shard))
        scanner = selection.scanner(partial(keyspace_of, registry, shard))
        if shard == start.shard:
            scanner.position = start.partition, start.name
        while scanner.has_more:
            keys = yield from scanner.next_page()
            by_name = yield from selection.among(keys)
            names = selection.as_shown(by_name, wanted_type.encode() or None)
            ordered = sorted([(position_after(by_name[stored_name(name, database)]), name) for name in names])
            yield _SORT_US * len(names)
            for position, name in ordered:
                yield name, _Cursor(shard, *position)
            yield None, _Cursor(shard, *scanner.position) if scanner.has_more else _Cursor(shard + 1)


def _summary(registry: Registry, name: bytes, database: int) -> Summary | None:
    """Describes a key, or returns None if it has gone meanwhile."""
    machine, key, now_ms = look_up(registry, stored_name(name, database))
    return None if key is None else summary_of(machine, key, name, now_ms)


def look_up(registry: Registry, stored: bytes) -> tuple[StateMachine, Key | None, int]:
    """The key as a read sees it, with its shard and the time of that read. It may need the disk."""
    machine, now_ms = machine_of(registry, stored), read_time_ms(registry, registry.backend.shard_of(stored))
    return machine, machine.keyspace.see(stored, now_ms), now_ms


def summary_of(machine: StateMachine, key: Key, name: bytes, now_ms: int) -> Summary:
    if isinstance(key, StreamKey):
        length = machine.length(key.log_name)
    else:
        length = len(key.items) if isinstance(key, CollectionKey) else key.size
    ttl_ms = None if key.expire_ms == NO_EXPIRY else key.expire_ms - now_ms
    size = machine.key_bytes(key.name, now_ms) or 0
    return Summary(text_of(name), key.type_name, length, size, ttl_ms, idle_seconds(machine.keyspace, key, now_ms))


# --- what is asked. Each raises ValueError ----------------------------------------------------------------------------


def _pattern_of(given: Given) -> bytes:
    try:
        wanted = checked_pattern(name_of_text(given.get("match", "")))
    except CommandError as error:
        raise ValueError(str(error).removeprefix("ERR ")) from None
    return wanted if WILDCARDS.intersection(wanted) else b"*%b*" % literal(wanted)


def _type_of(given: Given) -> str:
    if (wanted := given.get("type", "")) and wanted not in TYPES:
        raise ValueError(f"type must be one of {', '.join(TYPES)}, got {echoed(wanted)}")
    return wanted


def _cursor_of(given: Given, shards: int) -> _Cursor:
    if found := _CURSOR.fullmatch(given.get("cursor") or str(_Cursor(0))):
        cursor = _Cursor(int(found[1]), int(found[2]), bytes.fromhex(found[3]))
        if cursor.shard <= shards and cursor.partition < PARTITIONS and len(cursor.name) <= _CURSOR_NAME_BYTES_MAX:
            return cursor
    raise ValueError(f"cursor must be the `next` of an earlier page of keys, got {echoed(given.get('cursor'))}")
