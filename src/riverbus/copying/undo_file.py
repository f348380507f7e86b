"""Writes and reads the undo file, the write-ahead log of a copy's changes to its target.

The file is append-only, and consists of `_MAGIC` followed by frames. Each frame has a head with its own checksum, and a
MessagePack payload. The first frame is the `Header`. A `Batch` describes changes, and is flushed to disk before any of
those changes is sent to the target. Each batch is preceded by *pieces*, which contain the commands that rebuild the
previous values. Each batch also points to the preceding batch, so that an undo can read the file backwards without an
index of the keys.

A crash can leave an incomplete frame at the end, and a power failure can leave holes anywhere after the last flush. The
reader ignores both, because no change depends on those bytes. If later frames prove that an invalid frame had been
flushed, the file is corrupt, and the reader rejects the whole file.
"""

from __future__ import annotations

import os
import secrets
import struct
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, TypeVar
from zlib import crc32

import msgspec
from msgspec import Struct

from riverbus import system
from riverbus.copying.server import Command, Stopped

T = TypeVar("T")
_MAGIC = b"riverbus copy undo file, format 1\n"
_MARK = b"\xf5RBu"  # begins each frame, so that the reader can look for frames behind an invalid one
_FIELDS = struct.Struct("<4scQI")  # the mark, the kind, and the payload's length and checksum
_HEAD_BYTES = _FIELDS.size + 4  # the fields have a checksum too
_SEARCH_BYTES = 65_536
_HEADER, _PIECE, _BATCH, _END = b"H", b"P", b"B", b"E"
_Piece = list[list[bytes | None]]  # commands in which None stands for the key's name


class Header(Struct):
    url: str  # of the target, without a password
    identity: str  # see Server.identity
    databases: list[int]  # the target's databases that the copy may change


class State(Struct, array_like=True, frozen=True):
    """Identifies what a key holds. The default is a key that does not exist."""

    digest: bytes = b""
    expires_at: int | None = None  # in milliseconds, by the target's clock


class Saved(Struct, array_like=True, frozen=True):
    """The offsets between which the pieces of a value are stored."""

    start: int
    end: int
    is_small: bool  # the value is a single command


class KeyChange(Struct, array_like=True):
    name: bytes
    before: State
    after: State
    saved: Saved | None = None
    loss: str = ""  # what the file lacks of the previous state


class LibraryChange(Struct, array_like=True):
    """The source code of a function library, or None where the library does not exist."""

    name: bytes
    before: bytes | None
    after: bytes | None


class Batch(Struct):
    previous: int  # the offset of the batch before it, or 0
    database: int = 0
    keys: list[KeyChange] = []
    libraries: list[LibraryChange] = []


class UndoCounts(Struct):
    """The changes that a file covers."""

    added: int = 0
    overwritten: int = 0
    deleted: int = 0
    libraries: int = 0

    def count(self, batch: Batch, sign: int) -> None:
        self.libraries += sign * len(batch.libraries)
        for change in batch.keys:
            if not change.before.digest:
                self.added += sign
            elif change.after.digest:
                self.overwritten += sign
            else:
                self.deleted += sign


