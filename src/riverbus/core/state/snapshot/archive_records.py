"""Writes and reads the snapshot records that describe a shard's on-disk history: ARCHIVE, PINNED*.

ARCHIVE names the LSM trees and contains the totals of the channels stored in them. Each PINNED record is the catalog
record of a stream whose key is stored in the snapshot. Together, these records allow a snapshot to be restored without
reading any tree.

A shard without a disk limit writes neither kind of record.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from riverbus._native import Channel, Tree
from riverbus.core.state.channels.windows import PastCut, PastCuts
from riverbus.core.state.keys.keyspace import Keyspace

ARCHIVE, PINNED = 8, 9

Trees = list[tuple[int, tuple[int, int]]]
Manifest = tuple[int, int, Trees, Trees]


class Totals(NamedTuple):
    stored_max: int
    stored_bytes: int
    channels: int
    messages: int
    bytes: int
    hidden: int
    keys: int  # those in the catalog
    expiring: int  # of all keys, like `others`
    others: dict[int, tuple[int, int]]
    flushes: int
    wipes: int
    may_have_apart: bool
    past_cuts: tuple[PastCut, ...]
    stored_budget: int
    cuttable_bytes: int

    @classmethod
    def of(cls, space: Keyspace) -> Totals:
        store = space.store
        channels = store.catalog.channels, store.disk_messages, store.disk_bytes, store.hidden
        keys = space.cataloged, space.expiring_count, dict(sorted(space.others.items()))
        rules = store.flushes, store.wipes, store.may_have_apart, store.past_cuts.changes
        sizes, budget = (store.stored_max, store.stored_bytes), (store.stored_budget, store.cuttable_bytes)
        return cls(*(sizes + channels + keys + rules + budget))


_encode = msgspec.msgpack.Encoder().encode
decode_archive = msgspec.msgpack.Decoder(tuple[Manifest, Totals]).decode
_decode_pinned = msgspec.msgpack.Decoder(tuple[bytes, bytes]).decode


def archive_records(
    manifest: Manifest, totals: Totals, pinned: list[tuple[bytes, bytes]]
) -> Iterator[tuple[int, bytes]]:
    yield ARCHIVE, _encode((manifest, totals))
    while pinned:
        yield PINNED, _encode(pinned.pop())


class ArchiveRestore:
    """Restores a shard's history on disk from the records of a snapshot. Raises ValueError."""

    def __init__(self, space: Keyspace, payload: bytes) -> None:
        self._space = space
        self.manifest, self.totals = decode_archive(payload)
        store, totals = space.store, self.totals
        store.stored_max, store.stored_bytes, store.hidden = totals.stored_max, totals.stored_bytes, totals.hidden
        store.channels = store.catalog.channels = totals.channels
        store.messages = store.disk_messages = totals.messages
        store.bytes = store.disk_bytes = totals.bytes
        space.count = space.cataloged = totals.keys
        store.flushes, store.wipes, store.past_cuts = totals.flushes, totals.wipes, PastCuts(totals.past_cuts)
        store.stored_budget, store.cuttable_bytes = totals.stored_budget, totals.cuttable_bytes
        store.accounts.set_disk([(totals.cuttable_bytes, totals.stored_bytes - totals.cuttable_bytes)])
        store.may_have_apart |= totals.may_have_apart

    def take_pinned(self, payload: bytes) -> Channel:
        return self._space.store.catalog.adopt(*_decode_pinned(payload))

    def replace_trees(self, trees: list[tuple[bool, Tree | None]]) -> None:
        """Opens the shard's archive on these copies, instead of the trees that the snapshot names.

        Each comes with whether it is a segment.
        """
        layers, segments = (
            [(tree.id, tree.flushes) for is_segment, tree in trees if tree is not None and is_segment == wanted]
            for wanted in (False, True)
        )
        self.manifest = *self.manifest[:2], layers, segments
        self._space.store.catalog.archive.open(self.manifest)

    def open_remains(self) -> None:
        """Opens the snapshot's trees on disk although files are missing or cut short. Only reads of those fail."""
        archive = self._space.store.catalog.archive
        held = [archive.volume.open_remains(*each) for each in (*self.manifest[2], *self.manifest[3])]
        archive.open(self.manifest)
        del held

    def finish(self) -> None:
        """Opens the snapshot's trees on disk, and sets the counts of disk channels and keys. Raises HistoryDamaged."""
        space, catalog = self._space, self._space.store.catalog
        catalog.archive.open(self.manifest)
        catalog.has_cold = catalog.channels > 0
        space.store.absent = catalog.channels - len(catalog.pinned)
        space.others = self.totals.others
        space.disk_keys.reset(self.totals.expiring - space.expiring_count)
