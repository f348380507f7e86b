"""Snapshot files, one for each shard and index. A thread writes them.

file   := slice*, footer                                       little endian
slice  := u32 length, u64 xxh3_64 of the payload, payload      as core/state/snapshot/writer.py frames them
footer := magic, u64 bytes of the slices, xxh3_128 of them

A file ends in `.part` until it is committed: footer, fsync, rename to `.snap`, fsync of the directory. So every `.snap`
file was complete once. If a node restarts while it fetches a snapshot from a peer, it continues the `.part` file later.
If fsync fails, nobody knows what is on the disk, so the node stops (`SyncFailed`).
"""

from __future__ import annotations

import asyncio
import errno
import math
import os
import re
import struct
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import structlog
import xxhash

from riverbus import system
from riverbus._native import Volume, remove_file
from riverbus.core.state.snapshot.writer import FRAME, is_intact
from riverbus.limits import DISK_RESERVE_BYTES, PEER_FRAME_BYTES_MAX, SNAPSHOT_SYNC_BYTES
from riverbus.runtime.disk.files import FULL, FileThread, SyncFailed, make_directory, sync_directory, write_all

log = structlog.get_logger("riverbus.snapshots")

Done = Callable[[str | None], None]
Fetcher = Callable[[int, int, int, Done], None]

FETCHED = re.compile(r"shard-(\d+)-(\d+)\.[0-9a-f]{32}\.part")
FOOTER = struct.Struct("<8sQ16s")
FOOTER_MAGIC = b"RBSNAP1\n"
SNAP = re.compile(r"shard-(\d+)-(\d+)\.snap")


def name_of(shard: int, index: int) -> str:
    return f"shard-{shard}-{index}.snap"


def read_snapshot(path: Path, at: int = 0) -> Iterator[bytes]:
    """The slices of a committed file, from an offset on. Raises OSError if it is missing or damaged."""
    with path.open("rb") as file:
        system.advise_sequential(file.fileno())
        size, _ = read_footer(file.fileno())
        for framed in read_slices(file.fileno(), at, size):
            at += len(framed)
            uncache(file.fileno(), at)
            yield framed
        if at != size:
            raise OSError(errno.EIO, "a slice is damaged or cut short in this snapshot file: check the disk", file.name)


def uncache(descriptor: int, size: int) -> None:
    """Take the first `size` bytes of a file out of the page cache.

    There a snapshot would double the state's memory, and its removal would free all of that at once (decision 28).
    """
    if size:  # 0 would mean all
        system.advise_unneeded(descriptor, size)


def read_footer(descriptor: int) -> tuple[int, bytes]:
    """The size of the slices, and their digest. Raises OSError if the footer is wrong."""
    size = os.fstat(descriptor).st_size - FOOTER.size
    data = os.pread(descriptor, FOOTER.size, max(size, 0))
    if size >= 0 and len(data) == FOOTER.size:
        magic, slices, digest = FOOTER.unpack(data)
        if magic == FOOTER_MAGIC and slices == size:
            return slices, digest
    raise OSError(errno.EIO, "a snapshot file is cut short or damaged: check the disk")


def read_slices(descriptor: int, at: int, size: int) -> Iterator[bytes]:
    """The slices between two offsets. Ends early at a slice that is cut short."""
    while at + FRAME.size <= size:
        head = os.pread(descriptor, FRAME.size, at)
        length = FRAME.unpack(head)[0] if len(head) == FRAME.size else size
        if length > PEER_FRAME_BYTES_MAX or at + FRAME.size + length > size:
            return
        framed = os.pread(descriptor, FRAME.size + length, at)
        if len(framed) < FRAME.size + length:
            return
        yield framed
        at += len(framed)


