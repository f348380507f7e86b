"""Connects the commands of backup.py to `riverbus.backups`: its settings, their files, and a node's room."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from datetime import timedelta
from itertools import chain
from pathlib import Path
from typing import Any

from riverbus.backups import catalog, dated, lineage
from riverbus.backups.folder import Folder
from riverbus.backups.freshest import freshest
from riverbus.backups.packing import chunks_of, is_packed, unpacked
from riverbus.backups.settings import S3_SCHEME, Settings
from riverbus.backups.store import opened
from riverbus.cli import output
from riverbus.cli.admin_client import Cluster
from riverbus.core.model.status import BackupInventory, Status
from riverbus.core.state.backup import BadBackup, Readable
from riverbus.limits import DISK_RESERVE_BYTES, GIB, KIB
from riverbus.messages.credentials import trim_secret
from riverbus.runtime.admin.answers import ByNode
from riverbus.runtime.config.backup_section import Backup, without_file_scheme
from riverbus.runtime.config.config import ConfigError, load_backup
from riverbus.runtime.config.lint import ROOM
from riverbus.runtime.config.suspect_settings import Action, why_suspended
from riverbus.runtime.disk.identity import read_identity
from riverbus.runtime.disk.storage import room_of

_NO_DESTINATION = (
    "a folder or s3://BUCKET/PREFIX must be given (to `backup run` as --to), or set as backup.to in the file of "
    "--config, or as RIVERBUS_BACKUP_TO"
)


def settings_of(
    config: Path | None, to: str | None, keep: str | None = None, cluster: Cluster | None = None
) -> Settings:
    """Reads [backup] from the variables and the file. `to` overrides its destination. Ends the command at a mistake.

    `keep` is the text of --keep, which may be in doubt like the setting. If nothing names a destination, the settings
    are those of the `cluster`'s node on this machine.
    """
    try:
        section = load_backup(config, to=to, keep=keep)
    except ConfigError as error:
        output.fail(*error.problems, code=output.USAGE)
    to = without_file_scheme(to) if to else section.to
    if not to and cluster is not None:
        section = _section_of_node(cluster, section)
        to = section.to
    if not to:
        output.fail(_NO_DESTINATION, code=output.USAGE)
    with output.usage_errors():
        return settings_from(section, to)


def _section_of_node(cluster: Cluster, own: Backup) -> Backup:
    """Returns a local node's [backup], overridden by the command's `own` settings. Ends the command if it has none."""
    if cluster.is_remote:
        output.fail(_NO_DESTINATION, "a node reveals its backup destination only through --data", code=output.USAGE)
    exported, problems = cluster.first_answer("GET", "/backup/settings", dict[str, Any])
    if exported is None:
        output.fail(_NO_DESTINATION, *problems, code=output.USAGE)
    section = Backup.imported(exported)
    if not section.to:
        output.fail(_NO_DESTINATION, f"the node at {cluster.endpoints[0]} has no backup.to", code=output.USAGE)
    stated = {name: getattr(own, name) for name in own.model_fields_set if getattr(own, name) is not None}
    doubts = [*section.doubts, *(doubt for doubt in own.doubts if doubt.suspends)]
    return section.model_copy(update=stated).with_doubts(doubts)


def settings_from(section: Backup, to: str) -> Settings:
    """Returns a section's settings for this destination. Raises ValueError if a secret's file can't be read."""
    is_room_in_doubt = any(doubt.name == ROOM for doubt in section.doubts)  # no backup might fit in it
    return Settings(
        to=to,
        every_ms=section.every,
        keep_ms=section.keep,
        room_bytes=0 if is_room_in_doubt else section.room,
        keeps_all=why_suspended(Action.EXPIRY, section.doubts),
        must_encrypt=why_suspended(Action.PLAIN_UPLOAD, section.doubts),
        other_doubts=tuple(str(doubt) for doubt in section.doubts if not doubt.suspends),
        passphrase=section.read_secret("passphrase") or "",
        endpoint=section.endpoint or "",
        region=trim_secret(section.region or ""),
        access_key=trim_secret(section.read_secret("access_key") or ""),
        secret_key=trim_secret(section.read_secret("secret_key") or ""),
        session_token=trim_secret(section.read_secret("session_token") or ""),
        role=section.role,
        addressing=section.addressing,
    )


def inventory_of(settings: Settings, count: int, unencrypted: int, warnings: Sequence[str] = ()) -> BackupInventory:
    """Returns what a node is to report of a destination."""
    address = settings.to if settings.to.startswith(S3_SCHEME) else os.path.abspath(settings.to)
    return BackupInventory(output.printable_name(address), count, unencrypted, tuple(warnings))


def newest_file(config: Path | None, to: str | None, cluster: str) -> str:
    """Returns the path or URL that --newest means, and prints its age. Ends the command if the operator must choose."""
    settings = settings_of(config, to)
    with opened(settings) as destination:
        try:
            last = lineage.newest(destination, cluster)
        except lineage.SeveralClusters as error:
            output.fail(str(error), *error.choices)
        backup = freshest(destination, last, settings.passphrase, output.complain)
    age_s = int(time.time()) - backup.begun_ms // 1000
    age = f"{timedelta(seconds=age_s)} ago" if age_s >= 0 else "which is ahead of this machine's clock"
    output.errors.print(f"the newest backup in {destination.address()} has the data of {backup.begun}, {age}")
    return destination.address(backup.name)


