"""Where backups go and how long they stay, and the error of this package."""

from __future__ import annotations

from dataclasses import dataclass, field

from riverbus.limits import DISK_RESERVE_BYTES

DAY_MS = 86_400_000
S3_SCHEME = "s3://"


class BackupError(OSError):
    """Why a backup can't be stored or read. The text is for the operator, and holds no secret."""


class Refused(BackupError):
    """The destination has answered, and refuses this one request."""


@dataclass(frozen=True)
class Settings:
    """The section `[backup]` with its files read, and what a folder must know about the node."""

    to: str
    every_ms: int = DAY_MS
    keep_ms: int = 14 * DAY_MS
    keep_last: int = 0  # a count, which replaces `keep_ms` and the automatic room
    room_bytes: int = 0  # 0: the destination chooses
    passphrase: str = field(default="", repr=False)
    endpoint: str = ""
    region: str = ""
    access_key: str = field(default="", repr=False)
    secret_key: str = field(default="", repr=False)
    node_bytes: int = DISK_RESERVE_BYTES  # free space that nodes need on the folder's disk; 0: none uses it
    other_doubts: tuple[str, ...] = ()  # those that suspend nothing, and that a command reports
    keeps_all: str = ""  # the cause of a doubt, during which no backup is deleted
    must_encrypt: str = ""  # why a bucket gets no unencrypted backup, unless the last backup there was unencrypted
    session_token: str = field(default="", repr=False)
    role: bool = False
    addressing: str = "auto"
