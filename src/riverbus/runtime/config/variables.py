"""Reads variables as platforms hand them over: a secret may be in a mounted file, and an unset one may be empty.

Clients' commands use this too, so it imports little.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from riverbus.messages.credentials import trim_password
from riverbus.text_files import filled_lines, read_text

BACKUP_PREFIX = "RIVERBUS_BACKUP_"  # an empty one of these is unset, also outside a container
CONTAINER = "RIVERBUS_NODE_CONTAINER"
DEV_NODE = "STARTED_BY_RIVERBUS_DEV"  # not a setting: `riverbus dev` marks the processes of its nodes with it
LOGIN_USER = "RIVERBUS_USER"
LOGIN_PASSWORD = "RIVERBUS_PASSWORD"
RESP_PASSWORD = "RIVERBUS_RESP_PASSWORD"
OUTBOX_DATABASE = "RIVERBUS_OUTBOX_DATABASE_URL"
PASSWORD_NAME = "password"  # the file in a container's data directory that has its generated password

# Each has a twin, NAME_FILE. The files of node.secret and gateway.secret are settings themselves.
_SECRETS = (
    RESP_PASSWORD,
    "RIVERBUS_SENTINEL_PASSWORD",
    "RIVERBUS_ADMIN_TOKEN",
    "RIVERBUS_ADMIN_OPERATOR_TOKEN",
    "RIVERBUS_APP_SECRET",
    "RIVERBUS_APP_OLD_SECRET",
)
SECRET_FILES = frozenset(f"{name}_FILE" for name in (*_SECRETS, LOGIN_PASSWORD, OUTBOX_DATABASE))
_EMPTY_IS_VALUE = re.compile(r"_(CLUSTER|JOIN|HOMES|PROXIES|PROXY_PROTOCOL|GAP_MARKER)$")
_EMPTY_IS_ERROR = re.compile(r"_(TLS_|ACL_FILE|SENTINEL_PASSWORD)")  # if unset, a port would lose its protection


def is_container(environ: Mapping[str, str]) -> bool:
    """Returns whether the variable of `node.container` is true, in any spelling that a setting may have."""
    return environ.get(CONTAINER, "").lower() in ("1", "on", "t", "true", "y", "yes")


def resolved(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables with the secrets of their files, and in a container without the empty ones.

    Raises ValueError.
    """
    drops_empty = is_container(environ)
    kept = {name: value for name, value in environ.items() if not (drops_empty and _is_unset(name, value))}
    kept = {name: value for name, value in kept.items() if value or not name.startswith(BACKUP_PREFIX)}
    return kept | {name: secret for name in _SECRETS if (secret := secret_of(name, environ))}


def _is_unset(name: str, value: str) -> bool:
    return not (value or _EMPTY_IS_VALUE.search(name) or _EMPTY_IS_ERROR.search(name))


def secret_of(name: str, environ: Mapping[str, str]) -> str:
    """Returns the value of a variable, or the line in the file that its twin names, or "". Raises ValueError."""
    twin = f"{name}_FILE"
    if not environ.get(twin):
        return environ.get(name, "")
    if environ.get(name):
        raise ValueError(f"{twin}: {name} is set too: keep one of them")
    try:
        return read_line(Path(environ[twin]))
    except ValueError as error:
        raise ValueError(f"{twin}: {error}") from None


def read_line(path: Path) -> str:
    """Reads the only line of a secret's file. Raises ValueError, which never quotes the file."""
    try:
        lines = filled_lines(read_text(path))
    except OSError as error:
        raise ValueError(f"{path}: cannot be read: {error.strerror}") from None
    if len(lines) != 1:
        raise ValueError(f"{path}: must have one line, got {len(lines)}")
    return trim_password(lines[0])
