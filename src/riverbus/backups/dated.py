"""The plain files TIME.backup, which the Helm chart of 0.5 wrote.

They count as good, because `backup save` names a file only once it has checked it. Their number is 0, so they come
before their cluster's other backups. Only `backup run --keep-last`, which took over from that chart, expires them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import closing, suppress

from riverbus.backups.catalog import Backup
from riverbus.backups.destination import Destination
from riverbus.backups.packing import Joined
from riverbus.core.state.backup import BackupReader, BadBackup

_NAME = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z\.backup")


def is_dated(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def dated_backups(destination: Destination, sizes: Mapping[str, int], cluster: str = "") -> list[Backup]:
    """Returns those of the clusters whose ids begin so, the oldest first. It reads each header. Raises OSError."""
    found = []
    for name in sorted(filter(is_dated, sizes)):
        with suppress(BadBackup), closing(destination.read(name)) as chunks:
            header = BackupReader(Joined(chunks)).header
            found.append(Backup(header.cluster, 0, header.begun_ms, name, sizes[name], is_good=True))
    return [backup for backup in found if backup.cluster.startswith(cluster)]
