"""The identity of a node's data directory. A node that lost its data can't come back under its old id.

A new directory gets a random incarnation. Only the member with the lowest id founds the cluster, when it has links to
all others and no member knows a cluster. It writes down the incarnations of all members, and the cluster's id, which
is a hash of them. The others copy its record if their own incarnation is in it. So there can't be two records, even
after a crash. Raft runs only after that, and the record is durable before any other node learns it.

A node may also join later (`join`). What a node knows of the members (core/model/membership.py) is written down, too.
Until the log has a membership, the file keeps format 1, so that an older release can start again. Only one process at
a time can use a directory (flock).
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import json
import os
import shutil
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from riverbus._native import Log, Raft
from riverbus.core.model.membership import Membership, disk_number_of, fault_of, founded, from_bytes, peer_of, to_bytes
from riverbus.limits import MIB, NODES_MAX, SHARDS_DEFAULT, SHARDS_MAX
from riverbus.runtime.disk.files import (
    DIRECTORY_MODE,
    FULL,
    FileThread,
    make_directory,
    make_private,
    naming,
    write_durably,
)

FILE_NAME = "identity.json"
LOCK_NAME = "lock"
DATA_NAMES = ("log", "snapshots")
PROMOTING_NAME = "promoting"  # the folder in which promotion.py works
_PROCESS_WIDTH = 20  # width of the process id in the lock file
_FORMAT = 2
NOT_OURS = frozenset(("lost+found",))  # the root of a file system has this folder
_WITHOUT_IDENTITY = "Without it, the node must be replaced (`riverbus member replace`) or its data salvaged"


class IdentityError(Exception):
    """This node can't use the data directory with this configuration. The text explains why to the operator."""


class DamagedIdentity(IdentityError):
    """The identity file is missing or unreadable. The data beside it may be intact."""


class _Format(msgspec.Struct):
    format: int


class _FirstFile(msgspec.Struct, forbid_unknown_fields=True):
    """The identity file in format 1. `peers` are the founders without the node itself."""

    format: int
    cluster_id: str
    node_id: int
    incarnation: str
    shards: int
    bootstrapped: bool
    peers: dict[int, str]
    check: str


_STORED_NAMES = {"disk_number": "life", "membership": "roster", "is_caught_up": "is_seated"}


class _File(msgspec.Struct, forbid_unknown_fields=True, rename=_STORED_NAMES):
    """The identity file in the present format. `founders` is empty until the node knows its cluster."""

    format: int
    cluster_id: str
    node_id: int
    disk_number: int
    incarnation: str
    shards: int
    founders: dict[int, str]
    membership: bytes
    is_caught_up: bool
    check: str


def cluster_id_of(incarnations: Mapping[int, str]) -> str:
    """The id of the cluster that has exactly these members: 32 hex digits."""
    lines = "".join(f"{node}:{incarnations[node]}\n" for node in sorted(incarnations))
    return hashlib.sha256(b"riverbus cluster\n" + lines.encode()).hexdigest()[:32]


