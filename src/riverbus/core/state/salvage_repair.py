"""Rebuilds a consistent state from a snapshot whose LSM trees are damaged, and reports what was lost.

This module is used only by a salvage. It copies all readable rows, recounts each channel, and rebuilds the catalog's
indexes and the shard's totals.

If a channel's catalog record is lost, an older layer of the catalog may still contain an outdated record. The outdated
record is used unless the name already has a channel, a tombstone or a key in memory.

If a channel has lost messages, its dropped ID advances to the end of the last lost range, so that subscribers are
notified of a gap. XRANGE still returns the surviving messages before that ID.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from zlib import crc32

from riverbus._native import Channel, Flush, Import, Job, Mending, Volume
from riverbus.commands import APART_PREFIX
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.keys.key import NO_EXPIRY, Key
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from riverbus.limits import SALVAGE_LOSSES_MAX
from riverbus.messages import MessageId
from riverbus.quoting import redis_word

_RECORDS_PER_FLUSH = 100_000


def run_now(job: Job) -> None:
    job.run()
    job.finish()


def mended(
    restore: Restore, source: Volume, target: Volume, watched: Callable[[Iterable[bytes]], Iterable[bytes]] = iter
) -> tuple[StateMachine, list[str]]:
    """Builds a state from the readable rows of damaged trees, and returns it with a list of its losses.

    `restore` has got all slices, and has the volume `target`. Raises DamagedSnapshot, OSError.
    """
    assert restore.archive is not None
    _, _, layers, segments = restore.archive.manifest
    mending = Mending()
    copies = []
    for is_segment, named in ((False, layers), (True, segments)):
        for id_, flushes in named:
            blocks = watched(mending.readable(source, is_segment, id_, flushes))
            copies.append((is_segment, Import(target).tree(is_segment, flushes, blocks)))
    restore.archive.replace_trees(copies)
    machine = restore.finish()
    recount = _Recount(machine.keyspace, mending)
    recount.run()
    return machine, recount.losses


class _Recount:
    """Counts the disk channels of a salvaged state anew, and rewrites their records."""

    def __init__(self, space: Keyspace, mending: Mending) -> None:
        self._space = space
        self._store = space.store
        self._catalog = space.store.catalog
        self._mending = mending
        self._expiring = 0  # keys in the catalog
        self._unlisted = 0
        self.losses: list[str] = []

    def run(self) -> None:
        store, catalog = self._store, self._catalog
        channels, messages = catalog.channels, store.disk_messages
        self._clear_totals()
        flush = Flush(catalog.archive, [])
        for count, channel in enumerate(self._channels(), 1):
            if self._is_superseded(channel):
                flush.remove(channel.name)
            elif channel.is_explicit and channel.stream is None:  # its key was in an earlier snapshot
                flush.remove(channel.name)
                self._report(channel, "is left out: its last record is lost")
            else:
                self._mend(channel)
                self._count(channel)
                flush.add(channel, *catalog.keys.encode(channel))
            if count % _RECORDS_PER_FLUSH == 0:
                run_now(flush.job())
        run_now(flush.job())
        self._finish_totals()
        if self._unlisted:
            self.losses.append(f"{self._unlisted} more channels have lost messages")
        if self._mending.has_damaged_layer:
            self.losses.append(
                f"the catalog is damaged, and has {catalog.channels} channels of {channels}: some may be missing or "
                "outdated, and deleted channels and messages may be back"
            )
        self.losses.append(f"its history on disk has {store.disk_messages} messages of {messages}")

    def _channels(self) -> Iterator[Channel]:
        """Yields all disk channels.

        Those whose records are surely the latest come first: of two with the same rows, the first keeps them.
        """
        catalog = self._catalog
        yield from (channel for name in catalog.pinned if (channel := catalog.peek(name)) is not None)
        for number in sorted(range(PARTITIONS), key=self._mending.lacks_records):
            yield from (each for each in catalog.scan(number, number + 1) if each.name not in catalog.pinned)

    def _is_superseded(self, channel: Channel) -> bool:
        """True if a record is outdated, because its name has a channel, a tombstone or a key in memory."""
        store, name = self._store, channel.name
        if name in store.partitions[crc32(name) % PARTITIONS] or name in store.tombstones:
            return True
        key = self._space.disk_keys.of(channel)
        return key is not None and key.name in self._space.partitions[crc32(key.name) % PARTITIONS]

    def _mend(self, channel: Channel) -> None:
        """Recounts a channel's messages. A loss is reported, and becomes a gap for readers."""
        length = channel.length
        last_id = channel.last_id
        ranges = self._mending.lost_ids(channel)
        self._mending.recount(channel)
        if is_outdated := channel.last_id > last_id:  # then its length says nothing about a loss
            ranges = sorted(dict([*ranges, *self._mending.lost_ids(channel)]).items())
        lost = [(MessageId(*first), MessageId(*last)) for first, last in ranges]
        if channel.length >= length and not (is_outdated and lost):
            return
        if lost:
            end = min(lost[-1][1], channel.last_id)
            channel.dropped_ms, channel.dropped_seq = max(channel.dropped_id, end)
            if channel.stream is not None:  # as after XDEL, so that groups don't trust their lag
                channel.stream.max_deleted = max(channel.stream.max_deleted, end)
        what = "may have lost" if is_outdated else f"has lost {length - channel.length} of {length}"
        self._report(channel, f"{what} messages" + "".join(f", from {a} to {b}" for a, b in lost))

    def _report(self, channel: Channel, text: str) -> None:
        if len(self.losses) < SALVAGE_LOSSES_MAX:
            self.losses.append(f"{redis_word(channel.name.removeprefix(APART_PREFIX))} {text}")
        else:
            self._unlisted += 1

    def _clear_totals(self) -> None:
        """Resets the shard's totals, so that they count only what is in memory."""
        space, store = self._space, self._store
        self._add_totals(-1)
        self._catalog.channels = space.cataloged = 0
        store.disk_messages = store.disk_bytes = store.stored_bytes = store.cuttable_bytes = store.hidden = 0
        store.accounts.set_disk([])
        store.absent = 1  # so that scans read the archive
        space.others = {}
        for flush in store.database_flushes.values():
            flush.keys = flush.expiring = 0
        for partition in space.partitions:
            for key in partition.values():
                self._count_in_database(key)

    def _count(self, channel: Channel) -> None:
        store = self._store
        self._catalog.channels += 1
        store.disk_messages += channel.length
        store.disk_bytes += channel.retained_bytes
        store.hold(channel, channel.stored())
        store.hidden += store.is_hidden(channel)
        if (key := self._space.disk_keys.of(channel)) is not None:
            self._space.cataloged += 1
            self._expiring += key.expire_ms != NO_EXPIRY
            self._count_in_database(key)

    def _count_in_database(self, key: Key) -> None:
        if flush := self._store.flush_of(key):
            flush.keys += 1
            flush.expiring += key.expire_ms != NO_EXPIRY
        self._space.count_in_database(key.name, 1, key.expire_ms != NO_EXPIRY)

    def _finish_totals(self) -> None:
        self._add_totals(1)
        self._store.absent = self._catalog.channels - len(self._catalog.pinned)
        self._space.disk_keys.reset(self._expiring)
        self._store.database_flushes = {at: flush for at, flush in self._store.database_flushes.items() if flush.keys}

    def _add_totals(self, sign: int) -> None:
        """Adds what is on disk to the shard's totals, or subtracts it."""
        store = self._store
        store.channels += sign * self._catalog.channels
        store.messages += sign * store.disk_messages
        store.bytes += sign * store.disk_bytes
        self._space.count += sign * self._space.cataloged