class SnapshotFile:
    """Implements `SnapshotFile` of core/ports/interfaces.py.

    The loop calls the methods before `_open`, the thread the rest.
    """

    def __init__(self, store: SnapshotStore, shard: int, index: int, part: Path) -> None:
        self.shard = shard
        self.index = index
        self.part = part
        self.size = 0  # bytes written; only the thread changes it
        self._store = store
        self._descriptor = -1
        self._hash = xxhash.xxh3_128()
        self._unsynced = 0
        self.failure: str | None = None  # why writing has failed; `commit` will say the same
        self._gathered: list[bytes] = []  # slices that the thread has not been given yet
        self._queued_bytes = 0
        self._handed_bytes = 0
        self._written_bytes = 0
        self._is_over = False  # committed, aborted or released
        self._is_aborted = False
        self._is_fetched = FETCHED.fullmatch(part.name) is not None

    @property
    def backlog_bytes(self) -> int:
        return self._queued_bytes - self._written_bytes

    def write(self, framed_slice: bytes) -> None:
        assert not self._is_over
        self._queued_bytes += len(framed_slice)
        self._gathered.append(framed_slice)
        if self._queued_bytes - self._handed_bytes >= SNAPSHOT_SYNC_BYTES:
            self._hand_over()

    def _hand_over(self) -> None:
        """Gives the gathered slices to the writer's thread.

        The thread gets many slices at once: after each system call it takes the interpreter's lock from the loop.
        """
        if gathered := self._gathered:
            self._gathered, self._handed_bytes = [], self._queued_bytes
            store = self._store
            store.writer.submit_then(lambda: self._write(b"".join(gathered)), lambda _: store.on_written(self.shard))

    def slice_at(self, at: int) -> bytes:
        """The slice at this offset, which is in the page cache if it was just fetched. b"" if it is not written yet."""
        try:
            with self.part.open("rb", buffering=0) as file:
                uncache(file.fileno(), at)
                return next(read_slices(file.fileno(), at, self.size), b"")
        except FileNotFoundError:  # it was committed or removed a moment ago
            return b""

    def commit(self, done: Done, expected: tuple[int, bytes] | None = None) -> None:
        """Finishes the file durably, and calls `done` with the reason of a failure, or None.

        If the file does not have the `expected` size and digest, it is removed.
        """
        assert not self._is_over
        self._is_over = True
        self._hand_over()

        def on_committed(failure: str | None) -> None:
            if failure is None:
                self._store.on_committed(self.shard, self.index)
            if not self._is_aborted:
                done(failure)
            elif failure is None:
                self._store.delete(self.shard, self.index)

        self._store.writer.submit_then(lambda: self._commit(expected), on_committed)

    def abort(self) -> None:
        """Remove the file. This works after `commit` too, and then `done` is not called."""
        self._is_aborted = True
        if not self._is_over:
            self._is_over = True
            self._store.writer.submit(self._discard)

    def release(self) -> None:
        """Close the file, but keep it, so that a later fetch can continue it."""
        if not self._is_over:
            self._is_over = True
            self._hand_over()
            self._store.writer.submit(self._close)

    def _open(self) -> None:
        self._descriptor = os.open(self.part, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        self._store.open_descriptors.add(self._descriptor)

    def _continue(self) -> None:
        """Open the file of an earlier fetch, cut it after its last good slice, and compute its digest."""
        self._descriptor = os.open(self.part, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._store.open_descriptors.add(self._descriptor)
        for framed in read_slices(self._descriptor, 0, os.fstat(self._descriptor).st_size):
            if not is_intact(framed):
                break
            self._hash.update(framed)
            self.size += len(framed)
        os.ftruncate(self._descriptor, self.size)
        os.lseek(self._descriptor, self.size, os.SEEK_SET)

    def _write(self, data: bytes) -> None:
        began_at = time.monotonic()
        try:
            if self.failure is None:
                if self._descriptor < 0:
                    self._open()
                self._write_all(data)
                self._hash.update(data)
                self.size += len(data)
                self._store.rest(len(data), began_at)
        except OSError as error:
            self._fail(error)
        finally:
            self._written_bytes += len(data)

    def missing_room(self, bytes_to_come: int) -> int:
        """How many bytes the disk would have to have beside its free ones. The thread calls it."""
        room = os.fstatvfs(self._descriptor)
        return max(0, bytes_to_come + self._store.log_room_bytes - room.f_bavail * room.f_frsize)

    def _write_all(self, data: bytes) -> None:
        if self.missing_room(len(data)):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self.part))
        write_all(self._descriptor, data)
        self._unsynced += len(data)
        if self._unsynced >= SNAPSHOT_SYNC_BYTES:
            self._sync(lambda: system.sync_data(self._descriptor))
            self._unsynced = 0
            if not self._is_fetched:  # nobody reads it soon
                uncache(self._descriptor, self.size + len(data))

    def _commit(self, expected: tuple[int, bytes] | None) -> str | None:
        if self.failure is not None:
            return self.failure
        try:
            if self._is_aborted:
                raise OSError(errno.ECANCELED, "aborted")
            if expected is not None and expected != (self.size, self._hash.digest()):
                raise OSError(
                    errno.EIO,
                    "the fetched snapshot is damaged, as its size or digest differ from the offer: "
                    "if this repeats, check the sender's disk",
                )
            if self._descriptor < 0:
                self._open()
            size = self.size
            self._write_all(FOOTER.pack(FOOTER_MAGIC, size, self._hash.digest()))
            self._sync(lambda: system.sync(self._descriptor))
            self._close()
            self.part.rename(self._store.path_of(self.shard, self.index))
            self._sync(lambda: sync_directory(self.part.parent))
        except OSError as error:
            return self._fail(error)
        return None

    def _sync(self, sync: Callable[[], None]) -> None:
        """Calls `sync`, and classifies its error: OSError if the disk is full, and SyncFailed for any other."""
        try:
            sync()
        except OSError as error:
            if error.errno in FULL:
                raise
            raise SyncFailed(
                f"cannot sync snapshot {self.index} of shard {self.shard}: {error.strerror or error}"
            ) from error

    def _fail(self, error: OSError) -> str:
        self.failure = f"cannot write snapshot {self.index} of shard {self.shard}: {error.strerror or error}"
        self._discard()
        return self.failure

    def _discard(self) -> None:
        self._close()
        remove_file(self.part)

    def _close(self) -> None:
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            self._store.open_descriptors.remove(descriptor)
            os.close(descriptor)