@dataclass(eq=False)
class Identity:
    """An open data directory. `incarnations` has all founders, and is empty until the cluster is founded.

    `members` are the configured nodes: they found the cluster. `membership` has its members from then on.
    `is_caught_up`: the log and the snapshots have all shards. If one is missing later, it was lost.

    Until the node serves, it waits for the file. What changes later is written by a thread, one write after the other:
    a disk may hang, and the event loop must go on.
    """

    path: Path
    _lock: int
    node_id: int
    shards: int
    members: tuple[int, ...]
    incarnation: str

    def __post_init__(self) -> None:
        self.cluster_id = ""
        self.incarnations: dict[int, str] = {}
        self.disk_number = 0
        self.membership: Membership | None = None
        self.is_caught_up = True
        self.is_behind = False  # see `adopt`
        self._has_all_shards = False  # see `seat`
        self.failure: str | None = None  # why the thread's last write failed
        self._thread: FileThread | None = None

    @property
    def peer(self) -> int:
        """This node, as Raft and the other nodes know it."""
        return peer_of(self.node_id, self.disk_number)

    @property
    def is_bootstrapped(self) -> bool:
        return bool(self.cluster_id)

    @property
    def founder(self) -> int:
        return self.members[0]

    @property
    def others(self) -> tuple[int, ...]:
        """All peers of this node."""
        peers = self.members if self.membership is None else tuple(member.peer for member in self.membership.members)
        return tuple(peer for peer in peers if peer != self.peer)

    def bootstrap(self, incarnations: Mapping[int, str], level: int = 1) -> None:
        """Write the founded cluster's record to the disk. Raises OSError, IdentityError.

        `level` is the one that the cluster begins with.
        """
        assert not self.is_bootstrapped, "a bug in Riverbus: the cluster is founded a second time"
        if tuple(sorted(incarnations)) != self.members:
            raise IdentityError(
                f"the cluster has nodes {_ids(incarnations)}, the configuration {_ids(self.members)}: "
                "node.cluster must be the same on all nodes"
            )
        if incarnations[self.node_id] != self.incarnation:
            raise IdentityError(
                f"the cluster knows node {self.node_id} with another data directory: start it with that one, "
                f"or if that is lost, run `riverbus member replace {self.node_id}`"
            )
        self._change(self._record(incarnations, founded(incarnations, {}, level)))

    def join(self, membership: Membership, shards: int) -> None:
        """A member has let this node in: write that down. The log must be empty. Raises OSError, IdentityError."""
        assert not self.is_bootstrapped, "a bug in Riverbus: a data directory joins a second cluster"
        member = membership.member_of(self.node_id)
        if member is None or member.incarnation != self.incarnation:
            raise IdentityError(
                f"the cluster knows node {self.node_id} with another data directory: start it with that one, "
                f"or if that is lost, run `riverbus member replace {self.node_id}`"
            )
        self.shards = shards
        self._change(
            replace(
                self._record(membership.founders, membership),
                disk_number=disk_number_of(member.peer),
                is_caught_up=False,
            )
        )

    def adopt(self, membership: Membership) -> None:
        """The members are these from now on; the file follows. After a crash, the log of shard 0 knows what it lacks.

        The list of nodes that are away changes with each restart, and is not written down. If the disk refuses the
        file, `is_behind` says so until this is called again.
        """
        known, self.membership = self.membership, membership
        if self.is_behind or known is None or _lasting(known) != _lasting(membership):
            self._write_later()

    def seat(self) -> None:
        """Records in the identity file that the disk has all shards.

        `is_caught_up` is True once the file says so. If the write fails, `adopt` tries it again.
        """
        if not self._has_all_shards:
            self._has_all_shards = True
            self._write_later()

    def close(self) -> None:
        """Write what has changed, and let another process use the directory. Idempotent."""
        if self._thread is not None:
            self._thread.close()
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def invariants(self) -> None:
        assert self.node_id in self.members
        assert list(self.members) == sorted(set(self.members))
        assert bool(self.incarnations) == self.is_bootstrapped
        if self.is_bootstrapped:
            assert self.cluster_id == cluster_id_of(self.incarnations)
            assert self.membership is not None
            assert self.membership[self.peer].incarnation == self.incarnation

    def _change(self, record: _File) -> None:
        """Write the file. The record holds once it is durable."""
        self._write(record)
        self._take(record)

    def _write_later(self) -> None:
        self.is_behind = False
        if self._thread is None:
            self._thread = FileThread(asyncio.get_running_loop(), "identity writer")
        record = self._record(self.incarnations, self.membership)

        def write() -> str | None:
            try:
                self._write(record)
            except OSError as error:
                return error.strerror or str(error)
            return None

        self._thread.submit_then(write, partial(self._on_written, record.is_caught_up))

    def _on_written(self, is_caught_up: bool, failure: str | None) -> None:
        self.failure = failure
        self.is_behind = bool(failure)
        self.is_caught_up = self.is_caught_up or (is_caught_up and not failure)

    def _record(self, founders: Mapping[int, str], membership: Membership | None) -> _File:
        return _File(
            format=_FORMAT,
            cluster_id=cluster_id_of(founders) if founders else "",
            node_id=self.node_id,
            disk_number=self.disk_number,
            incarnation=self.incarnation,
            shards=self.shards,
            founders=dict(sorted(founders.items())),
            membership=b"" if membership is None or not membership.version else to_bytes(membership),
            is_caught_up=self.is_caught_up or self._has_all_shards,
            check="",
        )

    def _write(self, record: _File) -> None:
        written = record if record.membership else _of_first_format(record)
        written.check = _check_of(written)
        write_durably(self.path / FILE_NAME, json.dumps(msgspec.to_builtins(written), indent=2).encode() + b"\n")

    def _take(self, record: _File) -> None:
        self.cluster_id, self.incarnations = record.cluster_id, record.founders
        self.disk_number, self.is_caught_up = record.disk_number, record.is_caught_up
        if record.founders:
            self.membership = _membership_of(record)

    def _adopt_file(self, record: _File, shards: int | None) -> None:
        if record.node_id != self.node_id:
            raise IdentityError(
                f"data directory {self.path} belongs to node {record.node_id}, this is node {self.node_id}: "
                "correct node.id or node.data"
            )
        if shards not in (None, record.shards):
            raise IdentityError(
                f"data directory {self.path} was made for {record.shards} shards, the configuration says {shards}; "
                "the number of shards is fixed when a cluster is created, so leave node.shards out"
            )
        self.incarnation, self.shards = record.incarnation, record.shards
        self._take(record)
        if self.membership is not None and (fault := fault_of(self.membership)) is not None:
            raise IdentityError(f"data directory {self.path} can't be used: {fault}")
        if self.is_bootstrapped and not record.membership and tuple(self.incarnations) != self.members:
            raise IdentityError(
                f"data directory {self.path} belongs to a cluster of nodes {_ids(self.incarnations)}, the "
                f"configuration names {_ids(self.members)}: correct node.cluster or node.data"
            )
        self.invariants()


