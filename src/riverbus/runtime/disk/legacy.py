"""Two small files that carry facts about a cluster's configuration through a backup or a salvage.

A guard is the name of a setting that keeps strangers out, such as `[[user]]`. A running node notes its guards, so that
`salvage` finds them. `restore` notes the old cluster's guards and rules, for runtime/config/restored.py.
Neither file holds a secret.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from riverbus.core.model.levels import KNOWN_GUARDS
from riverbus.core.model.rules import ChannelRule
from riverbus.runtime.disk.files import write_durably

LEGACY_NAME = "restored.json"
_GUARDS_NAME = "guards.json"


class Legacy(msgspec.Struct, frozen=True):
    """What a restored node knows of the old cluster's configuration."""

    guards: tuple[str, ...] | None  # None: the backup does not say
    history: ChannelRule
    channels: tuple[ChannelRule, ...]


def write_legacy(data: Path, legacy: Legacy) -> None:
    """Raises OSError."""
    write_durably(data / LEGACY_NAME, msgspec.json.format(msgspec.json.encode(legacy)) + b"\n")


def read_legacy(data: Path) -> Legacy | None:
    """None if the directory was not restored. Raises OSError, ValueError."""
    path = data / LEGACY_NAME
    return msgspec.json.decode(path.read_bytes(), type=Legacy) if path.exists() else None


def write_guards(data: Path, guards: tuple[str, ...]) -> None:
    """Raises OSError."""
    if guards:
        write_durably(data / _GUARDS_NAME, msgspec.json.encode(guards))
    else:
        (data / _GUARDS_NAME).unlink(missing_ok=True)


def read_guards(data: Path, level: int) -> tuple[str, ...] | None:
    """The guards of the node that ran in this directory at this level. None if they are not known."""
    try:
        if (data / _GUARDS_NAME).exists():
            return msgspec.json.decode((data / _GUARDS_NAME).read_bytes(), type=tuple[str, ...])
        if (legacy := read_legacy(data)) is not None:
            return legacy.guards
    except (OSError, ValueError):
        return None
    return () if level >= KNOWN_GUARDS else None