def note_restore(file: str, config: Path | None, parent: str, data: Path, is_newest: bool) -> None:
    """Records beside a backup which cluster was made of it. A destination that is read-only gets a warning."""
    address, name = os.path.split(file)
    is_in_destination = is_newest or catalog.parse(name) is not None or dated.is_dated(name)
    if not is_in_destination:
        return
    try:
        with opened(settings_of(config, address or ".")) as destination:
            lineage.note_restore(destination, parent, read_identity(data).cluster_id)
    except OSError as error:
        output.complain(
            f"the restore could not be recorded, so a later --newest will need --cluster: {output.reason(error)}"
        )


@contextmanager
def plain_backup(file: str, config: Path | None) -> Iterator[tuple[Readable, int]]:
    """Opens a backup of any form in a file, a pipe or a bucket. Gives its plain bytes, and their number or 0."""
    if file.startswith(S3_SCHEME):
        address, name = os.path.split(file)
        if not (name and address.startswith(S3_SCHEME)):
            output.fail("a backup in a bucket must be named in full, as `backup list` shows it", code=output.USAGE)
        settings = settings_of(config, address)
        with opened(settings) as bucket, closing(bucket.read(name)) as chunks:
            bucket.prepare()
            yield unpacked(chunks, settings.passphrase), 0
        return
    with nullcontext(sys.stdin.buffer) if file == "-" else open(file, "rb") as source:
        head = source.read(KIB)
        passphrase = settings_of(config, file).passphrase if is_packed(head) else ""
        size = 0 if file == "-" or is_packed(head) else os.fstat(source.fileno()).st_size
        yield unpacked(chain([head], chunks_of(source, 64 * KIB)), passphrase), size


@contextmanager
def plain_sources(sources: Sequence[Path], config: Path | None, room: Path) -> Iterator[list[Path]]:
    """Gives the sources of a salvage, with a temporary plain copy in `room` for each packed backup."""
    with ExitStack() as copies:
        paths = list(sources)
        for index, source in enumerate(sources):
            if _is_packed_file(source):
                folder = copies.enter_context(tempfile.TemporaryDirectory(prefix=".salvage-", dir=room))
                paths[index] = Path(folder, source.name)
                _unpack(source, config, paths[index])
        yield paths


def _is_packed_file(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return is_packed(file.read(KIB))


def _unpack(source: Path, config: Path | None, target: Path) -> None:
    """Writes as much of a backup as can be read. Raises BadBackup if that is nothing."""
    with plain_backup(str(source), config) as (plain, _), target.open("wb") as copy:
        try:
            copy.writelines(chunks_of(plain))
        except BadBackup as error:
            if not copy.tell():
                raise
            output.complain(f"{source}: {error}")


def with_node_room(settings: Settings, cluster: Cluster) -> Settings:
    """Adds what a folder must leave to the nodes. It creates the folder, to measure its disk. Raises OSError."""
    if "://" in settings.to:
        return settings
    Folder(settings).prepare()
    return replace(settings, node_bytes=_node_bytes_in(Path(settings.to), cluster))


def _node_bytes_in(folder: Path, cluster: Cluster) -> int:
    """Returns the free space that nodes need on the folder's file system, which is 0 if none uses that.

    Containers and subvolumes hide which file system a path is on. So a node that has about as much free space as the
    folder is taken to share it. If no node answers, the default reserve is assumed.
    """
    machines, _ = cluster.first_answer("GET", "/api/machine", ByNode[dict[str, Any]])
    disk = shutil.disk_usage(folder)
    status, _ = cluster.first_answer("GET", "/status", Status)
    if machines is None or status is None:
        return DISK_RESERVE_BYTES
    tolerance = min(disk.total // 16, GIB)
    sharing: int = sum(abs(node["disk_free_bytes"] - disk.free) <= tolerance for node in machines["nodes"].values())
    asked = cluster.endpoints[0]
    # Two rounds of snapshots and a compaction.
    estimated = DISK_RESERVE_BYTES + max(sharing, 1) * (2 * status.data.memory_bytes + status.history.stored_bytes // 2)
    if isinstance(asked, Path) and asked.stat().st_dev == folder.stat().st_dev:
        return max(estimated, _stated_need(asked, status))
    return estimated if sharing else 0


def _stated_need(data: Path, status: Status) -> int:
    """Returns the free space below which a local node refuses writes. This includes its limits.disk_reserve."""
    fill = status.budgets.get("disk")
    if fill is None or not fill.limit:
        return 0
    room = room_of(data, os.statvfs(data), reserve_bytes=0, unwritten_bytes=0)
    spare_bytes = max(0, fill.limit - fill.used - room.log_bytes)  # see DiskWatch.fill
    return room.free_bytes - spare_bytes