def open_identity(
    path: Path,
    node_id: int,
    shards: int | None,
    members: Iterable[int],
    entropy: Callable[[int], bytes] = os.urandom,
) -> Identity:
    """Open a data directory, or make it. `members` are the ids of the configured nodes. `shards` may be left to it.

    Raises IdentityError if the directory is in use or damaged, or belongs to another node, or was made for other shards
    or members. Raises OSError also if other users can read it and its mode can't be changed.
    """
    all_members = tuple(sorted({node_id, *members}))
    if not all(0 < node < 2**32 for node in all_members) or len(all_members) > NODES_MAX:
        raise IdentityError(f"a cluster must have 1 to {NODES_MAX} nodes with ids from 1 on, got {_ids(all_members)}")
    if shards is not None and not 1 <= shards <= SHARDS_MAX:
        raise IdentityError(f"a cluster must have 1 to {SHARDS_MAX} shards, got {shards}")
    make_directory(path)
    lock = _lock(path)
    try:
        identity = Identity(path, lock, node_id, shards or SHARDS_DEFAULT, all_members, entropy(16).hex())
        record = _read(path)
        if record is not None:
            identity._adopt_file(record, shards)
        else:
            _check_has_no_data(path)
            identity._change(identity._record({}, None))
        make_private(path, (FILE_NAME, LOCK_NAME, *DATA_NAMES))
    except BaseException:
        os.close(lock)
        raise
    return identity


class Known(NamedTuple):
    """What the directory of a stopped node says about it and its cluster."""

    cluster_id: str
    peer: int
    shards: int
    membership: Membership


def read_identity(path: Path) -> Known:
    """Reads the identity of a stopped node's directory, and changes nothing. Raises IdentityError, OSError."""
    record = _read(path)
    if record is None and any((path / name).is_dir() for name in DATA_NAMES):
        raise DamagedIdentity(f"{FILE_NAME} is missing. {_WITHOUT_IDENTITY}")
    if record is None or not record.founders:
        raise IdentityError(f"{path} is no data directory of a node that belongs to a cluster: check the path")
    return Known(record.cluster_id, peer_of(record.node_id, record.disk_number), record.shards, _membership_of(record))


