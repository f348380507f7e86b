"""Runs a relay in each process of a Django site, with the database of its settings."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

from django.core.signals import request_started
from django.db import connections

from riverbus.outbox.relay import Relay
from riverbus.outbox.schema import dialect_of

_NOT_FOR_LIBPQ = "context", "cursor_factory", "isolation_level", "pool", "prepare_threshold", "server_side_binding"
_MYSQL_PATHS = "ssl_ca", "ssl_cert", "ssl_key", "unix_socket"


def start_relay(
    bus: str = "redis://127.0.0.1:6380",
    *,
    app: str | None = None,
    name: str | None = None,
    using: str = "default",
    database_url: str | None = None,
) -> None:
    """Run an outbox relay in a background thread of each process that serves the site.

    Call this function at the end of `wsgi.py` or `asgi.py`. Only servers load those files, so management commands and
    the autoreloader's parent process don't start a relay.

    The relay connects to `database_url` if you pass it, and otherwise uses `settings.DATABASES[using]`. See `Relay` for
    the other arguments and the errors.
    """
    relays = _Relays(partial(Relay, database_url or url_of(connections[using]), bus, app=app, name=name))
    relays.start()
    request_started.connect(relays.on_request, weak=False)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=relays.before_fork, after_in_child=relays.after_fork)


class _Relays:
    """A process that forks before its first request is a server's master: it hands the work to its children.

    They must inherit no open connection, and none of SQLite's locks.
    """

    def __init__(self, make_relay: Callable[[], Relay]) -> None:
        self._make_relay = make_relay
        self._by_process: dict[int, Relay] = {}
        self._has_served = False

    def start(self) -> None:
        if os.getpid() in self._by_process:
            return
        relay = self._make_relay()
        is_first_thread = self._by_process.setdefault(os.getpid(), relay) is relay
        if is_first_thread:
            relay.start()

    def on_request(self, **_: object) -> None:
        self._has_served = True
        self.start()  # uWSGI forks without Python's hooks

    def before_fork(self) -> None:
        if not self._has_served and (relay := self._by_process.pop(os.getpid(), None)):
            relay.stop()

    def after_fork(self) -> None:
        if not self._has_served:
            self.start()


def url_of(connection: Any) -> str:
    """Returns the URL of a Django connection's database. Raises ValueError."""
    settings = connection.settings_dict
    dialect = dialect_of(connection.vendor)
    if dialect == "sqlite":
        return f"sqlite:///{quote(str(settings['NAME']))}"
    address, options = _mysql_address(settings) if dialect == "mysql" else ("", _postgres_options(settings))
    user, password, name = (quote(settings[key] or "", safe="") for key in ("USER", "PASSWORD", "NAME"))
    given = {key: value for key, value in options.items() if value not in (None, "")}
    return f"{dialect}://{user}:{password}@{address}/{name}?{urlencode(given, quote_via=quote)}"


def _postgres_options(settings: dict[str, Any]) -> dict[str, Any]:
    options = {key: value for key, value in settings["OPTIONS"].items() if key not in _NOT_FOR_LIBPQ}
    if role := options.pop("assume_role", None):
        options["options"] = f"{options.get('options', '')} -c role={role}".lstrip()
    return options | {key.lower(): settings[key] for key in ("HOST", "PORT") if settings[key]}


def _mysql_address(settings: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Returns the host with its port, and the URL's parameters."""
    given = settings["OPTIONS"]
    options = {key: given.get(key) for key in _MYSQL_PATHS}
    if isinstance(given.get("ssl"), dict):
        options |= {f"ssl_{key}": given["ssl"].get(key) for key in ("ca", "cert", "key")}
    needs_tls = given.get("ssl") or given.get("ssl_mode", "DISABLED") not in ("DISABLED", "PREFERRED")
    if "read_default_file" in given or (needs_tls and not options["ssl_ca"]):
        raise ValueError("start_relay must get a database_url if OPTIONS have read_default_file, or TLS without a CA")
    host = settings["HOST"] or "localhost"
    if host.startswith("/"):
        return "localhost", options | {"unix_socket": host}
    bracketed = f"[{host}]" if ":" in host else host
    return f"{bracketed}:{settings['PORT'] or ''}", options
