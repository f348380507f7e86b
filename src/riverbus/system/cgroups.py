"""Finds the memory limit of this process' control group: that of its container, or systemd's `MemoryMax`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

# By the type of the file system: version 1, then 2. Above memory.high the kernel all but stops a process.
_LIMIT_FILES = {"cgroup": ("memory.limit_in_bytes",), "cgroup2": ("memory.max", "memory.high")}
_USUAL_MOUNTS = (("cgroup", "/", "/sys/fs/cgroup/memory"), ("cgroup2", "/", "/sys/fs/cgroup"))
_MOUNT = re.compile(r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S* (\S+)$", re.MULTILINE)
_GROUP = re.compile(r"^\d+:([^:\n]*):(/.*)$", re.MULTILINE)
_INHERITED = re.compile(r"^hierarchical_memory_limit (\d+)$", re.MULTILINE)  # version 1; covers hidden ancestors


def memory_limit(root: Path = Path("/")) -> int | None:
    """The lowest limit of the group and its ancestors. None if there is none, or none can be read."""
    groups = {
        "cgroup" if controllers else "cgroup2": path
        for controllers, path in _GROUP.findall(_read(root / "proc/self/cgroup"))
        if not controllers or "memory" in controllers.split(",")
    }
    found: list[str] = []
    for kind, top, mount_point in {*_mounts(root), *_USUAL_MOUNTS}:
        group = PurePosixPath(groups.get(kind, "/"))
        if not group.is_relative_to(top) or ".." in group.parts:
            continue  # this mount shows other groups
        below = group.relative_to(top)
        for each in (below, *below.parents):
            directory = root / mount_point.lstrip("/") / each
            found += [_read(directory / name).strip() for name in _LIMIT_FILES[kind]]
            found += _INHERITED.findall(_read(directory / "memory.stat")) if kind == "cgroup" else ()
    return min((int(text) for text in found if text.isdecimal()), default=None)


def _mounts(root: Path) -> Iterator[tuple[str, str, str]]:
    """Of each mount that may have limits: its type, the group at its top, and where it is."""
    for top, mount_point, kind, options in _MOUNT.findall(_read(root / "proc/self/mountinfo")):
        if kind == "cgroup2" or "memory" in options.split(","):
            yield kind, _unescaped(top), _unescaped(mount_point)


def _unescaped(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


def _read(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
