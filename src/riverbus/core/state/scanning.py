"""Iterates over a shard's channels or keys in pages, covering both memory and the on-disk catalog.

Each page reads one range of (partition, name) at a single moment, and the ranges do not overlap. A name that exists
throughout a scan is therefore returned exactly once. This holds even if the name is loaded, evicted or flushed between
two pages, or a snapshot replaces the state.

KEYS, SCAN and RANDOMKEY read through a `Selection`, whose pages skip the records that cannot match. Page boundaries
depend on where the command runs:

- For a standalone command, the boundaries depend on the layout of this node's LSM trees.
- In a transaction or script, replies and costs must depend only on replicated state, because too much work causes the
  transaction to be rejected. Each page is then a *span* of whole partitions, whose width is derived from the number of
  keys.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import chain, filterfalse
from typing import Generic, TypeVar

from riverbus import limits
from riverbus._native import Channel, catalog_partition
from riverbus.commands import APART_PREFIX, OTHERS, Keys, ListKeys, RandomKey, Scan, name_in_database, stored_name
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Steps, Task, slices
from riverbus.core.model.glob import Glob, literal_start
from riverbus.core.model.levels import NARROW_LISTINGS
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.model.slots import PARTITIONS, Position
from riverbus.core.state.channels.prefix_scan import ALL_NAMES, Prefixes, Records, read_records
from riverbus.core.state.channels.store import Store
from riverbus.core.state.keys.key import NO_EXPIRY, Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.costs import CATALOG_RECORD_US, CATALOG_SEEK_US, PASSED_KEYS_PER_US

Item = TypeVar("Item")
Found = TypeVar("Found")
Source = Callable[[], Keyspace]  # the shard's present state
Filter = Callable[[bytes], object] | None
Listed = dict[bytes, Key]  # by stored name. Only names and types stay as they were when the keys were read
_OTHER_DATABASES = tuple(stored_name(b"", database) for database in range(1, limits.DATABASES))
_KEY_BYTES = 8  # about the bytes of framing around a key in a reply


def check_scan(store: Store) -> None:
    """Raises like a lookup if the shard is halfway through an entry, or lacks writes because of damage."""
    if store.is_midway:
        store.refuse_lookup()
    if store.catalog.quarantine is not None:
        store.catalog.quarantine.check_scan()


class Page:
    """One step of a scan: the names from `start` up to `end`. It is valid until the next entry.

    It ends before the partition `stop`, or earlier if it has many records to read, unless it `is_whole`.
    With `of_keys` it has only the keys with these prefixes.
    """

    def __init__(
        self, space: Keyspace, start: Position, stop: int, of_keys: Prefixes | None = None, is_whole: bool = False
    ) -> None:
        store = space.store
        check_scan(store)
        self.space, self.start, self.end = space, start, (stop, b"")
        self.cost_us = 10  # on this node. It grows with what is taken from the page
        self.disk_channels = 0  # that were taken from it, resident or not
        self._prefixes = of_keys or ALL_NAMES
        if of_keys is not None and store.may_have_apart:
            apart = [APART_PREFIX + prefix for prefix in of_keys.wanted if prefix]
            self._prefixes = of_keys._replace(wanted=(*of_keys.wanted, *apart))
        self._records: Records = []
        self._needs_catalog = of_keys is None or (
            space.cataloged and not store.catalog.vacancies.cover(self._prefixes, range(start[0], stop))
        )
        if store.absent and self._needs_catalog:
            self._read(start, stop)
            while is_whole and self.end[0] < stop:
                self._read(self.end, stop)
        self.partitions = range(start[0], self.end[0] + bool(self.end[1]))
        self._is_cut = bool(start[1] or self.end[1])  # within a partition

    @classmethod
    def of_about(cls, space: Keyspace, start: Position, count: int, of_keys: Prefixes | None = None) -> Page:
        """Returns a page that covers about `count` of the shard's names, or fewer of those on disk."""
        store = space.store
        total = store.channels + len(store.tombstones) if of_keys is None else max(space.count, store.catalog.channels)
        width = max(1, count * PARTITIONS // max(1, total))
        return cls(space, start, min(PARTITIONS, start[0] + width), of_keys)

    def _read(self, start: Position, stop: int) -> None:
        catalog = self.space.store.catalog
        records, self.end, effort = read_records(catalog.archive, catalog.channels, self._prefixes, start, stop)
        self._records += records
        self.cost_us += effort

    def _within(self, tables: list[dict[bytes, Item]]) -> list[Item]:
        """Returns the items of a partitioned table that are in this range, and have the prefixes."""
        tables = tables[self.partitions.start : self.partitions.stop]
        if not any(tables):
            return []
        is_cut = self._is_cut
        if not is_cut and self._prefixes == ALL_NAMES:
            return list(chain.from_iterable(map(dict.values, tables)))
        self.cost_us += sum(map(len, tables)) // PASSED_KEYS_PER_US
        wanted, excluded = self._prefixes
        return [
            item
            for number, table in enumerate(tables, self.partitions.start)
            if table
            for name, item in table.items()
            if name.startswith(wanted) and not name.startswith(excluded)
            if not is_cut or self.start <= (number, item.log_name if isinstance(item, StreamKey) else name) < self.end
        ]

    def _on_disk(self, is_wanted: Filter = None) -> list[Channel]:
        store = self.space.store
        records = self._records if is_wanted is None else [each for each in self._records if is_wanted(each[0])]
        resident = () if store.resident is None else self._within(store.resident)
        channels = [*filter(None, resident), *store.catalog.copies(records)]
        self.cost_us += CATALOG_RECORD_US * len(records) + len(resident)
        self.disk_channels += len(channels)
        return channels

    def channels(self, is_wanted: Filter = None) -> list[Channel]:
        """Returns the channels in this range, in memory and on disk.

        Records whose names are not wanted are not decoded. Channels in memory are all there.
        """
        return [*self._within(self.space.store.partitions), *self._on_disk(is_wanted)]

    def keys(self) -> list[Key]:
        space = self.space
        cataloged = map(space.disk_keys.of, self._on_disk()) if self._needs_catalog else ()
        if self._needs_catalog and not self.disk_channels and not self._is_cut:
            space.store.catalog.vacancies.add(self._prefixes, self.partitions)
        keys = [*self._within(space.partitions), *filter(None, cataloged)]
        if not space.store.database_flushes:
            return keys
        self.cost_us += len(keys)
        return [*filterfalse(space.store.flush_of, keys)]


class Scanner(Generic[Found]):
    """Goes through the channels or keys of a shard in steps.

    `take` is a read (loop/cold_reads.py) that gets what is wanted from a page. `prefixes` narrow a scan of keys.
    """

    def __init__(
        self, source: Source, take: Callable[[Page], Found], partition: int = 0, prefixes: Prefixes = ALL_NAMES
    ) -> None:
        self.position: Position = partition, b""
        self._source = source
        self._take = take
        self._of_keys = prefixes if take is Page.keys else None

    @property
    def has_more(self) -> bool:
        return self.position[0] < PARTITIONS

    def next_page(self, count: int = limits.SCAN_NAMES_PER_STEP) -> Task[Found]:
        def read() -> tuple[Found, Position, int]:
            page = Page.of_about(self._source(), self.position, count, self._of_keys)
            return self._take(page), page.end, page.cost_us

        found, self.position, cost_us = yield from fetching(self._source().store.volume, read)
        yield cost_us
        return found


def position_after(key: Key) -> Position:
    """Returns where a scan goes on behind this key."""
    name = key.log_name if isinstance(key, StreamKey) else key.name
    return catalog_partition(name), name + b"\0"


class Selection:
    """Finds the keys of a database that match a pattern, and exist at a given time."""

    def __init__(self, database: int, pattern: bytes, now_ms: int) -> None:
        self.database = database
        self.pattern = pattern
        self._now_ms = now_ms
        self._prefix = stored_name(b"", database)
        start = literal_start(pattern)
        self._start = self._prefix + start
        self._excluded = () if database else _OTHER_DATABASES
        self._glob = None if pattern == start + b"*" else Glob(pattern)

    def scanner(self, source: Source, partition: int = 0) -> Scanner[list[Key]]:
        """Returns a scanner of the keys that may be selected."""
        excluded = self._excluded if source().others else ()
        return Scanner(source, Page.keys, partition, Prefixes((self._start,), excluded))

    def in_span(self, space: Keyspace, span: range) -> Task[Listed]:
        """Returns the selected keys in some partitions, which it reads in one step. All replicas count one cost."""
        excluded = self._excluded if space.level >= NARROW_LISTINGS else ()  # before, those counted as work

        def read() -> tuple[list[Key], int]:
            page = Page(space, (span.start, b""), span.stop, Prefixes((self._start,), excluded), is_whole=True)
            keys = page.keys()
            return [key for key in keys if key.name.startswith(self._start)], page.disk_channels

        keys, disk_channels = yield from fetching(space.store.volume, read)
        listed = yield from self.among(keys)
        yield _span_us(space, span, disk_channels)
        return listed

    def among(self, keys: Sequence[Key]) -> Task[Listed]:
        """Returns the selected ones of these keys, as they are in its first step."""
        start, excluded = self._start, self._excluded
        listed = {
            name: key
            for key in keys
            if not NO_EXPIRY < key.expire_ms <= self._now_ms and (name := key.name).startswith(start)
            if not (name.startswith(OTHERS) and name.startswith(excluded))  # the first test is the cheaper one
        }
        yield len(keys)
        if self._glob is None:
            return listed
        matching = yield from self._glob.select(self.as_shown(listed))
        return {self._prefix + name: listed[self._prefix + name] for name in matching}

    def as_shown(self, listed: Listed, type_name: bytes | None = None) -> list[bytes]:
        """Returns the names as clients know them, in an order that all replicas share. It may keep only one type."""
        if type_name is not None:
            listed = {name: key for name, key in listed.items() if key.type_name.encode() == type_name}
        names = sorted(listed)
        return [name.removeprefix(self._prefix) for name in names] if self._prefix else names


# --- commands that run alone, while entries are applied ---------------------------------------------------------------


def all_keys(source: Source, now_ms: int, command: Keys, room: int) -> Task[tuple[list[bytes], int]]:
    """Returns the names that match a KEYS command at one moment, and what they leave of `room` bytes.

    It gives up below 0. The keys in memory are taken in one step, which is that moment. The catalog is too slow for
    that, so it is read beforehand, and then corrected by the changes that the keyspace has recorded meanwhile.
    """
    selection = Selection(command.database, command.pattern, now_ms)
    space = source()
    changes: dict[bytes, Key | None] = {}
    space.catalog_changes[selection] = changes
    try:
        paged = _CatalogNames(space, selection)
        scanner = selection.scanner(source)
        while source() is space and space.cataloged and scanner.has_more and paged.size <= room:
            yield from paged.add((yield from scanner.next_page()))
        keys = yield from fetching(space.store.volume, lambda: _keys_at_once(source(), changes, command.database))
        paged.forget_flushed()
    finally:
        del space.catalog_changes[selection]
    if source() is not space:  # a snapshot has replaced the state
        return (yield from all_keys(source, now_ms, command, room))
    if paged.size > room:
        return [], -1
    found: list[bytes] = []
    for names in slices(paged.names):
        found += [name_in_database(name) for name in names if name not in changes]
        yield len(names)
    room -= _reply_bytes(found)
    for some in slices(keys):
        names = selection.as_shown((yield from selection.among(some)))
        found += names
        if (room := room - _reply_bytes(names)) < 0:
            break
    return found, room


def _reply_bytes(names: Collection[bytes]) -> int:
    return sum(map(len, names)) + _KEY_BYTES * len(names)


class _CatalogNames:
    """Collects the selected names of the catalog from the pages of a scan, except those that a flush has deleted."""

    def __init__(self, space: Keyspace, selection: Selection) -> None:
        self.names: list[bytes] = []
        self.size = 0
        self._store = space.store
        self._selection = selection
        self._flushes = self._store.flushes
        self._database_flush = self._store.database_flushes.get(selection.database)

    def add(self, keys: list[Key]) -> Task[None]:
        listed = yield from self._selection.among([key for key in keys if type(key) is StreamKey and key.is_cataloged])
        self.names += listed
        self.size += _reply_bytes(listed)

    def forget_flushed(self) -> None:
        """Drops all names if the database has been flushed since the scan began.

        The keys that were created after such a flush are among the recorded changes.
        """
        flush = self._store.database_flushes.get(self._selection.database)
        if self._store.flushes != self._flushes or (flush is not None and flush is not self._database_flush):
            self.names, self.size = [], 0


def _keys_at_once(space: Keyspace, changes: dict[bytes, Key | None], database: int) -> list[Key]:
    """Returns the keys in memory, and those that have entered the catalog. A flushed key of `database` is left out."""
    store = space.store
    check_scan(store)
    keys = list(chain.from_iterable(map(dict.values, filter(None, space.partitions))))
    keys += [key for key in changes.values() if isinstance(key, StreamKey) and key.flushes == store.flushes]
    if (flush := store.database_flushes.get(database)) is None:
        return keys
    return [key for key in keys if key.version > flush.index or key.name in flush.spared]


def some_keys(source: Source, now_ms: int, command: Scan) -> Task[tuple[int, list[bytes]]]:
    """Does one call of SCAN, and returns the next cursor and the names.

    It reads whole partitions, because a cursor has no room for a name. With a pattern it does not see all keys, so each
    partition counts as its share of the database.
    """
    selection = Selection(command.database, b"*" if command.pattern is None else command.pattern, now_ms)
    scanner = selection.scanner(source, command.cursor)
    size, _ = source().sizes(command.database)
    left = command.limit
    selected = 0
    found: list[bytes] = []
    while scanner.has_more and (left > 0 or scanner.position[1]):
        keys = yield from scanner.next_page(min(max(1, left // 2), limits.SCAN_NAMES_PER_STEP) if left > 0 else 0)
        listed = yield from selection.among(keys)
        found += selection.as_shown(listed, command.type)
        selected += len(listed)
        passed = 0 if selection.pattern == b"*" else size * (scanner.position[0] - command.cursor) // PARTITIONS
        left = command.limit - max(selected, passed)
    return scanner.position[0] if scanner.has_more else 0, found


def any_key(source: Source, now_ms: int, command: RandomKey) -> Task[bytes | None]:
    """Returns the name of a random key of the database, or None if it is empty."""
    choice, partition = divmod(command.choice, PARTITIONS)
    for cursor in (partition, 0):
        _, names = yield from some_keys(source, now_ms, Scan(cursor, limit=1, database=command.database))
        if names:
            return sorted(names)[choice % len(names)]
    return None


# --- commands in transactions and scripts -----------------------------------------------------------------------------


def _record_count(space: Keyspace) -> int:
    """Returns how many records of the catalog may have keys."""
    return space.store.catalog.channels if space.cataloged else 0


def _span_us(space: Keyspace, span: range, disk_channels: int) -> int:
    """Returns the cost of a span in which so many disk channels begin like the pattern. A change needs a level."""
    all_us = (space.count + PARTITIONS) // PASSED_KEYS_PER_US + CATALOG_RECORD_US * _record_count(space)
    reading_us = all_us * len(span) // PARTITIONS
    if space.level < NARROW_LISTINGS:
        return 1 + reading_us
    in_memory_us = (space.count - space.cataloged) // PASSED_KEYS_PER_US * len(span) // PARTITIONS
    seeking_us = in_memory_us + CATALOG_SEEK_US * len(span) + CATALOG_RECORD_US * disk_channels
    return 1 + min(reading_us, seeking_us)


def spans_of(space: Keyspace, partitions: range) -> Iterator[range]:
    """Splits a range of partitions into spans that take one step each."""
    steps = 1 + space.count // limits.SCAN_NAMES_PER_STEP + _record_count(space) // limits.SCAN_RECORDS_MAX
    width = max(1, PARTITIONS // steps)
    return (partitions[at : at + width] for at in range(0, len(partitions), width))


class Lister:
    """Lists and counts the keys of these shards. A *position* numbers the partitions of one shard after the other."""

    def __init__(self, spaces: Sequence[Keyspace], now_ms: int, reply_max: int) -> None:
        self._spaces = spaces
        self._now_ms = now_ms
        self._reply_max = min(reply_max, limits.OUTBOX_REPLIES_BYTES_MAX)
        self._positions = range(len(spaces) * PARTITIONS)

    def answer(self, command: ListKeys) -> Steps:
        """Returns the reply to a command."""
        if command.command == "dbsize":
            return (yield from self._count(command.database))
        selection = Selection(command.database, command.pattern, self._now_ms)
        if command.command == "scan":
            return (yield from self._scan(selection, command))
        if command.command == "randomkey":
            return (yield from self._pick(selection, command.cursor))
        return (yield from self._names(selection, self._positions))

    def _scan(self, selection: Selection, command: ListKeys) -> Steps:
        """Does one call of SCAN. Its cursors are those of a SCAN outside of transactions."""
        partition, shard = divmod(command.cursor, len(self._spaces))
        start = shard * PARTITIONS + min(partition, PARTITIONS)
        stop = start + self._width(command.database, min(command.limit, limits.SCAN_KEYS_MAX))
        names = yield from self._names(selection, self._positions[start:stop], command.type)
        if names is REPLY_TOO_LARGE:
            return names
        shard, partition = divmod(stop if stop in self._positions else 0, PARTITIONS)
        return [b"%d" % (partition * len(self._spaces) + shard), names]

    def _pick(self, selection: Selection, seed: int) -> Steps:
        """Returns one of the first keys behind a random position, or None if there are no keys."""
        choice, start = divmod(seed, len(self._positions))
        width = self._width(selection.database, 1)
        for positions in self._positions[start:], self._positions[:start]:
            for at in range(0, len(positions), width):
                names = yield from self._names(selection, positions[at : at + width])
                if names:
                    return names[choice % len(names)] if isinstance(names, list) else names
        return None

    def _width(self, database: int, count: int) -> int:
        """Returns how many positions have about `count` keys of the database."""
        return max(1, count * len(self._positions) // max(1, self._examined(database)))

    def _names(self, selection: Selection, positions: range, type_name: bytes | None = None) -> Steps:
        """Returns the names of the selected keys at these positions, or REPLY_TOO_LARGE."""
        found: list[bytes] = []
        room = self._reply_max
        for shard, space in enumerate(self._spaces):
            first = shard * PARTITIONS
            partitions = range(max(0, positions.start - first), min(PARTITIONS, positions.stop - first))
            for span in spans_of(space, partitions):
                listed = yield from self._list(selection, space, span)
                names = selection.as_shown(listed, type_name)
                room -= _reply_bytes(names)
                if room < 0:
                    return REPLY_TOO_LARGE
                found += names
        return found

    def _stored(self, database: int) -> int:
        """Counts the database's keys in the shards."""
        return sum([space.sizes(database)[0] for space in self._spaces])

    # --- what a draft changes -----------------------------------------------------------------------------------------

    def _list(self, selection: Selection, space: Keyspace, span: range) -> Task[Listed]:
        """Returns the selected keys of a span."""
        return selection.in_span(space, span)

    def _count(self, database: int) -> Task[int]:
        """Answers DBSIZE. As in Redis, an expired key counts until it is freed."""
        yield 1
        return self._stored(database)

    def _examined(self, database: int) -> int:
        """Returns about how many keys a scan of the whole database examines."""
        return self._stored(database)


# --- as reads of one state --------------------------------------------------------------------------------------------


def list_keys(space: Keyspace, command: ListKeys, now_ms: int) -> Steps:
    return Lister([space], now_ms, limits.OUTBOX_REPLIES_BYTES_MAX).answer(command)


def keys(space: Keyspace, command: Keys, now_ms: int) -> Steps:
    names, room = yield from all_keys(lambda: space, now_ms, command, limits.OUTBOX_REPLIES_BYTES_MAX)
    return REPLY_TOO_LARGE if room < 0 else names


def scan(space: Keyspace, command: Scan, now_ms: int) -> Steps:
    return list((yield from some_keys(lambda: space, now_ms, command)))


def randomkey(space: Keyspace, command: RandomKey, now_ms: int) -> Steps:
    return (yield from any_key(lambda: space, now_ms, command))
