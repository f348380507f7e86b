"""Writes files and directories durably, and keeps them private. After a crash, a file is whole or absent.

A data directory is private because its log has messages and digests of passwords. An earlier version, or somebody who
restored a copy, may have made it readable for others. So a node corrects its modes when it starts.
"""

from __future__ import annotations

import asyncio
import errno
import os
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from traceback import clear_frames
from typing import BinaryIO, TypeVar

import structlog

from riverbus import system
from riverbus.quoting import shell_word

FULL = (errno.ENOSPC, errno.EDQUOT)
DIRECTORY_MODE = 0o700
OTHERS = stat.S_IRWXG | stat.S_IRWXO

log = structlog.get_logger("riverbus.data")
T = TypeVar("T")


class SyncFailed(Exception):
    """fsync failed. The page cache may differ from the disk from now on, so the node must stop."""

    def __str__(self) -> str:
        return f"{self.args[0]}. What is on the disk is not known any more: have it checked, then start the node again"


@contextmanager
def new_file(path: Path) -> Iterator[BinaryIO]:
    """A file to write and to read back, for this user only. It gets its name, durably, when the block ends well.

    Raises FileExistsError if anything has the name, even a link that leads nowhere; and OSError.
    """
    _refuse_existing(path)
    if not path.parent.is_dir():
        raise FileNotFoundError(
            errno.ENOENT, "there is no such directory: create it, or choose another path", str(path.parent)
        )
    with naming_full_disk(path), ExitStack() as cleanup:
        descriptor, part = tempfile.mkstemp(prefix=f"{path.name}.", suffix=".part", dir=path.parent)
        cleanup.callback(Path(part).unlink, missing_ok=True)
        with open(descriptor, "w+b") as file:
            yield file
            file.flush()
            system.sync(file.fileno())
        try:
            os.link(part, path)  # fails if there is something meanwhile
        except FileExistsError:
            raise
        except OSError:  # a file system without links
            _refuse_existing(path)
            os.rename(part, path)
        sync_directory(path.parent)


@contextmanager
def naming_full_disk(path: Path) -> Iterator[None]:
    """The error of a full disk names no file, or the one that was copied. This is the one that found no room."""
    try:
        yield
    except OSError as error:
        if error.errno in FULL:
            raise OSError(error.errno, error.strerror, str(path)) from error
        raise


def _refuse_existing(path: Path) -> None:
    if os.path.lexists(path):
        raise FileExistsError(f"{path} exists already: choose another name, or remove it first")


def write_durably(path: Path, data: bytes) -> None:
    """Replace a file's content. After a crash the file has the old content or the new one. Raises OSError."""
    aside = path.with_name(path.name + ".tmp")
    descriptor = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        with naming(aside):
            write_all(descriptor, data)
            system.sync(descriptor)
    finally:
        os.close(descriptor)
    aside.rename(path)
    sync_directory(path.parent)


def write_all(descriptor: int, data: bytes) -> None:
    left = memoryview(data)
    while left:
        left = left[os.write(descriptor, left) :]


def make_directory(path: Path) -> None:
    """Make a directory and its missing parents, durably: the parent of each has to be synced too."""
    missing = [each for each in path.parents if not each.exists()]
    path.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
    for each in (path, *missing):
        with suppress(PermissionError):  # this process can't read the parent, so it has made no directory there
            sync_directory(each.absolute().parent)


def sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with naming(path):
            system.sync(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def naming(path: Path) -> Iterator[None]:
    """An OSError says which file it is about: the system names it only if the file can't be opened."""
    try:
        yield
    except OSError as error:
        error.filename = str(path)
        raise


def make_private(data: Path, names: Iterable[str]) -> None:
    """Take away the rights of the group and of others, for the directory and for the node's files in it.

    The directory itself may belong to another user, for example if it is the root of a volume. Raises PermissionError
    if others can read a file and its mode can't be changed.
    """
    mode = data.stat().st_mode
    if mode & OTHERS and not mode & stat.S_ISVTX and _restrict(data):
        log.warning("the data directory was open to other users of this machine: it is private now", path=str(data))
    for path in _ours(data, names):
        if not _restrict(path):
            raise PermissionError(
                f"{path} is open to other users of this machine, and its mode can't be changed: "
                f"as its owner, run chmod -R go= {shell_word(data)}, or give the node another data directory"
            )


def _ours(data: Path, names: Iterable[str]) -> Iterator[Path]:
    for name in names:
        if (data / name).exists():
            yield data / name
            for folder, folders, files in os.walk(data / name):
                yield from (Path(folder, each) for each in (*folders, *files))


def _restrict(path: Path) -> bool:
    """Takes away the rights of the group and of others to a path. Returns False if they still have some."""
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & OTHERS:
            path.chmod(mode & ~OTHERS)
            mode = stat.S_IMODE(path.stat().st_mode)  # some file systems ignore chmod
    except FileNotFoundError:
        return True
    except PermissionError:
        return False
    return not mode & OTHERS


class FileThread:
    """Runs jobs one after another, so that the event loop never waits for a disk.

    An unexpected exception in a job stops the node.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        self._loop = loop
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = Thread(target=self._run, name=name, daemon=True)
        self._is_closed = False
        self._thread.start()

    def submit(self, job: Callable[[], None]) -> None:
        """Queue a job. After `close` it is dropped."""
        if not self._is_closed:
            self._jobs.put(job)

    def submit_then(self, job: Callable[[], T], done: Callable[[T], None]) -> None:
        """Queue a job, and call `done(result)` on the event loop, unless the thread is closed by then."""

        def run() -> None:
            result = job()
            self._loop.call_soon_threadsafe(lambda: None if self._is_closed else done(result))

        self.submit(run)

    async def run(self, job: Callable[[], T], undo: Callable[[T], None] | None = None) -> T:
        """Wait for a job's result. Raises its OSError. If the caller was cancelled, `undo` gets the result."""
        future: asyncio.Future[T] = self._loop.create_future()

        def try_job() -> T | OSError:
            try:
                return job()
            except OSError as error:
                clear_frames(error.__traceback__)  # they may hold files, and the error ends up in a reference cycle
                return error

        def finish(result: T | OSError) -> None:
            if isinstance(result, OSError):
                if not future.done():
                    future.set_exception(result)
            elif not future.done():
                future.set_result(result)
            elif undo is not None:
                undo(result)

        self.submit_then(try_job, finish)
        return await future

    def close(self) -> None:
        """Finish the queued jobs, without their callbacks."""
        if not self._is_closed:
            self._is_closed = True
            self._jobs.put(None)
            self._thread.join()

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                job()
            except BaseException as error:  # noqa: BLE001 - the loop's exception handler gets it
                context = {"message": f"{self._thread.name} failed", "exception": error}
                self._loop.call_soon_threadsafe(self._loop.call_exception_handler, context)
