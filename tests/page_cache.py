"""How much of a file the kernel keeps in memory."""

from __future__ import annotations

import ctypes
import mmap
import os
from pathlib import Path

import pytest

from tests.kit.programs import need_linux


def cached_bytes(path: Path) -> int:
    """By mincore(2), which reads nothing."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as mapped:
        pages = ctypes.create_string_buffer(-(-len(mapped) // mmap.PAGESIZE))
        address = ctypes.addressof(ctypes.c_char.from_buffer(mapped))
        assert ctypes.CDLL(None).mincore(ctypes.c_void_p(address), ctypes.c_size_t(len(mapped)), pages) == 0
    return mmap.PAGESIZE * sum(page & 1 for page in pages.raw)


def need_a_disk(directory: Path) -> None:
    """Skips a test if the files of this directory can't leave the page cache, as on tmpfs."""
    need_linux()
    probe = directory / "probe"
    with probe.open("wb", buffering=0) as file:
        file.write(bytes(mmap.PAGESIZE))
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    is_cached = cached_bytes(probe)
    probe.unlink()
    if is_cached:
        pytest.skip(f"the files of {directory} are always in memory")
