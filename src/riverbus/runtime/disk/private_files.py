"""Keeps a data directory private, because its log has messages and digests of passwords.

`riverbus serve` makes its files and directories private. But an earlier version, or somebody who restored a copy, may
have made them readable for others. So a node corrects their modes when it starts.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path

import structlog

from riverbus.quoting import shell_word

DIRECTORY_MODE = 0o700
OTHERS = stat.S_IRWXG | stat.S_IRWXO

log = structlog.get_logger("riverbus.data")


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
