"""Measures how a data directory uses its file system."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from riverbus.core.consensus.disk_watch import DiskRoom
from riverbus.runtime.disk.snapshot_format import SNAP
from riverbus.runtime.disk.snapshots import FETCHED


def room_of(data: Path, disk: os.statvfs_result, reserve_bytes: int) -> DiskRoom:
    # A fetched part is left out: it may stay for long, so its space can't be counted on.
    files = {name: size for name, size in _sizes(data / "snapshots").items() if not FETCHED.fullmatch(name)}
    complete = sorted((int(match[2]), int(match[1]), name) for name in files if (match := SNAP.fullmatch(name)))
    newest = {shard: files[name] for _, shard, name in complete}
    own_bytes = sum(size for name, size in files.items() if name.endswith((".snap", ".part")))
    return DiskRoom(
        total_bytes=disk.f_blocks * disk.f_frsize,
        free_bytes=disk.f_bavail * disk.f_frsize,
        reserve_bytes=reserve_bytes,
        log_bytes=sum(_sizes(data / "log").values()),
        snapshot_bytes=newest,
        temporary_bytes=own_bytes - sum(newest.values()),
    )


def _sizes(directory: Path) -> dict[str, int]:
    """By name. Errors are left to the threads that write there, which also delete files meanwhile."""
    sizes = {}
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(OSError):
                sizes[entry.name] = entry.stat().st_size
    return sizes
