"""Finds the limits of this process' control group: those of its container, or systemd's `MemoryMax` and `CPUQuota`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

# By the type of the file system: version 1, then 2. Above memory.high the kernel all but stops a process.
_LIMIT_FILES = {"cgroup": ("memory.limit_in_bytes",), "cgroup2": ("memory.max", "memory.high")}
_QUOTA_FILES = {"cgroup": ("cpu.cfs_quota_us", "cpu.cfs_period_us"), "cgroup2": ("cpu.max",)}  # quota, then period
_MOUNT = re.compile(r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S* (\S+)$", re.MULTILINE)
_GROUP = re.compile(r"^\d+:([^:\n]*):(/.*)$", re.MULTILINE)
_INHERITED = re.compile(r"^hierarchical_memory_limit (\d+)$", re.MULTILINE)  # version 1; covers hidden ancestors


def memory_limit(root: Path = Path("/")) -> int | None:
    """The lowest limit of the group and its ancestors. None if there is none, or none can be read."""
    found: list[str] = []
    for kind, directory in _directories(root, "memory"):
        found += [_read(directory / name).strip() for name in _LIMIT_FILES[kind]]
        found += _INHERITED.findall(_read(directory / "memory.stat")) if kind == "cgroup" else ()
    return min((int(text) for text in found if text.isdecimal()), default=None)


def processor_limit(root: Path = Path("/")) -> float | None:
    """The lowest quota of the group and its ancestors, in cores. None if there is none, or none can be read."""
    found = []
    for kind, directory in _directories(root, "cpu"):
        words = " ".join(_read(directory / name) for name in _QUOTA_FILES[kind]).split()
        if len(words) == 2 and all(word.isdecimal() and int(word) for word in words):
            found.append(int(words[0]) / int(words[1]))
    return min(found, default=None)


def _directories(root: Path, controller: str) -> Iterator[tuple[str, Path]]:
    """Those of the group and its ancestors, each with the type of its file system."""
    groups = {
        "cgroup" if controllers else "cgroup2": path
        for controllers, path in _GROUP.findall(_read(root / "proc/self/cgroup"))
        if not controllers or controller in controllers.split(",")
    }
    usual = (("cgroup", "/", f"/sys/fs/cgroup/{controller}"), ("cgroup2", "/", "/sys/fs/cgroup"))
    for kind, top, mount_point in {*_mounts(root, controller), *usual}:
        group = PurePosixPath(groups.get(kind, "/"))
        if not group.is_relative_to(top) or ".." in group.parts:
            continue  # this mount shows other groups
        below = group.relative_to(top)
        for each in (below, *below.parents):
            yield kind, root / mount_point.lstrip("/") / each


def _mounts(root: Path, controller: str) -> Iterator[tuple[str, str, str]]:
    """Of each mount that may have limits: its type, the group at its top, and where it is."""
    for top, mount_point, kind, options in _MOUNT.findall(_read(root / "proc/self/mountinfo")):
        if kind == "cgroup2" or controller in options.split(","):
            yield kind, _unescaped(top), _unescaped(mount_point)


def _unescaped(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


def _read(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
