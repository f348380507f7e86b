"""`riverbus backup run`, `list`, `save` and `verify`, `riverbus restore`, and `riverbus salvage`.

`-` stands for standard output or input, so a backup can go through other programs, for example to encrypt it. A file is
written under another name until it is whole, and none is ever replaced.
"""

from __future__ import annotations

import atexit
import os
import signal
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from io import BytesIO
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO, NamedTuple

import msgspec
import typer

from riverbus import system
from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, decoded, requested, with_cluster
from riverbus.limits import SNAPSHOT_SYNC_BYTES
from riverbus.quoting import shell_word
from riverbus.units import parse_duration

if TYPE_CHECKING:
    from riverbus.backups.catalog import Backup
    from riverbus.backups.settings import Settings
    from riverbus.backups.store import Stored
    from riverbus.core.state.backup import BackupReader, Header, Readable
    from riverbus.runtime.disk.salvage import Salvage

_HEED_SIGNALS_S = 1.0
_STALL_S = 600.0  # a node may first have to write a large snapshot
_PROGRESS_S = 5.0
_MIB = 1 << 20
_DESTINATION = (
    "Backup destination: a directory or s3://BUCKET/PREFIX. Defaults to backup.to, here or at the node of --data."
)
_RECEIPT_NAME = "restored-from"  # in a data directory: the backup of `restore --once`
_NICENESS = 10  # a node on the same machine goes first

backup_commands = typer.Typer(help="Back up a running cluster, list backups, or verify a backup.", no_args_is_help=True)
File = Annotated[str, typer.Argument(metavar="FILE", help="File to write, or - for standard output.")]
Source = Annotated[
    str, typer.Argument(metavar="FILE", help="Backup to read: a file, an s3:// URL, or - for standard input.")
]
ConfigFile = Annotated[
    Path | None, typer.Option(envvar="RIVERBUS_CONFIG", help="Configuration file (TOML) with the backup settings.")
]
Json = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
Progress = Annotated[
    bool | None,
    typer.Option(
        "--progress/--no-progress",
        help="Show progress on standard error. By default, progress is shown if standard error is a terminal.",
    ),
]


@dataclass(eq=False)
class Meter:
    """Prints a line after the first MiB, and then one every few seconds."""

    verb: str
    is_wanted: bool | None  # None: if standard error is a terminal
    total: int = 0
    done: int = 0
    next_at: float = 0.0

    def add(self, size: int, shard: int | None = None, shards: int = 0) -> None:
        self.done += size
        if self.done >= _MIB and (now := time.monotonic()) >= self.next_at:
            self.next_at = now + _PROGRESS_S
            total = f" of {self.total // _MIB}" if self.total else ""
            done = "" if shard is None else f", {shard} of {shards} shards done"
            if sys.stderr.isatty() if self.is_wanted is None else self.is_wanted:
                output.errors.print(f"{self.verb} {self.done // _MIB}{total} MiB{done}")


class _Metered(NamedTuple):
    source: Readable
    meter: Meter

    def read(self, size: int) -> bytes:
        self.meter.add(len(data := self.source.read(size)))
        return data


