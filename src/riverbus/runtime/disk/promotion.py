"""Promotes a standby: turns the directory of a stopped learner into that of a new cluster with one voter.

The directory keeps its path, so the node starts with its old configuration. It may be a mount point, so all work is
done inside it, and the files are exchanged one by one:

1. The directory is salvaged, and restored as `promoting/new`. After a kill it is still a learner's, which may run again
   and get more entries. So the next attempt begins anew.
2. The identity moves to `promoting/old`. This is the commit point: no node starts without an identity, and the next
   attempt goes on from here.
3. The learner's other files follow, and `promoting/old` gets its lasting name. None of them is changed or deleted.
4. The new files move in, the identity last.

The new cluster has an id of its own (restore.py), so the old nodes can't join it.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import msgspec

from riverbus.core.model.membership import name_of, node_of
from riverbus.runtime.disk.files import make_directory, naming_full_disk, sync_directory, write_durably
from riverbus.runtime.disk.identity import DATA_NAMES, FILE_NAME, LOCK_NAME, PROMOTING_NAME, Known, read_identity
from riverbus.runtime.disk.lag import LAG_NAME, LagCheck, read_lag_check
from riverbus.runtime.disk.restore import GUARDS_NAME, LEGACY_NAME, restore
from riverbus.runtime.disk.salvage import Salvage, opened
from riverbus.runtime.disk.storage import FOLDER

_RECORD_NAME = "promoted.json"
_EXCHANGED = (*DATA_NAMES, FOLDER, GUARDS_NAME, LEGACY_NAME, LAG_NAME, _RECORD_NAME)  # beside the identity


class PromotionError(Exception):
    """Why the directory is not promoted. The text is for the operator."""


class LastEntry(msgspec.Struct, frozen=True):
    shard: int
    entry: int
    time_ms: int  # 0 if nothing was ever written to the shard


class Promotion(msgspec.Struct, frozen=True):
    """What a standby had when it was promoted. It is stored, so that a repeated command says the same."""

    node: int
    old_nodes: list[str]
    old_files: str  # the folder in the data directory that keeps them
    shards: list[LastEntry]
    lag_check: LagCheck | None


def promote(
    data: Path, check: Callable[[Known], None], on_bytes: Callable[[int], None] = lambda _: None
) -> tuple[Promotion, bool]:
    """Promotes a directory, or finishes its promotion. Also returns False if that was done before.

    `check` may refuse by raising. It is called before the copy, which may be long, and again after it.
    Raises PromotionError, SalvageError, IdentityError, LogError, OSError.
    """
    work = data / PROMOTING_NAME
    with _locked(data), naming_full_disk(data):
        if not _is_committed(data):
            known = read_identity(data)
            shutil.rmtree(work, ignore_errors=True)
            is_learner = known.membership[known.peer].role == "learner"
            if not is_learner and (data / _RECORD_NAME).exists():
                return _read_record(data), False
            if not is_learner:
                raise PromotionError(
                    f"{data} belongs to node {name_of(known.peer)}, which is no learner: "
                    "`riverbus salvage` makes a new cluster of what other nodes have left"
                )
            check(known)
            try:
                _prepare(data, known, on_bytes)
                check(known)
            except BaseException:
                shutil.rmtree(work, ignore_errors=True)
                raise
            _move([FILE_NAME], data, work / "old")
        _exchange(data)
        return _read_record(data), True


def _is_committed(data: Path) -> bool:
    """True if an attempt has passed the commit point, and has not ended."""
    return not (data / FILE_NAME).exists() and (data / PROMOTING_NAME / "new" / FILE_NAME).exists()


@contextmanager
def _locked(data: Path) -> Iterator[None]:
    """Keeps nodes and other promotions away. The node's lock is taken as shared, because the salvage takes it too."""
    marks = [data / name for name in (FILE_NAME, PROMOTING_NAME) if (data / name).exists()]
    if not marks:
        raise PromotionError(f"{data} has no {FILE_NAME}: name the standby's directory with --config or --data")
    if (owner := marks[0].stat().st_uid) != os.geteuid():
        raise PromotionError(f"run this as the node's user (id {owner}), or the node can't read its new files")
    locks = (
        (data, 0, fcntl.LOCK_EX, f"another promotion of {data} is running"),
        (data / LOCK_NAME, os.O_CREAT, fcntl.LOCK_SH, f"a node runs with {data}: stop it first"),
    )
    with ExitStack() as stack:
        for path, flags, kind, refusal in locks:
            descriptor = os.open(path, os.O_RDONLY | flags, 0o600)
            stack.callback(os.close, descriptor)
            try:
                fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
            except BlockingIOError:
                raise PromotionError(refusal) from None
        yield


