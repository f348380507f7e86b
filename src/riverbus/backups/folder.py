"""A folder as the destination of backups, which never take the room that a node needs on the same file system.

The free space is measured before each write. If too little would be left, older backups go, first those of the cluster
that this one has replaced (lineage.py), and then the new one fails.

A cluster's runs take turns by a lock, so whatever is unfinished at the start of a turn was abandoned.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path

from riverbus import system
from riverbus.backups.catalog import Backup, backups_in, parse
from riverbus.backups.dated import dated_backups
from riverbus.backups.destination import Destination
from riverbus.backups.lineage import inherited_by
from riverbus.backups.packing import Joined, chunks_of
from riverbus.backups.retention import expendable
from riverbus.backups.settings import BackupError, Settings
from riverbus.limits import BACKUP_DISK_PART, BACKUP_MARGIN_BYTES_MAX, BACKUP_TURN_WAIT_S, MIB, SNAPSHOT_SYNC_BYTES
from riverbus.runtime.disk.files import make_directory, new_file, sync_directory

_POLL_S = 0.1


class Folder(Destination):
    def __init__(self, settings: Settings) -> None:
        self._path = Path(settings.to)
        self._keeps_by_count = settings.keep_last > 0
        self._every_ms = settings.every_ms
        self._keeps_all = settings.keeps_all
        self._node_bytes = settings.node_bytes

    def address(self, name: str = "") -> str:
        return str(self._path / name)

    def prepare(self) -> None:
        if not self._path.exists():
            make_directory(self._path)
        if not (self._path.is_dir() and os.access(self._path, os.W_OK)):
            raise BackupError(f"{self._path} must be a folder that user {os.getuid()} may write to")

    def sizes(self) -> dict[str, int]:
        sizes = {}
        for path in self._path.iterdir():
            with suppress(FileNotFoundError):  # another run has expired it
                if path.is_file():
                    sizes[path.name] = path.stat().st_size
        return sizes

    def read(self, name: str) -> Generator[bytes, None, None]:
        with (self._path / name).open("rb") as file:
            for chunk in chunks_of(file):
                yield chunk
                system.advise_unneeded(file.fileno(), file.tell())

    def write(self, backup: Backup, chunks: Iterable[bytes], history_bytes: int) -> None:
        """Writes a file, and syncs often: one flush at the end would stall the log of a node on the same disk."""
        with new_file(self._path / backup.name) as file:
            for chunk in chunks_of(Joined(chunks), SNAPSHOT_SYNC_BYTES):
                self._make_room(backup, len(chunk))
                file.write(chunk)
                file.flush()
                system.sync_data(file.fileno())
                system.advise_unneeded(file.fileno(), file.tell())

    def mark(self, name: str) -> None:
        (self._path / name).touch(0o600)
        sync_directory(self._path)

    def delete(self, name: str) -> None:
        (self._path / name).unlink(missing_ok=True)

    @contextmanager
    def turn_of(self, cluster: str) -> Iterator[None]:
        with (self._path / f".{cluster}.lock").open("ab") as lock:
            give_up_at = time.monotonic() + BACKUP_TURN_WAIT_S
            while not _try_lock(lock.fileno()):
                if time.monotonic() >= give_up_at:
                    raise BackupError(
                        f"another backup of this cluster is still being written to {self._path}: "
                        "try again when it is done"
                    )
                time.sleep(_POLL_S)
            self._delete_parts(cluster)
            yield

    def automatic_room(self) -> float:
        if self._keeps_by_count:
            return inf
        total_bytes = shutil.disk_usage(self._path).total
        return total_bytes // BACKUP_DISK_PART if self._node_bytes and total_bytes else inf

    def _delete_parts(self, cluster: str) -> None:
        for path in self._path.glob("*.*.part"):
            backup = parse(path.name.rsplit(".", 2)[0])
            if backup is not None and backup.cluster == cluster:
                path.unlink()

    def _make_room(self, new: Backup, size: int) -> None:
        """Deletes old backups until `size` more bytes leave enough free. Raises BackupError if that can't be done."""
        disk = shutil.disk_usage(self._path)
        kept_free = self._node_bytes + min(disk.total // 8, BACKUP_MARGIN_BYTES_MAX)
        lacking = kept_free + size - disk.free
        if lacking <= 0 or not disk.total:  # some network file systems report no size
            return
        no_room = (
            f"{self._path} has too little space for this backup: {kept_free // MIB} MiB of its disk must stay free"
        )
        if self._keeps_all:
            raise BackupError(
                f"{no_room}, and no backup is deleted while a misconfiguration is suspected: {self._keeps_all}"
            )
        sizes = self.sizes()
        dated = dated_backups(self, sizes, new.cluster) if self._keeps_by_count else []
        backups = dated + backups_in(sizes, new.cluster)
        unverified = [backup for backup in backups if not backup.is_good]
        inherited = inherited_by(new, sizes, self._every_ms)
        candidates = unverified + inherited + expendable([backup for backup in backups if backup.is_good])
        for backup in candidates:
            self.remove(backup)
            sync_directory(self._path)
            lacking -= backup.bytes
            if lacking <= 0:
                return
        raise BackupError(
            f"{no_room}. Delete other files there, such as an earlier cluster's backups, "
            "or set backup.to to a bucket or a larger disk"
        )


def _try_lock(descriptor: int) -> bool:
    """Takes a lock, or returns False if another process has it."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