class Source(NamedTuple):
    """A committed snapshot, opened to be sent. It stays readable if its file is deleted meanwhile."""

    descriptor: int
    size: int
    digest: bytes


class SnapshotStore:
    """Implements `Snapshots` of core/ports/interfaces.py, in the folder `snapshots`. peers/links.py sets `fetcher`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, data: Path, bytes_per_s: float = math.inf) -> None:
        """Opens the folder of snapshots, or makes it.

        `bytes_per_s`: the highest rate at which snapshots are written, or sent to all peers. It may be changed.
        """
        self.directory = data / "snapshots"
        self.bytes_per_s = bytes_per_s
        self.log_room_bytes = DISK_RESERVE_BYTES // 4  # a snapshot leaves this much of the disk to the log
        self.volume: Volume | None = None  # has the trees that snapshots name
        self.fetcher: Fetcher | None = None
        self.on_written: Callable[[int], None] = lambda shard: None  # a file of the shard has room for more slices
        self.open_descriptors: set[int] = set()  # of unfinished files; the writer's thread keeps it
        self.writer = FileThread(loop, "snapshot writer")
        self.reader = FileThread(loop, "snapshot reader")  # its own thread, so that it never waits for an fsync
        self._loop = loop
        self._indexes: dict[int, list[int]] = {}
        self._fetched: dict[int, SnapshotFile] = {}  # by shard: the file of its last fetch
        self._created = 0
        make_directory(self.directory)  # durably: the log is cut behind a snapshot
        self._recover()

    def rest(self, written: int, began_at: float) -> None:
        """The writer's thread sleeps until a write has taken as long as `bytes_per_s` demands."""
        time.sleep(max(0.0, began_at + written / self.bytes_per_s - time.monotonic()))

    def create(self, shard: int, index: int) -> SnapshotFile:
        self._created += 1
        return SnapshotFile(self, shard, index, self.directory / f"shard-{shard}-{index}.{self._created}.part")

    def indexes(self, shard: int) -> list[int]:
        return list(self._indexes.get(shard, ()))

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        """Returns the slices of a committed snapshot. Raises OSError if the file is missing or damaged."""
        return read_snapshot(self.path_of(shard, index))

    def delete(self, shard: int, index: int) -> None:
        if index in self._indexes.get(shard, ()):
            self._indexes[shard].remove(index)
        path = self.path_of(shard, index)
        self.writer.submit(lambda: remove_file(path))

    def fetch(self, peer: int, shard: int, index: int, done: Done) -> Iterator[bytes]:
        assert self.fetcher is not None, "a bug in Riverbus: a node without peers tries to fetch a snapshot"
        is_over = False

        def on_over(failure: str | None) -> None:
            nonlocal is_over
            is_over = True
            done(failure)

        def arriving() -> Iterator[bytes]:
            at = 0
            while not is_over:
                file = self._fetched.get(shard)
                framed = file.slice_at(at) if file is not None and file.index == index else b""
                at += len(framed)
                yield framed
            yield from read_snapshot(self.path_of(shard, index), at)

        self._fetched.pop(shard, None)
        self.fetcher(peer, shard, index, on_over)
        return arriving()

    def close(self) -> None:
        """Finish what is queued, and close unfinished files. They are removed at the next start."""
        self.writer.close()
        self.reader.close()
        while self.open_descriptors:
            os.close(self.open_descriptors.pop())

    # --- for snapshot_transfer.py -------------------------------------------------------------------------------------

    async def open_source(self, shard: int, index: int) -> Source:
        """Opens a committed snapshot, to send it to a peer. Raises OSError."""
        path = self.path_of(shard, index)

        def open_file() -> Source:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                return Source(descriptor, *read_footer(descriptor))
            except OSError:
                os.close(descriptor)
                raise

        return await self.reader.run(open_file, undo=self.release_source)

    def release_source(self, source: Source) -> None:
        self.reader.submit(lambda: os.close(source.descriptor))  # in the thread, because a read may be queued

    async def open_fetched(self, shard: int, index: int, digest: bytes) -> SnapshotFile:
        """The file for a fetch, which may have a part from an earlier try. Raises OSError."""
        part = self.directory / f"shard-{shard}-{index}.{digest.hex()}.part"
        file = SnapshotFile(self, shard, index, part)

        def open_file() -> None:
            for other in self.directory.glob(f"shard-{shard}-*.part"):
                if other != part and FETCHED.fullmatch(other.name):
                    remove_file(other)  # it belongs to another snapshot
            file._continue()

        await self.writer.run(open_file)
        self._fetched[shard] = file
        return file

    # --- files --------------------------------------------------------------------------------------------------------

    def path_of(self, shard: int, index: int) -> Path:
        return self.directory / name_of(shard, index)

    def on_committed(self, shard: int, index: int) -> None:
        self._indexes[shard] = sorted({*self._indexes.get(shard, ()), index})

    def _recover(self) -> None:
        """At the start, find complete snapshots and unfinished fetches. Remove other unfinished files."""
        for path in sorted(self.directory.iterdir()):
            if match := SNAP.fullmatch(path.name):
                try:
                    with path.open("rb") as file:
                        read_footer(file.fileno())
                except OSError as error:
                    log.error("a snapshot is damaged and will not be used", file=str(path), reason=str(error))
                else:
                    self.on_committed(int(match[1]), int(match[2]))
        for path in sorted(self.directory.glob("*.part")):
            match = FETCHED.fullmatch(path.name)
            if match is None or int(match[2]) <= max(self.indexes(int(match[1])), default=0):
                path.unlink()
