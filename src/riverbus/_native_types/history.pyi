"""Types of history on disk: native/src/history/, and the flush and the salvage in native/src/channel/."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any, final

from riverbus._native import Channel
from riverbus.core.state.channels.windows import Window
from riverbus.core.state.snapshot.archive_records import Manifest

class HistoryDamaged(OSError):
    """A tree can't be read. The text names it."""

class NotYet(Exception):
    """A read would wait for the disk. `args[0]` is the `Job` that fetches what it needs next.

    The page stays available while something refers to the result of `finish`.
    """

@final
class Job:
    has_run: bool
    bytes_done: int
    def run(self) -> Exception | None:
        """On any thread, without the GIL. Returns what `finish` will raise."""
    def finish(self) -> Any:
        """On the event loop, after `run`: lets the work take effect, or raises its OSError."""
    def cancel(self) -> None: ...

@final
class Tree:
    """It stays on its volume while anything refers to it."""

    id: int
    bytes: int
    flushes: tuple[int, int]
    damage: str | None  # that a read has met, with the file's name. A `verify` that succeeds clears it
    def verify(self) -> Job: ...

@final
class Volume:
    """New trees get ids from `first_id` on, which must be random."""

    may_block: bool  # if not, a read that is not cached raises NotYet
    blocking_reads: int
    @staticmethod
    def open(directory: Path, cache_bytes: int, first_id: int, open_files: int = 32) -> Volume: ...
    @staticmethod
    def in_memory(first_id: int) -> Volume: ...
    def reopened(self, first_id: int) -> Volume:
        """The same trees, as a new process finds them."""
    def ids(self) -> list[int]: ...
    def open_tree(self, id_: int, flushes: tuple[int, int], /) -> Tree:
        """Raises HistoryDamaged, also for known damage. An `Import` of that id then replaces the tree in place."""
    def open_remains(self, id_: int, flushes: tuple[int, int], /) -> Tree:
        """Also opens a tree with missing or shortened files. While it is held, an archive can be opened with it."""
    def collect(self) -> Job:
        """Removes the trees that nothing refers to."""

@final
class Archive:
    """Its reads raise NotYet and HistoryDamaged, and so does every read or trim of its channels."""

    volume: Volume
    manifest: Manifest
    layers: list[Tree]  # of the catalog, the oldest first
    segments: list[Tree]
    cached_bytes: int
    def __new__(cls, volume: Volume) -> Archive: ...
    def open(self, manifest: Manifest) -> None: ...
    def frozen(self) -> Archive:
        """A copy that keeps the present trees."""
    def limit_cache(self, size: int, /) -> None: ...
    def enlarge_cache(self, size: int, /) -> None:
        """Until the next call, the cache may exceed its limit by so much."""
    def begin_probe(self) -> None:
        """From now on a read that is not cached is noted, and raises NotYet without a job."""
    def end_probe(self, names: list[bytes] = ..., pages_ahead: int = 0, bytes_max: int = 0) -> Job | None:
        """The job caches what was noted. It returns the records of the names, or None if a flush has come between."""
    def record(self, name: bytes) -> bytes | None: ...
    def records(self, start: int, stop: int, first: bytes = ..., count: int = ...) -> list[tuple[bytes, bytes]]:
        """The names and records of some partitions, from the name `first` in the first of them."""
    def expiries(self, first: bytes, count: int) -> list[bytes]:
        """Each is a deadline, and the name of a key."""
    def compact(self, trees: list[Tree]) -> Job:
        """They must be adjacent layers, or adjacent segments. A single segment without dead messages stays."""
    def live_shares(self) -> Job:
        """Its result estimates, by id, the share of each tree that a compaction would keep."""

@final
class SimTrees:
    """The trees on a simulated disk."""

    def volume(self, first_id: int) -> Volume:
        """As a new process finds them."""
    def ids(self) -> list[int]: ...
    def fail_writes(self, errno: int | None, after: int) -> None:
        """So many more trees can be written. None ends the failure."""
    def rot(self, tree: int, seed: int) -> None:
        """Damages a tree from some row on."""
    def inspect(self, is_on: bool) -> None:
        """Meanwhile reads pass by the cache, are not counted, and meet no damage."""
    def contents(self) -> bytes:
        """The values of all rows."""

@final
class Export:
    """Blocks of rows, read on any thread. A block is empty if all its rows were left out. Raises HistoryDamaged."""

    @staticmethod
    def whole(tree: Tree) -> Export: ...
    @staticmethod
    def live_catalog(archive: Archive) -> Export:
        """All layers as one. It has no holes, so it only goes with `live_messages`."""
    @staticmethod
    def live_messages(archive: Archive, segment: Tree) -> Export: ...
    def __iter__(self) -> Export: ...
    def __next__(self) -> bytes: ...

@final
class Import:
    """Without a volume it only checks. Its attributes hold once it has got all live rows of an archive."""

    counts: tuple[int, int, int]  # channels, messages, bytes
    newest: tuple[int, int]
    is_balanced: bool  # each channel has the rows that its record counts
    def __new__(cls, volume: Volume | None) -> Import: ...
    def tree(
        self, is_segment: bool, flushes: tuple[int, int], blocks: Iterable[bytes], id_: int | None = None, /
    ) -> Tree | None:
        """Waits for the disk. None if there is no row. Raises ValueError for a bad one, and OSError."""

@final
class Mending:
    has_damaged_layer: bool
    def readable(self, volume: Volume, is_segment: bool, id_: int, flushes: tuple[int, int], /) -> Export:
        """Skips damage, and remembers where. Also skips the rows that are derived from others."""
    def lacks_records(self, partition: int) -> bool: ...
    def lost_ids(self, channel: Channel) -> list[tuple[tuple[int, int], tuple[int, int]]]:
        """The ranges in which it may lack messages. Ask before `recount`."""
    def recount(self, channel: Channel) -> None:
        """Makes a channel without resident messages agree with its rows."""

@final
class Flush:
    def __new__(cls, archive: Archive, released: list[int]) -> Flush: ...
    def add(self, channel: Channel, key: bytes, deadline: bytes) -> bytes:
        """Returns the channel's record."""
    def remove(self, name: bytes) -> None: ...
    def job(self) -> Job: ...

def catalog_partition(name: bytes) -> int: ...
def channel_of_record(archive: Archive, name: bytes, record: bytes, rule: Window) -> tuple[Channel, bytes]:
    """The channel, and the part of the record that has its key."""