class UndoWriter:
    """Creates the file when the first change is near. Every method raises Stopped if the file cannot be written."""

    def __init__(self, chosen: Path | None, announce: Callable[[Path], None]) -> None:
        self.path: Path | None = None  # None while there is no file
        self.header = Header("", "", [])
        self.counts = UndoCounts()
        self._chosen = chosen
        self._announce = announce
        self._is_off = chosen == Path(os.devnull)
        self._file: BinaryIO | None = None
        self._size = 0
        self._last = 0  # the offset of the newest batch that is in effect

    def begin(self) -> None:
        if self.path is not None or self._is_off:
            return
        problems = []
        for path in [self._chosen] if self._chosen else _default_paths():
            try:
                self._create(path)
            except OSError as error:
                problems.append(f"{path}: {error.strerror}")
            else:
                self.path = path.absolute()
                self._announce(self.path)
                return
        raise Stopped(
            f"the undo file cannot be created ({'; '.join(problems)}). Nothing was changed. Choose another location "
            "with --undo-file, or pass --undo-file /dev/null to copy without an undo file"
        )

    def _create(self, path: Path) -> None:
        if self._chosen is None:
            _make_directory(path.parent)
        self._file = os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")
        try:
            self._size = self._file.write(_MAGIC)
            self._append(_HEADER, self.header)
            self._sync()
            _sync_directory(path.parent)
        except OSError:
            self._release()
            path.unlink()
            raise

    def save(self, name: bytes, commands: Sequence[Command], earlier: Saved | None, is_small: bool) -> Saved:
        """Appends commands that build a value under the placeholder `name`, directly after its `earlier` pieces."""
        with self._writing():
            start = self._append(_PIECE, [[None if word == name else word for word in each] for each in commands])
        return Saved(earlier.start if earlier else start, self._size, is_small)

    def record(self, database: int, keys: Sequence[KeyChange] = (), libraries: Sequence[LibraryChange] = ()) -> Batch:
        """Makes changes and their saved values durable. The caller may then apply the changes."""
        batch = Batch(self._last, database, list(keys), list(libraries))
        if keys or libraries:
            with self._writing():
                offset = self._append(_BATCH, batch)
                self._sync()
            self._last = offset
            self.counts.count(batch, 1)
        return batch

    def withdraw(self, batch: Batch) -> None:
        """Takes the newest batch out of the chain, because the target is known to have rejected it."""
        self._last = batch.previous
        self.counts.count(batch, -1)

    def close(self, has_finished: bool) -> None:
        """Ends the file. A run that has finished without a change leaves no file."""
        if self._file is None or self.path is None:
            return
        with suppress(OSError):  # every batch is already durable
            if has_finished and not self._last:
                self.path.unlink()
                self.path = None
            else:
                self._append(_END, Batch(self._last))
                self._sync()
        self._release()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        self.begin()
        if self._file is None and not self._is_off:
            raise Stopped(f"the undo file {self.path} cannot be written after an earlier error")
        try:
            yield
        except OSError as error:
            self._release()  # a frame behind an incomplete one would look like damage
            raise Stopped(
                f"the undo file {self.path} cannot be written: {error.strerror}. The copy has stopped before its next "
                "change. Free some space or choose another location with --undo-file, and run the copy again"
            ) from None

    def _append(self, kind: bytes, content: object) -> int:
        offset = self._size
        if self._file is not None:
            payload = msgspec.msgpack.encode(content)
            fields = _FIELDS.pack(_MARK, kind, len(payload), crc32(payload))
            self._size += self._file.write(fields + _checksum(fields)) + self._file.write(payload)
        return offset

    def _sync(self) -> None:
        if self._file is not None:
            self._file.flush()
            system.sync_data(self._file.fileno())

    def _release(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):
                file.close()


def _default_paths() -> Iterator[Path]:
    name = f"riverbus-copy-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-{secrets.token_hex(3)}.undo"
    state, home = (Path(os.environ.get(variable, "")) for variable in ("XDG_STATE_HOME", "HOME"))
    if state.is_absolute():
        yield state / "riverbus" / name
    elif home.is_absolute() and os.path.isdir(home):
        yield home / ".local/state/riverbus" / name
    yield Path(name)
    with suppress(OSError):  # no temporary directory is writable
        yield Path(tempfile.gettempdir(), name)


def _make_directory(directory: Path) -> None:
    if not directory.exists():
        _make_directory(directory.parent)
        directory.mkdir(0o700, exist_ok=True)
        _sync_directory(directory.parent)


def _sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        system.sync(descriptor)
    finally:
        os.close(descriptor)


def _checksum(fields: bytes) -> bytes:
    return crc32(fields).to_bytes(4, "little")


class BadUndoFile(Stopped):
    """The file is not an undo file, or is damaged."""


