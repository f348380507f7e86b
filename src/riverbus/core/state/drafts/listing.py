"""Lists and counts keys as seen from a draft, whose copies override the shards' keys of the same names."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import islice
from zlib import crc32

from riverbus.commands import APART_PREFIX, ListKeys, split_name
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Steps, Task, slices
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.store import Store
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.drafts.stamps import Stamps
from riverbus.core.state.keys.key import NO_EXPIRY
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.scanning import Listed, Lister, Selection


class DraftLister(Lister):
    """Answers all listings on one draft. `stamps` gets what they have read of the shard, which must be the only one.

    It indexes the draft's names only when a listing comes, so other scripts pay nothing for that.
    """

    def __init__(self, draft: Draft, spaces: Sequence[Keyspace], stamps: Stamps | None = None) -> None:
        super().__init__(spaces, draft.entry.time_ms, draft.reply_max)
        self._draft = draft
        self._stamps = stamps
        self._indexed = 0  # so many of the borrowed names are in the next three
        self._borrowed: dict[Store, dict[int, list[bytes]]] = defaultdict(dict)  # by shard and partition
        self._copied: Counter[int] = Counter()  # by database: keys that had not expired when they were copied
        self._expired: dict[int, list[tuple[Keyspace, bytes]]] = defaultdict(list)  # the others: a sweep may free them

    def answer(self, command: ListKeys) -> Steps:
        yield from self._index_new_names()
        return (yield from super().answer(command))

    def _index_new_names(self) -> Task[None]:
        sources = self._draft.store.sources
        space_of = {space.store: space for space in self._spaces}
        new_names = list(islice(reversed(sources), len(sources) - self._indexed))
        for names in slices(new_names[::-1]):
            for name in names:
                if not name.startswith(APART_PREFIX):
                    self._index(space_of[sources[name]], name)
            self._indexed += len(names)
            yield len(names)

    def _index(self, space: Keyspace, name: bytes) -> None:
        self._borrowed[space.store].setdefault(crc32(name) % PARTITIONS, []).append(name)
        expire_ms = self._draft.originals.get(name)
        if expire_ms is None:
            return
        database, _ = split_name(name)
        if NO_EXPIRY < expire_ms <= self._now_ms:
            self._expired[database].append((space, name))
        else:
            self._copied[database] += 1

    def _list(self, selection: Selection, space: Keyspace, span: range) -> Task[Listed]:
        index = space.entry.index
        listed = yield from selection.in_span(space, span)
        if self._stamps is not None:
            self._stamps.add_listed(space, index, selection, span, listed)
            yield len(listed)
        partitions = filter(None, map(self._borrowed[space.store].get, span))
        for names in slices([name for partition in partitions for name in partition]):
            for name in names:
                listed.pop(name, None)
            copies = [key for key in map(self._draft.find, names) if key is not None]
            listed |= yield from selection.among(copies)
            yield len(names) // 4
        return listed

    def _count(self, database: int) -> Task[int]:
        expired = self._expired[database]

        def count() -> int:
            for space in self._spaces:
                if space.store.is_midway:
                    space.store.refuse_lookup()
            unfreed = sum([space.find(name) is not None for space, name in expired])
            if self._stamps is not None:
                self._stamps.add_count(self._spaces[0], database)
            return self._stored(database) - unfreed + self._growth(database)

        yield 1 + len(expired)
        return (yield from fetching(self._draft.store.volume, count))

    def _examined(self, database: int) -> int:
        return self._stored(database) + max(0, self._growth(database))

    def _growth(self, database: int) -> int:
        """Returns how many more keys the draft has than the living ones that it has copied."""
        return self._draft.sizes(database)[0] - self._copied[database]