def _prepare(data: Path, known: Known, on_bytes: Callable[[int], None]) -> None:
    """Makes the new directory, and an empty folder for the old files."""
    work = data / PROMOTING_NAME
    old_files = f"before-promotion-{known.cluster_id[:8]}"
    if (data / old_files).exists():
        raise PromotionError(f"{data / old_files} is in the way: move it out of the directory")
    for path in (data / name for name in _EXCHANGED):
        if path.is_mount() or path.is_symlink():
            raise PromotionError(f"{path} is a mount point or a link: use `riverbus salvage` and `riverbus restore`")
    make_directory(work)
    make_directory(work / "old")
    with (work / "backup").open("w+b") as backup:
        with opened([data], work) as salvaged:
            salvaged.write(backup, on_bytes)
            _check_is_whole(salvaged)
        backup.seek(0)
        _, restored = restore(backup, work / "new", node_of(known.peer))
    (work / "backup").unlink()
    shards = [LastEntry(each.shard, each.entry, salvaged.found[each.shard].time_ms) for each in restored]
    old_nodes = [name_of(member.peer) for member in known.membership.members if member.peer != known.peer]
    record = Promotion(node_of(known.peer), old_nodes, old_files, shards, _valid_lag_check(data, shards))
    write_durably(work / "new" / _RECORD_NAME, msgspec.json.encode(record))


def _check_is_whole(salvaged: Salvage) -> None:
    lacking = [f"it has nothing of shard {shard}" for shard, found in enumerate(salvaged.found) if found.path is None]
    if faults := [*salvaged.faults, *lacking]:
        raise PromotionError(
            f"this standby is not whole: {'; '.join(faults)}. "
            "`riverbus salvage` keeps what is left, and can combine it with a backup"
        )


def _valid_lag_check(data: Path, shards: list[LastEntry]) -> LagCheck | None:
    """Returns the learner's last check, unless a power cut has taken entries that it counted on."""
    check = read_lag_check(data)
    if check is None or len(check.applied) != len(shards):
        return None
    return check if all(last.entry >= check.applied[last.shard] for last in shards) else None


def _exchange(data: Path) -> None:
    """Does what is left of steps 3 and 4."""
    work = data / PROMOTING_NAME
    if (work / "old").exists():
        _move(_EXCHANGED, data, work / "old")
        (work / "old").rename(data / _read_record(work / "new").old_files)
        sync_directory(data)
        sync_directory(work)
    _move(_EXCHANGED, work / "new", data)
    _move([FILE_NAME], work / "new", data)
    shutil.rmtree(work)


def _move(names: Iterable[str], source: Path, target: Path) -> None:
    """Moves those of the files that exist, durably."""
    for name in names:
        if (source / name).exists():
            (source / name).rename(target / name)
    sync_directory(target)
    sync_directory(source)


def _read_record(directory: Path) -> Promotion:
    path = directory / _RECORD_NAME
    try:
        return msgspec.json.decode(path.read_bytes(), type=Promotion)
    except msgspec.DecodeError as error:
        raise PromotionError(f"{path} is damaged: {error}. `riverbus salvage` can recover the data") from None
