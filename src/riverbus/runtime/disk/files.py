"""Writes files and directories durably, and keeps them private. After a crash, a file is whole or absent.

A data directory is private because its log has messages and digests of passwords. An earlier version, or somebody who
restored a copy, may have made it readable for others. So a node corrects its modes when it starts.
"""

from __future__ import annotations

import errno
import os
import stat
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

import structlog

from riverbus import system
from riverbus.quoting import shell_word

FULL = (errno.ENOSPC, errno.EDQUOT)
DIRECTORY_MODE = 0o700
OTHERS = stat.S_IRWXG | stat.S_IRWXO

log = structlog.get_logger("riverbus.data")


class SyncFailed(Exception):
    """fsync failed. The page cache may differ from the disk from now on, so the node must stop."""

    def __str__(self) -> str:
        return f"{self.args[0]}. What is on the disk is not known any more: have it checked, then start the node again"


@contextmanager
def new_file(path: Path) -> Iterator[BinaryIO]:
    """A file to write and to read back, for this user only. It gets its name, durably, when the block ends well.

    Raises FileExistsError if anything has the name, even a link that leads nowhere; and OSError.
    """
    with naming_full_disk(path):
        yield from _new_file(path)


@contextmanager
def naming_full_disk(path: Path) -> Iterator[None]:
    """The error of a full disk names no file, or the one that was copied. This is the one that found no room."""
    try:
        yield
    except OSError as error:
        if error.errno in FULL:
            raise OSError(error.errno, error.strerror, str(path)) from error
        raise


def _new_file(path: Path) -> Iterator[BinaryIO]:
    _refuse_existing(path)
    if not path.parent.is_dir():
        raise FileNotFoundError(errno.ENOENT, "there is no such directory", str(path.parent))
    descriptor, part = tempfile.mkstemp(prefix=f"{path.name}.", suffix=".part", dir=path.parent)
    try:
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
    finally:
        Path(part).unlink(missing_ok=True)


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
    """True if now only its owner has rights."""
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
