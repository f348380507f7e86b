"""Finds the settings of [eviction] and [backup] that are in doubt (suspect_settings.py).

It goes by how a value is written, so each value also has a spelling that is not doubted.
"""

from __future__ import annotations

import os.path
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from riverbus.limits import MIB
from riverbus.quoting import echoed
from riverbus.runtime.config.backup_section import FILE_SCHEME, Backup
from riverbus.runtime.config.container import is_on_volume
from riverbus.runtime.config.sections import EvictionSection
from riverbus.runtime.config.suspect_settings import Action, Doubt
from riverbus.units import format_duration

ROOM = "backup.room"
_PASSPHRASE = "RIVERBUS_BACKUP_PASSPHRASE"
_PASSPHRASE_CHARS_MIN = 8
_ROOM_BYTES_MIN = MIB  # less is plausible as a number of megabytes
_MONTHS_MAX = 24  # 30m is more likely half an hour
_BUCKET_KEYS = ("endpoint", "region", "access_key", "access_key_file", "role")
_CUT = "perhaps because Compose or a shell truncated it at a $ or #"
_UNREPLACED = "is an unexpanded placeholder such as ${NAME}"
_IF_PASSPHRASE_IS_MEANT = (
    "or use backup.passphrase_file if the value is intended. Existing backups can be opened only with the current value"
)
_SCOPE_VARIABLES = ("RIVERBUS_EVICTION_DATABASES", "RIVERBUS_EVICTION_PATTERNS")
_PLACEHOLDER = re.compile(r"\$\{.+\}|\$\(.+\)|\{\{.+\}\}|\$[A-Z_]+|<no value>|undefined")
# The start of a folder's name: as for scp or rclone, a host's name, or something that a shell should have replaced.
_NO_FOLDER = re.compile(r"[^/]+:|[\w.-]+\.(com|net|io)(/|$)|[$~]")
_QUOTED = re.compile(r"""(["'])(?:(?!\1).)+\1""")  # `docker run --env-file` does not remove quotes
_SPELT_OUT = re.compile(r"sec|min|hour|day|week|byte", re.IGNORECASE)


class Written(NamedTuple):
    """What the operator wrote, before it was parsed."""

    values: Mapping[str, object]  # of one section, by key
    environ: Mapping[str, str]  # with the empty variables


def eviction_doubts(section: EvictionSection, environ: Mapping[str, str]) -> Iterator[Doubt]:
    """Yields a doubt for each empty variable that should confine eviction. Compose passes an unset one as empty."""
    cause = f"is set but empty, so {section.policy} would evict any key, including jobs and sessions"
    remedy = "name the cache or, to evict any key, remove the variable or set RIVERBUS_EVICTION_PATTERNS=*"
    for name in _SCOPE_VARIABLES:
        if section.covers_all_keys and name in environ:
            yield Doubt(name, cause, remedy, (Action.EVICTION,))


def backup_doubts(
    section: Backup, written: Written, is_container: bool, to: str | None = None, keep: str | None = None
) -> Iterator[Doubt]:
    """Yields the doubts about [backup]. `to` and `keep` are a command's flags, which override the section."""
    if to:
        section = section.model_copy(update={"to": to})
    is_folder_meant = to.startswith(("/", ".", FILE_SCHEME)) if to else FILE_SCHEME in str(written.values.get("to"))
    if not (section.is_bucket or is_folder_meant):
        yield from _of_folder(section, is_container)
    if keep is not None:
        yield from _of_months("--keep", keep)
    elif "keep" in written.values:
        yield from _of_keep(section, str(written.values["keep"]))
    if 0 < section.room < _ROOM_BYTES_MIN and not _SPELT_OUT.search(str(written.values["room"])):
        remedy = f'write a size such as "10GiB", or "{section.room} bytes" if you mean that'
        yield Doubt(ROOM, f"is only {section.room} bytes", remedy, (Action.EXPIRY,))
    if passphrase := written.environ.get(_PASSPHRASE):
        yield from _of_passphrase(passphrase)
    elif _PLACEHOLDER.fullmatch(str(written.values.get("passphrase")).strip()):
        remedy = f"set {_PASSPHRASE} instead, {_IF_PASSPHRASE_IS_MEANT}"
        yield Doubt("backup.passphrase", _UNREPLACED, remedy, (Action.EXPIRY,))
    elif section.is_bucket and not (section.passphrase or section.passphrase_file or section.plaintext):
        yield from _of_empty_passphrase(written.environ)


