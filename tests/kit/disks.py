"""Small file systems that a test can fill. Mounting needs root, as CI's containers are."""

from __future__ import annotations

import errno
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.kit.programs import MISSING, need_linux


@contextmanager
def small_disk(path: Path, size_bytes: int) -> Iterator[Path]:
    need_linux()
    path.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "riverbus-test", str(path)]
    done = subprocess.run(mount, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.skip(f"{MISSING}the right to mount a tmpfs (root with CAP_SYS_ADMIN): {done.stderr}")
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


def fill(path: Path, leave_bytes: int) -> None:
    """Takes the room of a file system but for `leave_bytes`, while a node goes on writing there."""
    with path.open("wb") as ballast:
        while (room := _room_bytes(path) - leave_bytes) > 0:
            try:
                os.posix_fallocate(ballast.fileno(), ballast.seek(0, os.SEEK_END), room)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise


def _room_bytes(path: Path) -> int:
    stat = os.statvfs(path)
    return stat.f_bavail * stat.f_frsize
