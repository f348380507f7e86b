"""Reads the configuration's users and the secrets of the cluster and its edges, and answers CONFIG GET.

A secret's file must not be readable for other users of the machine. A container has no other users, and platforms
choose the modes of what they mount, so there any mode will do. config/passwords.py checks passwords.
"""

from __future__ import annotations

import os
import secrets
import stat
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from importlib.metadata import version
from pathlib import Path
from resource import RUSAGE_SELF, getrusage

from riverbus import limits, system
from riverbus.core.access.rules import RuleError, User, check_names, checked_name, hashed, merged, read_user, text_of
from riverbus.messages.credentials import trim_password, trim_secret
from riverbus.quoting import shell_word
from riverbus.runtime.config.config import Config, ConfigError
from riverbus.runtime.config.machine import client_memory_of, memory_of
from riverbus.runtime.config.passwords import Passwords
from riverbus.runtime.config.users import User as ConfiguredUser
from riverbus.text_files import NOT_UTF_8, decode_text
from riverbus.wire.redis.introspection import find
from riverbus.wire.redis.table import ROWS
from riverbus.wire.redis.users import categories_of

SECRET_BYTES_MIN = 16
EDGE_SECRETS_MAX = 256  # a node tries each at a login
_VERSION = version("riverbus")
_CATEGORIES = categories_of(ROWS)


class Accounts:
    """Implements `Access` of core/ports/interfaces.py.

    It calls `enter` before it reports the result of a slow password check.
    """

    def __init__(self, config: Config, enter: Callable[[], None]) -> None:
        self._passwords = Passwords({}, enter)
        self.configure(config)

    def configure(self, config: Config) -> None:
        """Use the users of this configuration from now on. If it raises ConfigError, it has changed nothing."""
        self._users = {user.name: user_of(user) for user in config.user}
        self._passwords.slow = {user.name: slow for user in config.user if (slow := user.slow())}
        self._shown = _config_shown(config)

    def users(self) -> Mapping[str, User]:
        return self._users

    def categories(self) -> Mapping[str, frozenset[str]]:
        return _CATEGORIES

    def check_password(
        self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]
    ) -> None:
        self._passwords.check(user, password, hashes, done)

    def random_bytes(self, count: int) -> bytes:
        return secrets.token_bytes(count)

    def config(self) -> Mapping[str, str]:
        usage, memory = getrusage(RUSAGE_SELF), system.resident_bytes()
        return {
            **self._shown,
            "process-memory": str(memory),
            "process-memory-peak": str(max(memory, system.peak_resident_bytes())),
            "process-cpu-user": f"{usage.ru_utime:.6f}",
            "process-cpu-sys": f"{usage.ru_stime:.6f}",
        }

    def close(self) -> None:
        self._passwords.close()


def user_of(configured: ConfiguredUser) -> User:
    """Raises ConfigError if a rule can't be applied, or names an unknown command or category."""
    stated = configured.plain()
    accepted = dict.fromkeys([*stated, *filter(None, map(trim_password, stated))])
    digests = [hashed(b">" + text.encode()) for text in accepted]
    digests += ["#" + digest for digest in configured.digests()]
    try:
        rules = [text_of(rule) for rule in merged(configured.rules.encode().split())]
        check_names(rules, _Commands())
        name = checked_name(configured.name.encode())
        return read_user(name, ["on" if configured.enabled else "off", *digests, *rules])
    except RuleError as error:
        about = f"rule {error.rule!r}: " if error.rule else ""
        raise ConfigError([f"user {configured.name!r}: {about}{error.reason}"]) from None


class _Commands:
    """Implements `CommandNames` of core/access/rules.py."""

    def has_command(self, name: str) -> bool:
        return find(ROWS, name.encode()) is not None

    def has_subcommands(self, name: str) -> bool:
        row = find(ROWS, name.encode())
        return row is not None and bool(row.subcommands)


def _config_shown(config: Config) -> dict[str, str]:
    """Redis' parameters for which clients and their test suites ask."""
    system = os.uname()
    return {
        "appendfsync": "always",
        "appendonly": "yes",
        "bind": config.resp.listen.host,
        "dir": str(config.node.data),
        "maxclients": str(config.limits.sessions),
        "maxmemory-clients": str(client_memory_of(config)),
        "notify-keyspace-events": "",
        "port": str(config.resp.listen.port),
        "process-id": str(os.getpid()),
        "process-memory-limit": str(memory_of(config)),
        "process-os": f"{system.sysname} {system.release} {system.machine}",
        "process-run-id": _run_id(os.getpid()),
        "proto-max-bulk-len": str(limits.VALUE_BYTES_MAX),
        "riverbus-version": _VERSION,
        "save": "",
        "stream-node-max-entries": "100",
        "tcp-keepalive": "60",
        "timeout": "0",
    }


