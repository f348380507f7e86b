"""Computes stamps: version values that show whether the keys and channels that a script used have changed since.

Only a script on the slow path needs stamps. Such a script runs on the client's node while other log entries continue to
be applied, so its writes may commit only if its stamps are still current. listing_stamps.py provides the stamps for
KEYS, SCAN, RANDOMKEY and DBSIZE.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from struct import Struct

from riverbus.core.state.channels.store import Store
from riverbus.core.state.drafts.listing_stamps import ListedPartitions, count_stamp, listing_name
from riverbus.core.state.drafts.stream_parts import ENTRIES, Parts
from riverbus.core.state.keys.key import Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.scanning import Listed, Selection
from riverbus.messages import SEQ_MAX

_pack = Struct("<6Q").pack
_IS_APART = 1 << 63
WITHOUT_GROUPS = slice(-8)
ALWAYS = b""
NEVER = b"\xff" * 16


def stamp_of(space: Keyspace, name: bytes, now_ms: int) -> bytes:
    """Returns the version of everything under a name. A script's writes count only if its stamps are still current.

    Unlike the version that WATCH compares, it covers a channel without a key, and other names never change it. It
    matches by prefix. Its end covers the groups and settings of a stream, and a script that used neither leaves it out.
    """
    return stamp_with(space.store, name, space.see(name, now_ms))


def stamp_with(store: Store, name: bytes, key: Key | None) -> bytes:
    """Returns the stamp of a name whose key the caller has looked up."""
    version = 0 if key is None else key.version + 1
    log_name = store.log_name(name) if store.may_have_apart else name
    if log_name == name:
        return _stamp(store, name, key, version)
    stamp = _stamp(store, log_name, key, version | _IS_APART)
    # Without the rule, a script that deletes the stream goes on with the channel.
    return stamp if store.is_all_apart or store.keeps_apart(name) else _stamp(store, name, None, version) + stamp


def _stamp(store: Store, name: bytes, key: Key | None, version: int) -> bytes:
    """Packs a key's version and the state of one log into a stamp."""
    channel = store.get(name)
    if channel is None:
        last = store.tombstones.get(name) or 0
        return _pack(version, last >> 64, last & SEQ_MAX, 0, 0, 0)
    if type(key) is StreamKey:
        revision = max(key.version, key.revision)
        return _pack(version, channel.last_ms, channel.last_seq, channel.length, channel.added, revision)
    return _pack(version, channel.last_ms, channel.last_seq, 0, 0, 0)


class Stamps:
    """Collects the stamps of one run of a script. The names may belong to several shards."""

    def __init__(self, keyspace_of: Callable[[bytes], Keyspace], time_ms: int = 0) -> None:
        self.time_ms = time_ms  # at which the script runs
        self.held_index = 0  # of the entry that began its hold on expiry, if it has one (keys/holds.py)
        self.by_name: dict[bytes, bytes] = {}  # NEVER: the name has changed during the run
        self.listings: dict[bytes, bytes] = {}  # the stamps of listing names
        self.has_listing_changed = False  # during the run
        self._listed: dict[bytes, ListedPartitions] = defaultdict(ListedPartitions)
        self._keyspace_of = keyspace_of
        self._states: set[tuple[Keyspace, int]] = set()  # the shards that it has read, and at which entries
        self._stamped_at: dict[bytes, tuple[Keyspace, int]] = {}

    def source_of(self, name: bytes, parts: Parts) -> Keyspace:
        """Records a name's version before a script reads it, to detect conflicts, and returns its keyspace."""
        real = self._keyspace_of(name)
        state = real, real.entry.index
        with_groups = not parts <= ENTRIES
        if self._stamped_at.get(name) == state and not with_groups:
            return real
        self._states.add(state)
        self._stamped_at[name] = state
        stamp = stamp_with(real.store, name, real.see(name, self.time_ms))
        before = self.by_name.get(name)
        channel = real.store.log_of(name)
        has_later_ids = channel is not None and self.time_ms < channel.last_ms <= real.entry.time_ms
        has_changed = before is not None and not stamp.startswith(before)
        is_too_new = self.held_index > 0 and self._is_newer_than_hold(real.find(name))
        if has_later_ids or has_changed or is_too_new:
            self.by_name[name] = NEVER
        elif with_groups:
            self.by_name[name] = stamp
        elif before is None:
            self.by_name[name] = stamp[WITHOUT_GROUPS]
        return real

    def _is_newer_than_hold(self, key: Key | None) -> bool:
        """True if the script has a hold, and the key was written since. For a stream, only its creation counts."""
        if not self.held_index or key is None:
            return False
        return (key.created if type(key) is StreamKey else key.version) > self.held_index

    def add_listed(self, real: Keyspace, index: int, selection: Selection, span: range, listed: Listed) -> None:
        """Records the keys that a script has found in a span. It began to read them after the entry at `index`."""
        name = listing_name(selection.database, selection.pattern)
        self._states |= {(real, index), (real, real.entry.index)}
        is_unchanged = self._listed[name].add(span, listed)
        self.has_listing_changed |= not is_unchanged or any(map(self._is_newer_than_hold, listed.values()))
        self.listings[name] = self._listed[name].stamp

    def add_count(self, real: Keyspace, database: int) -> None:
        """Records the number of a database's keys, which a script reads now."""
        stamp = count_stamp(real, database)
        self._states.add((real, real.entry.index))
        first = self.listings.setdefault(listing_name(database, None), stamp)
        self.has_listing_changed |= stamp != first

    @property
    def are_of_one_state(self) -> bool:
        """True if all reads saw one state of one name, or of one shard. Later changes then do them no harm."""
        if NEVER in self.by_name.values():
            return False
        is_of_one_name = len(self.by_name) <= 1 and not self.listings
        return is_of_one_name or len(self._states) <= 1

    def is_current(self, name: bytes) -> bool:
        """True if the name is unchanged, as far as this node knows."""
        real = self._keyspace_of(name)
        now_ms = self.time_ms if self.held_index else max(self.time_ms, real.entry.time_ms)
        return stamp_of(real, name, now_ms).startswith(self.by_name[name])
