"""The names of the files in a destination. One listing shows all that is known, without a passphrase.

    TIME-CLUSTER-NUMBER-RANDOM.backup.zst[.enc]    a backup
    the same, and .ok                              empty: that backup was read back whole, so it is *good*
    CLUSTER.restored-from-CLUSTER-NUMBER           empty: see lineage.py

A cluster's backups are ordered by their numbers, since a clock may be wrong. Two runs at once may take the same number.
The random part keeps their names apart, also at providers without conditional writes.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import NamedTuple

GOOD_SUFFIX = ".ok"
_TIME = "%Y-%m-%dT%H%M%SZ"
_NAME = re.compile(r"(?P<time>[\dT-]{17}Z)-(?P<cluster>[0-9a-f]{32})-(?P<number>\d+)-[0-9a-f]{8}\.backup\.zst(\.enc)?")


class Backup(NamedTuple):
    """A stored backup. Within a cluster, a newer one compares as greater."""

    cluster: str
    number: int
    begun_ms: int
    name: str
    bytes: int = 0
    is_good: bool = False

    @property
    def is_encrypted(self) -> bool:
        return self.name.endswith(".enc")

    @property
    def begun(self) -> str:
        return datetime.fromtimestamp(self.begun_ms // 1000, UTC).isoformat(" ")


def new_backup(cluster: str, number: int, begun_ms: int, is_encrypted: bool) -> Backup:
    """Names a backup that is about to be written."""
    begun_s = begun_ms // 1000
    time = datetime.fromtimestamp(begun_s, UTC).strftime(_TIME)
    suffix = ".backup.zst.enc" if is_encrypted else ".backup.zst"
    return Backup(cluster, number, begun_s * 1000, f"{time}-{cluster}-{number}-{secrets.token_hex(4)}{suffix}")


def parse(name: str) -> Backup | None:
    """Reads a backup's name. Returns None for any other name."""
    if (found := _NAME.fullmatch(name)) is None:
        return None
    try:
        begun = datetime.strptime(found["time"], _TIME).replace(tzinfo=UTC)
    except ValueError:
        return None
    return Backup(found["cluster"], int(found["number"]), int(begun.timestamp()) * 1000, name)


def backups_in(sizes: Mapping[str, int], cluster: str | None = None) -> list[Backup]:
    """Returns the backups in a listing, of one cluster or of all. Each cluster's oldest comes first."""
    return sorted(
        backup._replace(bytes=size, is_good=name + GOOD_SUFFIX in sizes)
        for name, size in sizes.items()
        if (backup := parse(name)) is not None and cluster in (None, backup.cluster)
    )