def _lock(path: Path) -> int:
    descriptor = os.open(path / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        owner = os.pread(descriptor, _PROCESS_WIDTH, 0).decode(errors="replace").strip() or "unknown"
        os.close(descriptor)
        if isinstance(error, BlockingIOError):
            raise IdentityError(
                f"data directory {path} is in use by another node (process {owner}): stop that one, "
                "or choose another directory"
            ) from None
        raise
    try:
        os.pwrite(descriptor, f"{os.getpid():<{_PROCESS_WIDTH}}\n".encode(), 0)  # in place, which needs no room
    except OSError as error:
        # The number is only for the error above. Without it a node can still start on a full disk.
        if error.errno not in FULL:
            os.close(descriptor)
            raise
    return descriptor


def _read(path: Path) -> _File | None:
    file = path / FILE_NAME
    try:
        with naming(file):
            data = file.read_bytes()
    except FileNotFoundError:
        return None
    try:
        # Read the format first, because a later version's file may have other fields.
        known = msgspec.json.decode(data, type=_Format, strict=False)
        if not 1 <= known.format <= _FORMAT:
            raise IdentityError(
                f"{file} has format {known.format}; this version of Riverbus knows {_FORMAT}: install a newer one"
            )
        kind: type[_FirstFile | _File] = _FirstFile if known.format == 1 else _File
        written = msgspec.json.decode(data, type=kind, strict=False)
        record = _of_today(written) if isinstance(written, _FirstFile) else written
        if record.membership:
            from_bytes(record.membership)
    except ValueError as error:
        raise DamagedIdentity(f"{file} is damaged: {error}. {_WITHOUT_IDENTITY}") from None
    if written.check != _check_of(written) or record.cluster_id != (
        cluster_id_of(record.founders) if record.founders else ""
    ):
        raise DamagedIdentity(f"{file} is damaged: its checksum does not match what it says. {_WITHOUT_IDENTITY}")
    return record


def _membership_of(record: _File) -> Membership:
    return from_bytes(record.membership) if record.membership else founded(record.founders, {})


def _lasting(membership: Membership) -> tuple[object, ...]:
    """The parts of a membership that a stopped node has to know."""
    return membership.listed, membership.founders, membership.level


def _of_today(first: _FirstFile) -> _File:
    founders = {**first.peers, first.node_id: first.incarnation} if first.bootstrapped else {}
    return _File(
        format=_FORMAT,
        cluster_id=first.cluster_id,
        node_id=first.node_id,
        disk_number=0,
        incarnation=first.incarnation,
        shards=first.shards,
        founders=dict(sorted(founders.items())),
        membership=b"",
        is_caught_up=True,
        check="",
    )


def _of_first_format(record: _File) -> _FirstFile:
    others = {node: incarnation for node, incarnation in record.founders.items() if node != record.node_id}
    return _FirstFile(
        format=1,
        cluster_id=record.cluster_id,
        node_id=record.node_id,
        incarnation=record.incarnation,
        shards=record.shards,
        bootstrapped=bool(record.founders),
        peers=others,
        check="",
    )


def _check_of(record: _File | _FirstFile) -> str:
    body = {**msgspec.to_builtins(record), "check": ""}
    return hashlib.sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()[:16]


def _check_has_no_data(path: Path) -> None:
    """Refuse a directory that has a log but no identity: it must not get a new identity."""
    if (path / PROMOTING_NAME).exists():
        raise IdentityError(f"the promotion of {path} was interrupted: run `riverbus promote` again")
    for entry in sorted(path.iterdir()):
        if entry.name not in NOT_OURS and entry.is_dir() and any(entry.iterdir()):
            raise IdentityError(
                f"data directory {path} has data ({entry.name}) but no {FILE_NAME}; "
                "give this node an empty directory, or the whole of its own back"
            )


def _ids(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(nodes)))


def open_log(data: Path, identity: Identity, shards: int) -> Log:
    """Opens the log. Until the cluster is founded, each start makes a new one, because the members may have changed.

    Before a cluster is founded, its nodes write the first records of each shard to their logs. So if the cluster is
    founded and the log is empty, somebody has deleted the log, or mounted another disk. Such a node must not go on: it
    could vote twice in a term, and it has forgotten messages that it acknowledged.

    Raises IdentityError, LogError, LogDamaged, OSError.
    """
    path = data / "log"
    if not identity.is_bootstrapped and path.exists():
        shutil.rmtree(path)
    path.mkdir(DIRECTORY_MODE, exist_ok=True)
    # The log gives space back in whole files, so a small disk gets small ones.
    log = Log.open(str(path), file_bytes=max(2 * MIB, min(shutil.disk_usage(path).total // 64, 32 * MIB)))
    if not identity.is_bootstrapped:
        for shard in range(shards):
            Raft.bootstrap(log, shard, sorted(identity.members))
        log.flush()
        log.sync()
        return log
    lost = [shard for shard in range(shards) if not Raft.is_bootstrapped(log, shard)]
    if lost and identity.is_caught_up:
        log.close()
        raise IdentityError(
            f"{path} holds nothing of shards {lost}, though this node has taken part in its cluster: its log is lost. "
            "Mount or restore what was there; a node that lost its log cannot come back under its old identity"
        )
    return log
