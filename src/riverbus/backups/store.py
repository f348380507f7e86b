"""Stores one backup: packs and writes it, reads it back, marks it as good, and only then expires older ones."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import chain

from xxhash import xxh3_128

from riverbus.backups import retention
from riverbus.backups.catalog import GOOD_SUFFIX, Backup, backups_in, new_backup
from riverbus.backups.dated import dated_backups
from riverbus.backups.destination import Destination
from riverbus.backups.folder import Folder
from riverbus.backups.lineage import inherited_by
from riverbus.backups.packing import Joined, chunks_of, packed, unpacked
from riverbus.backups.settings import S3_SCHEME, BackupError, Refused, Settings
from riverbus.core.state.backup import BackupReader, BadBackup, Readable
from riverbus.limits import KIB, S3_REFUSED_DELETES_MAX

_HEAD_BYTES = 64 * KIB  # far more than a backup's header


@dataclass
class Stored:
    """A good backup, and what followed it."""

    backup: Backup
    plain_bytes: int
    expired: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    good_count: int = 0  # the cluster's good backups in the destination, with this one
    unencrypted_count: int = 0  # among those


class _Tally:
    """The size and the digest of the bytes that pass through."""

    def __init__(self) -> None:
        self.bytes = 0
        self.hash = xxh3_128()

    def of(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            self.bytes += len(chunk)
            self.hash.update(chunk)
            yield chunk


def opened(settings: Settings) -> closing[Destination]:
    """Returns the destination, for a `with` block. Raises BackupError."""
    if settings.to.startswith(S3_SCHEME):
        from riverbus.backups.bucket import Bucket  # a folder does not pay for botocore

        return closing(Bucket(settings))
    scheme, is_url, _ = settings.to.partition("://")
    if is_url:
        raise BackupError(f"the destination must be a folder or s3://BUCKET/PREFIX, got a URL of {scheme}://")
    return closing(Folder(settings))


def store(destination: Destination, settings: Settings, source: Readable) -> Stored:
    """Stores the plain backup that `source` gives, in a prepared destination. Raises BadBackup, OSError."""
    plain = Joined(chunks_of(source))
    head = plain.read(_HEAD_BYTES)
    header = BackupReader(Joined([head])).header
    with destination.turn_of(header.cluster):
        sizes = destination.sizes()
        earlier = backups_in(sizes, header.cluster)
        _check_encryption(settings, earlier)
        number = earlier[-1].number + 1 if earlier else 1
        backup = new_backup(header.cluster, number, header.begun_ms, bool(settings.passphrase))
        chunks = packed(chain([head], chunks_of(plain)), settings.passphrase)
        room_bytes = settings.room_bytes or destination.automatic_room()
        written = _Tally()
        destination.write(backup, written.of(_within(room_bytes, chunks)), header.disk_bytes or 0)
        try:
            plain_bytes = _read_back(destination, backup, settings.passphrase, written)
        except BaseException:
            with suppress(OSError):  # then it expires in its turn
                destination.delete(backup.name)
            raise
        destination.mark(backup.name + GOOD_SUFFIX)
        stored = Stored(backup._replace(bytes=written.bytes, is_good=True), plain_bytes)
        try:
            if doubt := settings.keeps_all or _doubt_of_passphrase(destination, settings.passphrase, earlier):
                stored.warnings.append(f"no backup is deleted while a misconfiguration is suspected: {doubt}")
            else:
                _expire(destination, settings, inherited_by(backup, sizes, settings.every_ms) + earlier, stored)
            destination.abort_uploads_before(backup)
        except OSError as error:  # the backup is good all the same, as with keys that may not delete
            stored.warnings.append(str(error))
        stored.warnings += destination.warnings()
        if not backup.is_encrypted and any(each.is_encrypted for each in earlier):
            stored.warnings.append("this backup is not encrypted, but earlier ones are: check backup.passphrase")
        kept = [each for each in (*earlier, stored.backup) if each.is_good and each.name not in stored.expired]
        stored.good_count = len(kept)
        stored.unencrypted_count = sum(not each.is_encrypted for each in kept)
        return stored


def _check_encryption(settings: Settings, earlier: list[Backup]) -> None:
    """Raises BackupError if the backup would reach a bucket unencrypted, and a doubt forbids that."""
    if settings.passphrase or not settings.to.startswith(S3_SCHEME):
        return
    was_plain = bool(earlier) and not earlier[-1].is_encrypted
    if (doubt := settings.must_encrypt) and not was_plain:
        raise BackupError(f"no unencrypted backup is uploaded while a misconfiguration is suspected: {doubt}")


def _doubt_of_passphrase(destination: Destination, passphrase: str, earlier: list[Backup]) -> str:
    """Returns a doubt if the passphrase does not open the last good backup, or else ""."""
    last = max((backup for backup in earlier if backup.is_good), default=None)
    if last is None or not last.is_encrypted or not passphrase:
        return ""
    try:
        with suppress(OSError), closing(destination.read(last.name)) as chunks:  # it may be archived, or gone
            unpacked(chunks, passphrase).read(1)
    except BadBackup:
        return f"backup.passphrase does not decrypt {last.name}: if you have changed it, keep the old one too"
    return ""


def _within(room_bytes: float, chunks: Iterable[bytes]) -> Iterator[bytes]:
    size = 0
    for chunk in chunks:
        size += len(chunk)
        if size > room_bytes:
            raise BackupError(f"a backup must fit in backup.room, which is {room_bytes:,} bytes: this one is larger")
        yield chunk


def _read_back(destination: Destination, backup: Backup, passphrase: str, written: _Tally) -> int:
    """Unpacks what was stored, checks all its checksums, and returns its plain size. It builds no state."""
    read = _Tally()
    with closing(destination.read(backup.name)) as chunks:
        reader = BackupReader(unpacked(read.of(chunks), passphrase))
        for _, slices in reader.sections():
            for _slice in slices:
                pass
    if read.hash.digest() != written.hash.digest():
        raise BadBackup(
            f"{destination.address(backup.name)} is damaged: it differs from what was written. Check that storage, "
            "and take a new backup"
        )
    return reader.bytes


def _expire(destination: Destination, settings: Settings, earlier: list[Backup], stored: Stored) -> None:
    """Deletes the cluster's backups that are too old or have no room. Records all of `earlier` that have gone."""
    cluster = stored.backup.cluster
    sizes = destination.sizes()
    everything = backups_in(sizes)
    own = [backup for backup in everything if backup.cluster == cluster]
    others_bytes = sum(backup.bytes for backup in everything if backup.cluster != cluster)
    room_bytes = settings.room_bytes or destination.automatic_room()
    if settings.keep_last:
        own = dated_backups(destination, sizes, cluster) + own
        old = retention.beyond_count(own, settings.keep_last)
    else:
        old = retention.too_old(own, settings.keep_ms, settings.every_ms)
    crowded = retention.beyond_room(own[len(old) :], room_bytes)
    gone_while_writing = sorted({backup.name for backup in earlier} - sizes.keys())
    stored.expired += gone_while_writing
    _remove(destination, old + crowded, stored)
    if early := len(gone_while_writing) + sum(backup.name in stored.expired for backup in crowded):
        others = f", and other clusters' backups take {others_bytes:,} bytes there" if others_bytes else ""
        stored.warnings.append(
            f"{destination.address()} has too little space for all backups that backup.keep retains: {early} deleted "
            f"early{others}"
        )


def _remove(destination: Destination, backups: list[Backup], stored: Stored) -> None:
    """Deletes backups, and records them. One that is locked stays good, and does not hold up the others."""
    refusals: list[Refused] = []
    staying = len(backups)
    for backup in backups:
        try:
            destination.remove(backup)
        except Refused as refusal:
            refusals.append(refusal)
            if len(refusals) == S3_REFUSED_DELETES_MAX:
                break
        else:
            stored.expired.append(backup.name)
            staying -= 1
    if refusals:
        stored.warnings.append(f"{staying} of the expired backups could not be deleted: {refusals[0]}")