@backup_commands.command()
@with_cluster
def run(
    cluster: Cluster,
    to: Annotated[str | None, typer.Option(metavar="DEST", help=_DESTINATION)] = None,
    keep: Annotated[
        str | None, typer.Option(metavar="AGE", help="How long to keep backups. Defaults to backup.keep.")
    ] = None,
    keep_last: Annotated[
        int | None,
        typer.Option(
            min=1, metavar="N", help="Keep this many backups regardless of their age, instead of using --keep."
        ),
    ] = None,
    config: ConfigFile = None,
    json: Json = False,
    progress: Progress = None,
) -> None:
    """Store a compressed backup in a directory or S3 bucket, verify it, and then expire the cluster's older backups."""
    from riverbus.cli.backup_files import inventory_of, settings_of

    settings = settings_of(config, to, keep, cluster)
    if keep is not None and keep_last is not None:
        output.fail("only one of --keep and --keep-last must be given, got both", code=output.USAGE)
    if keep_last is not None:
        settings = replace(settings, keep_last=keep_last)
    if keep is not None:
        with output.usage_errors("--keep: "):
            settings = replace(settings, keep_ms=parse_duration(keep))
        if not settings.keep_ms:
            output.fail(f"--keep: must be more than 0, got {keep}", code=output.USAGE)
    clean_up_when_ended()
    os.nice(_NICENESS)
    begun_at = time.monotonic()
    try:
        file, stored = _store(cluster, settings, Meter("stored", progress))
    except (OSError, ValueError) as error:
        _report(cluster, failure=output.reason(error))
        raise
    _report(cluster, begun_ms=stored.backup.begun_ms)
    stored.warnings += settings.other_doubts
    inventory = inventory_of(settings, stored.good_count, stored.unencrypted_count, stored.warnings)
    _report(cluster, inventory=msgspec.to_builtins(inventory))  # a node accepts one field per request
    seconds = time.monotonic() - begun_at
    for warning in stored.warnings:
        output.complain(warning)
    if json:
        more = {"plain_bytes": stored.plain_bytes, "expired": stored.expired, "warnings": stored.warnings}
        output.print_json({**_facts_of(stored.backup, file), **more, "seconds": seconds})
        return
    sizes = f"{stored.plain_bytes / _MIB:.1f} MiB stored as {stored.backup.bytes / _MIB:.1f} MiB"
    output.say(f"{file}: {sizes} and verified in {seconds:.1f} s", *(f"expired {name}" for name in stored.expired))


def _report(cluster: Cluster, **result: object) -> None:
    """Reports the result to a node, for `doctor`. A refusal is ignored, because it does not affect the backup."""
    cluster.first_answer("POST", "/backup/result", object, result)


def _store(cluster: Cluster, settings: Settings, meter: Meter) -> tuple[str, Stored]:
    """Stores a backup from the first node that gives one. Returns its path or URL, too. Raises BadBackup, OSError."""
    from riverbus.backups.packing import Joined
    from riverbus.backups.store import opened, store
    from riverbus.cli.backup_files import with_node_room

    settings = with_node_room(settings, cluster)
    with opened(settings) as destination:
        destination.prepare()
        response, chunks = _begin(cluster, is_reported=True)
        with response:
            stored = store(destination, settings, _Metered(Joined(chunks), meter))
        return destination.address(stored.backup.name), stored


@backup_commands.command("list")
@with_cluster
def list_backups(
    cluster: Cluster,
    to: Annotated[str | None, typer.Argument(metavar="[DEST]", help=_DESTINATION)] = None,
    config: ConfigFile = None,
    json: Json = False,
) -> None:
    """List the verified backups in a directory or S3 bucket. The newest backup of each cluster is listed last."""
    from riverbus.backups.catalog import backups_in
    from riverbus.backups.dated import dated_backups
    from riverbus.backups.store import opened
    from riverbus.cli.backup_files import settings_of

    with opened(settings_of(config, to, cluster=cluster)) as destination:
        sizes = destination.sizes()
        backups = dated_backups(destination, sizes) + backups_in(sizes)
    for backup in backups:
        file = destination.address(backup.name)
        if not backup.is_good:
            output.complain(f"{file} is not verified")
        elif json:
            output.print_json(_facts_of(backup, file))
        else:
            output.say(f"{backup.bytes / _MIB:9.1f} MiB  {file}")
    if not backups:
        output.errors.print(f"{destination.address()} has no backups")


def _facts_of(backup: Backup, file: str) -> dict[str, object]:
    names = ("name", "cluster", "number", "begun_ms", "bytes", "is_encrypted")
    return {"file": file} | {name: getattr(backup, name) for name in names}


@backup_commands.command()
@with_cluster
def save(cluster: Cluster, file: File, json: Json = False, progress: Progress = None) -> None:
    """Save a backup of the whole cluster from one running node. Protect the file, because it contains all messages."""
    from riverbus.core.state.backup import BackupReader
    from riverbus.runtime.disk.files import new_file

    if file == "-" and sys.stdout.isatty():
        output.fail(
            "a backup is binary, so standard output must be a file or a pipe, got a terminal", code=output.USAGE
        )
    clean_up_when_ended()
    os.nice(_NICENESS)
    begun_at = time.monotonic()
    try:
        # With PYTHONUNBUFFERED, sys.stdout.buffer is a raw file, and a signal cuts its writes short.
        with open(sys.stdout.fileno(), "wb", closefd=False) if file == "-" else new_file(Path(file)) as target:
            opened, chunks = _begin(cluster)
            with opened:
                reader = BackupReader(_Copied(chunks, target, file != "-"))
                rows = list(_sizes(reader, Meter("saved", progress)))
            target.flush()
    except BrokenPipeError:
        output.give_up_stdout()
        output.fail(
            "the program reading the backup exited before the backup was complete: check its error, and try again"
        )
    if file == "-":
        return
    seconds = time.monotonic() - begun_at
    speed = f"{reader.bytes / _MIB:.1f} MiB in {seconds:.1f} s, {reader.bytes / _MIB / seconds:.1f} MiB/s"
    _print(json, f"{file}: {speed}", rows, file=file, bytes=reader.bytes, seconds=seconds)


