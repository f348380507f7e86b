"""Writes files and directories durably. After a crash, a file is whole or absent."""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from riverbus import system
from riverbus.runtime.disk.private_files import DIRECTORY_MODE

FULL = (errno.ENOSPC, errno.EDQUOT)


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
