"""Writes a file that appears whole or not at all, and takes no other file's place."""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from riverbus import system
from riverbus.runtime.disk.identity import sync_directory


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
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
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
