"""Opens a node's log, and refuses to start if the log is lost.

Before a cluster is founded, its nodes write the first records of each shard to their logs. So if the identity says that
the cluster is founded and the log is empty, somebody has deleted the log, or mounted another disk. Such a node must not
go on: it could vote twice in a term, and it has forgotten messages that it acknowledged.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from riverbus._native import Log, Raft
from riverbus.limits import MIB
from riverbus.runtime.disk.files import DIRECTORY_MODE
from riverbus.runtime.disk.identity import Identity, IdentityError


def _file_bytes(path: Path) -> int:
    """The log gives space back in whole files, so a small disk gets small ones."""
    return max(2 * MIB, min(shutil.disk_usage(path).total // 64, 32 * MIB))


def open_log(data: Path, identity: Identity, shards: int) -> Log:
    """Until the cluster is founded, each start makes a new log, because the members may have changed.

    Raises IdentityError, LogError, LogDamaged, OSError.
    """
    path = data / "log"
    if not identity.is_bootstrapped and path.exists():
        shutil.rmtree(path)
    path.mkdir(DIRECTORY_MODE, exist_ok=True)
    log = Log.open(str(path), file_bytes=_file_bytes(path))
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