def _sizes(reader: BackupReader, meter: Meter) -> Iterator[dict[str, int]]:
    """Reads the whole backup. Yields a row for each shard."""
    for section, slices in reader.sections():
        size = 0
        for part in chain(slices, chain.from_iterable(reader.trees())):
            size += len(part)
            meter.add(len(part), section.shard, reader.header.shards)
        yield {"shard": section.shard, "entry": section.index, "bytes": size}


@dataclass(eq=False)
class _Copied:
    """Writes what is read from a source to a target, too. So it is checked on its way.

    A file is synced again and again: one flush at the end would stall the log of a node that uses the same disk.
    """

    _chunks: Iterator[bytes]
    _target: BinaryIO
    _is_file: bool
    _chunk: BytesIO = field(default_factory=BytesIO)
    _unsynced: int = 0

    def read(self, size: int) -> bytes:
        data = self._chunk.read(size)
        if size and not data:
            self._chunk = BytesIO(next(self._chunks, b""))
            data = self._chunk.read(size)
        self._target.write(data)
        self._unsynced += len(data)
        if self._is_file and self._unsynced >= SNAPSHOT_SYNC_BYTES:
            self._target.flush()
            system.sync_data(self._target.fileno())
            system.advise_unneeded(self._target.fileno(), self._target.tell())
            self._unsynced = 0
        return data


def _begin(cluster: Cluster, is_reported: bool = False) -> tuple[ExitStack, Iterator[bytes]]:
    """The response body of the first node that can make a backup now. Ends the command if none can."""
    problems = []
    for endpoint in cluster.endpoints:
        opened = ExitStack()
        try:
            response = opened.enter_context(
                requested(endpoint, "/backup", cluster.token, cluster.tls, timeout_s=_STALL_S)
            )
            if response.status_code == 200:
                return opened, response.iter_raw(_MIB)
            reasons = cluster.reasons_of(response.status_code, decoded(response.read()))
            problems += [f"{endpoint}: {reason}" for reason in reasons]
        except OSError as error:
            problems.append(f"{endpoint}: {output.reason(error)}")
        opened.close()
    if is_reported:
        _report(cluster, failure="; ".join(problems))
    return output.fail(*problems)


@backup_commands.command()
def verify(file: Source, json: Json = False, progress: Progress = None, config: ConfigFile = None) -> None:
    """Verify a backup by rebuilding the state of each shard in turn, and show what the backup contains."""
    from riverbus.core.state.backup import BackupReader
    from riverbus.runtime.disk.restore import verify as check

    os.nice(_NICENESS)
    with _source(file, config, "checked", progress) as source:
        reader = BackupReader(source)
        rows = [row._asdict() for row in check(reader)]
    _print_backup(file, reader.header, rows, json)


_FileArgument = Annotated[
    str | None,
    typer.Argument(
        metavar="[FILE]",
        help="Backup to read: a file, an s3:// URL, or - for standard input. With --newest, the backup "
        "destination to search.",
    ),
]
_ConfigOption = Annotated[
    Path | None,
    typer.Option(
        envvar="RIVERBUS_CONFIG", help="The old cluster's configuration file (TOML), with its backup settings."
    ),
]
_NewestOption = Annotated[
    bool,
    typer.Option(
        "--newest", help="Restore the newest verified backup in backup.to, or in the destination given as FILE."
    ),
]
_OnceOption = Annotated[
    bool,
    typer.Option(
        "--once",
        help="Succeed if an earlier run with --once already restored this backup into the directory. Intended for "
        "init containers.",
    ),
]


