"""Detects whether keys have been created or deleted since a script listed or counted them.

A script's writes commit only if the versions (*stamps*) of everything that it read are unchanged (stamps.py). The stamp
of a listing is stored under a *listing name*, which encodes a database and a pattern, and which cannot collide with a
key's name. A listing can therefore be logged, reserved and locked in the same way as a key.

The stamp consists of the partitions that the script read, and a digest of the matching names and their types. For
DBSIZE, the stamp is the key count. Each replica validates a stamp by listing the partitions again, so a shard stores
nothing for these stamps and other writes incur no extra cost.
"""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from zlib import crc32

from xxhash import xxh3_64_intdigest

from riverbus.commands import OTHERS
from riverbus.core.loop.steps import Task
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.scanning import Listed, Selection, spans_of
from riverbus.limits import DATABASES, STORED_PREFIX_BYTES

_LISTED = [OTHERS + b"%02d*" % database for database in range(DATABASES)]
_COUNTED = [OTHERS + b"%02d#" % database for database in range(DATABASES)]
_DATABASE_OF = {prefix: database for some in (_LISTED, _COUNTED) for database, prefix in enumerate(some)}
_MASK_BYTES = PARTITIONS // 8
_NUMBER_BYTES = 8


def listing_name(database: int, pattern: bytes | None) -> bytes:
    """Returns the name that stands for the keys which match a pattern, or with None for their number."""
    return _COUNTED[database] + b"*" if pattern is None else _LISTED[database] + pattern


def is_listing_name(name: bytes) -> bool:
    return name[:STORED_PREFIX_BYTES] in _DATABASE_OF


def split_listing_name(name: bytes) -> tuple[int, bytes]:
    """Returns the database and the pattern of the keys that a listing name covers."""
    return _DATABASE_OF[name[:STORED_PREFIX_BYTES]], name[STORED_PREFIX_BYTES:]


def count_stamp(space: Keyspace, database: int) -> bytes:
    return space.sizes(database)[0].to_bytes(_NUMBER_BYTES)


class ListedPartitions:
    """Collects the stamp of one pattern."""

    def __init__(self) -> None:
        self._mask = 0  # a bit for each partition that was read
        self._digests: dict[int, int] = {}  # of those with matching keys
        self._sum = 0

    def add(self, span: range, listed: Listed) -> bool:
        """Adds the keys of a span. False if one of its partitions was read before, and had other keys."""
        digests: Counter[int] = Counter()
        for name, key in listed.items():
            digests[crc32(name) % PARTITIONS] += xxh3_64_intdigest(b"%b %b" % (key.type_name.encode(), name))
        is_unchanged = True
        for partition in {*digests, *filter(self._digests.__contains__, span)}:
            was_read = self._mask >> partition & 1
            if was_read:
                is_unchanged &= self._digests.get(partition) == digests[partition]
            else:
                self._digests[partition] = digests[partition]
                self._sum += digests[partition]
        self._mask |= (1 << span.stop) - (1 << span.start)
        return is_unchanged

    @property
    def stamp(self) -> bytes:
        return self._mask.to_bytes(_MASK_BYTES) + (self._sum % 2**64).to_bytes(_NUMBER_BYTES)


def is_listing_current(space: Keyspace, name: bytes, stamp: bytes, now_ms: int) -> Task[bool]:
    """True if the shard still has the keys that a stamp stands for. An empty stamp is always current."""
    database, pattern = split_listing_name(name)
    if name == listing_name(database, None):
        return count_stamp(space, database).startswith(stamp)
    if len(stamp) != _MASK_BYTES + _NUMBER_BYTES:
        return not stamp
    selection = Selection(database, pattern, now_ms)
    found = ListedPartitions()
    start = 0
    bits = f"{int.from_bytes(stamp[:_MASK_BYTES]):0{PARTITIONS}b}"
    for bit, run in groupby(reversed(bits)):
        partitions = range(start, start + len(list(run)))
        start = partitions.stop
        for span in spans_of(space, partitions) if bit == "1" else ():
            listed = yield from selection.in_span(space, span)
            found.add(span, listed)
            yield len(listed)
    return found.stamp == stamp