def _of_folder(section: Backup, is_container: bool) -> Iterator[Doubt]:
    of_bucket = ", ".join(f"backup.{key}" for key in _BUCKET_KEYS if getattr(section, key))
    if section.to is None:
        if of_bucket:
            cause = f"is not set, so no backup is taken, but a bucket is configured ({of_bucket})"
            yield Doubt(
                "backup.to", cause, "write s3://BUCKET/PREFIX, or pass the bucket settings only to your commands"
            )
        return
    folder = Path(section.to).absolute()
    insisting = f"or {FILE_SCHEME}{folder} if you mean this folder"
    if of_bucket:
        cause = f"is the folder {echoed(section.to)} on this machine, but a bucket is configured ({of_bucket})"
        yield Doubt("backup.to", cause, f"write s3://BUCKET/PREFIX, {insisting}", (Action.EXPIRY,))
    elif _NO_FOLDER.match(section.to):
        cause = f"is {echoed(section.to)}, which is taken as the folder {echoed(str(folder))} on this machine"
        yield Doubt("backup.to", cause, f"write s3://BUCKET/PREFIX or a full path, {insisting}", (Action.EXPIRY,))
    elif is_container and not is_on_volume(folder):
        cause = (
            f"is the folder {echoed(section.to)} on no volume, so the backups are lost when this container is removed"
        )
        yield Doubt("backup.to", cause, f"mount a volume there, or write s3://BUCKET/PREFIX, {insisting}")


def _of_keep(section: Backup, text: str) -> Iterator[Doubt]:
    if months := list(_of_months("backup.keep", text)):
        yield from months
    elif section.keep < section.every and not _SPELT_OUT.search(text):
        every = format_duration(section.every)
        cause = f"is {text.strip()}, less than backup.every ({every}), so only the newest backup would be retained"
        remedy = 'write a longer duration or, if this one is intended, spell out the unit, as in "12 hours"'
        yield Doubt("backup.keep", cause, remedy, (Action.EXPIRY,))


def _of_months(name: str, text: str) -> Iterator[Doubt]:
    found = re.fullmatch(r"(\d+)\s*m", text.strip())
    if found and (count := int(found[1])) <= _MONTHS_MAX:
        remedy = f"write {30 * count}d for months, or {count}min if you mean minutes"
        yield Doubt(name, f"is {count}m, and m means minutes", remedy, (Action.EXPIRY,))


def _of_empty_passphrase(environ: Mapping[str, str]) -> Iterator[Doubt]:
    """Doubts an empty variable. A platform may pass an unset one so, and a cluster that has run with it goes on."""
    remedy = "give its value in single quotes or, for no encryption, remove it or set RIVERBUS_BACKUP_PLAINTEXT=true"
    for name in (_PASSPHRASE, f"{_PASSPHRASE}_FILE"):
        if environ.get(name) == "":
            yield Doubt(name, f"is set but empty, {_CUT}", remedy, (Action.EXPIRY, Action.PLAIN_UPLOAD))


def _of_passphrase(passphrase: str) -> Iterator[Doubt]:
    """Doubts the variable's value. Older backups stay, since they may be the only ones that the operator can open."""
    if _QUOTED.fullmatch(passphrase.strip()):
        cause = "has quotes as part of its value, as from docker run --env-file"
        remedy = "remove them"
    elif _PLACEHOLDER.fullmatch(passphrase.strip()):
        cause = _UNREPLACED
        remedy = "set the variable to the passphrase itself"
    elif passphrase.startswith("/") and os.path.isfile(passphrase.strip()):  # Path would raise at a long name
        cause = "is the path of a file, and that path itself would be the passphrase"
        remedy = f"rename the variable to {_PASSPHRASE}_FILE"
    elif len(passphrase.strip()) < _PASSPHRASE_CHARS_MIN:
        cause = f"has fewer than {_PASSPHRASE_CHARS_MIN} characters, {_CUT}"
        remedy = "put the value in single quotes, choose a longer passphrase"
    else:
        return
    yield Doubt(_PASSPHRASE, cause, f"{remedy}, {_IF_PASSPHRASE_IS_MEANT}", (Action.EXPIRY,))