def restore(
    file: _FileArgument = None,
    *,
    data: Annotated[Path, typer.Option(help="Data directory for the new node. It must be empty or not exist yet.")],
    node_id: Annotated[int, typer.Option(min=1, max=2**32 - 1, help="ID of the new node.")] = 1,
    json: Json = False,
    config: _ConfigOption = None,
    progress: Progress = None,
    newest: _NewestOption = False,
    cluster: Annotated[
        str | None,
        typer.Option(
            metavar="ID", help="With --newest, consider only backups of the cluster with this ID or ID prefix."
        ),
    ] = None,
    once: _OnceOption = False,
) -> None:
    """Create a new cluster from a backup. This writes the data directory of the first node, which you then start."""
    from riverbus._native import LogError
    from riverbus.cli.backup_files import newest_file, note_restore
    from riverbus.runtime.config.container import MARK_NAME, MARK_TEXT, prepare_volume
    from riverbus.runtime.config.variables import is_container
    from riverbus.runtime.disk.identity import IdentityError
    from riverbus.runtime.disk.restore import restore as make_directory

    if newest:
        file = newest_file(config, file, cluster or "")
    elif file is None:
        output.fail("FILE or --newest must be given", code=output.USAGE)
    elif cluster is not None:
        output.fail("--cluster must come with --newest", code=output.USAGE)
    if once and file == "-":
        output.fail("--once must have a named backup, got a pipe", code=output.USAGE)
    receipt = data / _RECEIPT_NAME
    name = os.path.basename(file)
    if once and receipt.exists() and receipt.read_text(encoding="utf-8") == f"{name}\n":
        output.errors.print(f"already restored here: {name}")
        return
    clean_up_when_ended()
    os.umask(0o077)  # a library creates the log's files, with the mode that the process allows
    uses_container_defaults = is_container(os.environ) and config is None
    if uses_container_defaults:
        prepare_volume(data, {})
    try:
        with _source(file, config, "restored", progress) as source:
            header, rows = make_directory(source, data, node_id)
    except (IdentityError, LogError) as error:
        output.fail(str(error))
    if uses_container_defaults:
        prepare_volume(data, {MARK_NAME: MARK_TEXT})
    if once:
        prepare_volume(data, {_RECEIPT_NAME: name})
    note_restore(file, config, header.cluster, data, newest)
    _print_backup(file, header, [row._asdict() for row in rows], json)
    if json:
        return
    output.say(
        "Before browsers can reach the new cluster, add the apps that are newer than the backup again, because a "
        "browser whose app is unknown never reconnects. Restart all edges."
    )
    if uses_container_defaults:
        output.say(f"Now start a container on this volume, with RIVERBUS_NODE_ID={node_id}.")
        output.say(
            "Configure it with the old cluster's passwords, tokens and configured apps, which backups do not contain."
        )
    else:
        _print_start(header, data, node_id, config)


def _print_start(header: Header, data: Path, node_id: int, config: Path | None) -> None:
    words: list[object] = ["riverbus", "serve", "--data", data, "--node-id", node_id, "--shards", header.shards]
    if config is not None:
        output.say("Now start the node:")
        words += ["--config", config]
    elif header.known_guards == ():
        output.say("Now start the node. Add --config if the old cluster had a configuration file:")
    else:
        guards = header.known_guards
        had = "may have had configured users" if guards is None else f"had {', '.join(guards)}"
        output.say(
            f"The old cluster {had}, which backups do not contain. If you used variables such as "
            "RIVERBUS_RESP_PASSWORD, keep them and omit --config. Otherwise, replace OLD.toml with the old "
            "configuration file:"
        )
        words += ["--config", "OLD.toml"]
    output.say(" ".join(map(shell_word, words)))