def cluster_secret_of(config: Config) -> bytes:
    """Returns the cluster's secret, from the setting or its file, or b"" if there is none. Raises ConfigError."""
    node = config.node
    if node.secret is None:
        return read_secret(node.secret_file, is_mounted=node.container)
    secret = os.fsencode(node.secret.get_secret_value()).strip()
    if len(secret) < SECRET_BYTES_MIN:
        raise ConfigError(
            [f"node.secret: must have at least {SECRET_BYTES_MIN} bytes, got {len(secret)}: try `openssl rand -hex 32`"]
        )
    return secret


def edge_secrets_of(config: Config, cluster_secret: bytes = b"") -> tuple[bytes, ...]:
    """Returns the edges' secrets, from the setting or its file. Raises ConfigError."""
    gateway = config.gateway
    if gateway.secret is None:
        return read_edge_secrets(gateway.secret_file, cluster_secret, is_mounted=config.node.container)
    return _edge_secrets_in(os.fsencode(gateway.secret.get_secret_value()), "gateway.secret", cluster_secret)


def read_secret(path: Path | None, name: str = "node.secret_file", is_mounted: bool = False) -> bytes:
    """The cluster's secret, or b"" without a path. `name` is that of the setting. Raises ConfigError."""
    if path is None:
        return b""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        with os.fdopen(descriptor, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            secret = file.read(64 * limits.KIB).strip()
    except OSError as error:
        needs_other_mode = is_mounted and isinstance(error, PermissionError)
        advice = f": mount it so that user {os.geteuid()} can read it, as with mode 0444" if needs_other_mode else ""
        raise ConfigError([f"{name}: {path}: {error.strerror}{advice}"]) from None
    is_open = stat.S_ISREG(mode) and mode & (stat.S_IRWXG | stat.S_IRWXO) & ~stat.S_IRGRP
    if is_open and not is_mounted:
        raise ConfigError([f"{name}: {path} is open to other users: chmod 600 {shell_word(path)}"])
    if _is_utf_16(secret):
        raise ConfigError([f"{name}: {path}: {NOT_UTF_8}"])
    if len(secret) < SECRET_BYTES_MIN:
        raise ConfigError([f"{name}: {path} must hold at least {SECRET_BYTES_MIN} bytes, got {len(secret)}"])
    return secret


def _is_utf_16(secret: bytes) -> bool:
    """A cluster secret may be random bytes, so invalid UTF-8 is not an error. UTF-16 has far more NULs."""
    has_mark = secret.startswith((BOM_UTF16_LE, BOM_UTF16_BE))
    return secret.count(0) > (0 if has_mark else len(secret) // 3)


def read_edge_secrets(path: Path | None, cluster_secret: bytes = b"", is_mounted: bool = False) -> tuple[bytes, ...]:
    """The lines of the file, except empty ones and comments; none without a path. Raises ConfigError."""
    if path is None:
        return ()
    name = "gateway.secret_file"
    return _edge_secrets_in(read_secret(path, name, is_mounted), f"{name}: {path}", cluster_secret)


def _edge_secrets_in(data: bytes, source: str, cluster_secret: bytes) -> tuple[bytes, ...]:
    try:
        lines = decode_text(data).splitlines()
    except OSError as error:
        raise ConfigError([f"{source}: {error.strerror}"]) from None
    of_cluster = [trim_secret(line) for line in cluster_secret.decode(errors="replace").splitlines()]
    found = []
    for number, line in enumerate(map(trim_secret, lines), start=1):
        if not line or line.startswith("#"):
            continue
        if line in of_cluster:
            raise ConfigError([f"{source} has the cluster's secret: give edges one of their own"])
        if len(line) < SECRET_BYTES_MIN or not line.isprintable():
            raise ConfigError([f"{source}: line {number} must be text of at least {SECRET_BYTES_MIN} characters"])
        found.append(line.encode())
    if not 0 < len(found) <= EDGE_SECRETS_MAX:
        raise ConfigError([f"{source} must hold 1 to {EDGE_SECRETS_MAX} secrets, one a line, got {len(found)}"])
    return tuple(found)


@cache
def _run_id(_process: int) -> str:
    """Returns the id by which monitoring tools see that a node has restarted. A forked process has its own."""
    return secrets.token_hex(20)