class UndoReader:
    """Checks the whole file first, so that an undo does not begin with a damaged file. Raises BadUndoFile."""

    def __init__(self, path: Path, file: BinaryIO) -> None:
        self.path = path
        self.is_complete = False  # the copy has closed the file
        self._file = file
        self._size = os.fstat(file.fileno()).st_size
        self._last = 0
        if file.read(len(_MAGIC)) != _MAGIC:
            raise BadUndoFile(f"{path} is not an undo file of `riverbus copy`")
        self.header = self._decoded(len(_MAGIC), Header)
        offset = len(_MAGIC)
        while frame := self._frame(offset):
            self._note(offset, frame[0])
            offset += _HEAD_BYTES + len(frame[1])
        self._read_tail(offset)

    def _note(self, offset: int, kind: bytes) -> None:
        if kind == _BATCH:
            self._last = offset
        elif kind == _END:
            self._last, self.is_complete = self._decoded(offset, Batch).previous, True

    def _read_tail(self, hole: int) -> None:
        """Reads the frames from the first invalid one on. Raises BadUndoFile if that frame had been flushed.

        The writer flushes each batch before it appends more, so only the last frame of an unflushed tail is no piece.
        Such a last batch is kept: undoing it changes nothing, unless the copy has applied it after all.
        """
        is_flushed = False
        for offset, kind in self._heads_from(hole):
            is_batch = kind != _PIECE and self._frame(offset) is not None
            if is_flushed or (is_batch and self._decoded(offset, Batch).previous >= hole):
                raise self._damaged(hole)
            if is_batch:
                self._note(offset, kind)
            is_flushed = kind != _PIECE

    def batches(self) -> Iterator[Batch]:
        """Yields the batches, from the newest to the oldest."""
        offset = self._last
        while offset:
            batch = self._decoded(offset, Batch)
            yield batch
            offset = batch.previous

    def pieces(self, saved: Saved, name: bytes) -> Iterator[list[Command]]:
        """Yields the pipelines that build a saved value under this name."""
        offset = saved.start
        while offset < saved.end:
            piece = self._decoded(offset, _Piece)
            offset = self._file.tell()
            yield [tuple(name if word is None else word for word in command) for command in piece]

    def _decoded(self, offset: int, type_: type[T]) -> T:
        if frame := self._frame(offset):
            with suppress(msgspec.DecodeError):
                return msgspec.msgpack.decode(frame[1], type=type_)
        raise self._damaged(offset)

    def _head(self, offset: int) -> tuple[bytes, int, int] | None:
        """Returns the kind, length and checksum of the frame at this offset, or None if no valid head is there."""
        self._file.seek(offset)
        head = self._file.read(_HEAD_BYTES)
        fields = head[: _FIELDS.size]
        if len(head) < _HEAD_BYTES or head[_FIELDS.size :] != _checksum(fields):
            return None
        _, kind, length, checksum = _FIELDS.unpack(fields)
        return kind, length, checksum

    def _frame(self, offset: int) -> tuple[bytes, bytes] | None:
        """Returns the kind and payload of the frame at this offset, or None if no valid frame is there."""
        head = self._head(offset)
        if head is None:
            return None
        kind, length, checksum = head
        if offset + _HEAD_BYTES + length > self._size:
            return None
        payload = self._file.read(length)
        return (kind, payload) if crc32(payload) == checksum else None

    def _heads_from(self, offset: int) -> Iterator[tuple[int, bytes]]:
        """Yields the offset and kind of each valid head, and searches for the next one behind invalid bytes."""
        while offset < self._size:
            if head := self._head(offset):
                yield offset, head[0]
                offset += _HEAD_BYTES + head[1]
            else:
                self._file.seek(offset + 1)
                at = self._file.read(_SEARCH_BYTES + len(_MARK)).find(_MARK)
                offset += 1 + (_SEARCH_BYTES if at < 0 else at)

    def _damaged(self, offset: int) -> BadUndoFile:
        return BadUndoFile(f"the undo file {self.path} is damaged at byte {offset:,}")