def salvage(
    out: Annotated[Path, typer.Argument(metavar="OUT", help="File to write the backup to.")],
    sources: Annotated[
        list[Path], typer.Argument(metavar="SOURCE...", help="Data directories of stopped nodes, or backup files.")
    ],
    yes: Annotated[
        int | None, typer.Option(metavar="N", help="Do not ask for confirmation if this many voters are missing.")
    ] = None,
    progress: Progress = None,
    set_aside: Annotated[
        bool, typer.Option("--set-aside", help="Skip and list every write that raises an internal error.")
    ] = False,
    config: ConfigFile = None,
) -> None:
    """Build a backup from the surviving data when a quorum is permanently lost, or one write crashes every node.

    If more than half of the nodes can still be started, start them instead, because that loses no data.
    """
    from riverbus._native import LogError
    from riverbus.cli.backup_files import plain_sources
    from riverbus.runtime.disk.files import new_file
    from riverbus.runtime.disk.identity import IdentityError
    from riverbus.runtime.disk.salvage import opened
    from riverbus.runtime.disk.sources import SalvageError

    clean_up_when_ended()
    os.umask(0o077)
    room = out.absolute().parent
    try:
        with (
            new_file(out) as file,
            plain_sources(sources, config, room) as paths,
            opened(paths, room, set_aside) as salvaged,
        ):
            _print_missing(salvaged)
            if yes is not None:
                _check(salvaged, yes)
            meter = Meter("processed", progress)
            salvaged.write(file, lambda size: meter.add(size, len(salvaged.found), salvaged.shards))
            _print_found(salvaged)
            if yes is None:
                question = f"To continue, type the number of missing voters ({len(salvaged.missing)})"
                _check(salvaged, typer.prompt(question, type=int, err=True))
    except (SalvageError, IdentityError, LogError) as error:
        output.fail(str(error))
    output.say(f"{out}: done. `riverbus restore {shell_word(out)} --data DIR` creates a new cluster from this backup.")


def _print_missing(salvaged: Salvage) -> None:
    from riverbus.core.model.membership import name_of

    missing = ", ".join(map(name_of, salvaged.missing)) or "none"
    output.errors.print(f"missing voters: {missing} ({len(salvaged.missing)} of {len(salvaged.voters)})")
    if 2 * len(salvaged.missing) < len(salvaged.voters):
        output.errors.print("These are enough nodes for a cluster. If they can still be started, do that instead.")


def _check(salvaged: Salvage, missing: int) -> None:
    """Ends the command if the operator expects something else."""
    if missing != len(salvaged.missing):
        output.fail(
            f"{len(salvaged.missing)} voters are missing, not {missing}: nothing was written. Check the directories, "
            "and confirm the right number"
        )


def _print_found(salvaged: Salvage) -> None:
    """Prints what the backup has, and what is lost."""
    now_ms = time.time_ns() // 1_000_000
    for fault in salvaged.faults:
        output.errors.print(fault)
    for shard, found in enumerate(salvaged.found):
        age = f"{max(0, now_ms - found.time_ms) / 1000:.0f} s old" if found.time_ms else "of unknown age"
        text = f"the last entry is {age}, from {found.path}" if found.path else "LOST: no data can be read"
        output.errors.print(f"shard {shard}: {text}")
    output.errors.print(
        "Acknowledged messages that only the missing nodes had are lost. Publishes that were refused may appear."
    )


def clean_up_when_ended() -> None:
    """Turns SIGTERM and SIGHUP into SystemExit, so that the command can clean up.

    By default these signals end a process at once, and what it has half written stays on the disk.

    Python heeds a signal that comes just before a blocking call only behind that call: the timer cuts it short.
    """
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, _HEED_SIGNALS_S, _HEED_SIGNALS_S)
    atexit.register(signal.setitimer, signal.ITIMER_REAL, 0)  # before Python forgets what to do at a tick


@contextmanager
def _source(file: str, config: Path | None, verb: str, progress: bool | None) -> Iterator[_Metered]:
    from riverbus.cli.backup_files import plain_backup

    with plain_backup(file, config) as (source, size):
        yield _Metered(source, Meter(verb, progress, size))


def _print_backup(file: str, header: Header, rows: Sequence[Mapping[str, object]], json: bool) -> None:
    begun = datetime.fromtimestamp(header.begun_ms / 1000, UTC).isoformat(" ", "seconds")
    line = f"{file}: a whole backup of cluster {header.cluster}, begun {begun}, by Riverbus {header.release}"
    _print(json, line, rows, file=file, cluster=header.cluster, begun_ms=header.begun_ms, release=header.release)


def _print(json: bool, line: str, rows: Sequence[Mapping[str, object]], **facts: object) -> None:
    """Prints a line and a table of the shards, or the facts and the shards as JSON."""
    if json:
        output.print_json({**facts, "shards": rows})
        return
    output.say(line)
    output.print_table(rows[0], (map(str, row.values()) for row in rows), right=rows[0])
