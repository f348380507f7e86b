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

    The relay connects to `database_url` if you pass it, and otherwise uses `settings.DATABASES[using]`. In that case
    it calls the backend's `get_connection_params` for each new connection, so the password can change. See `Relay` for
    the other arguments and the errors.
    """
    url = database_url or partial(url_of, connections[using])
    relays = _Relays(partial(Relay, url, bus, app=app, name=name))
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
    """Returns the URL at which a Django backend would connect now. Raises ValueError, and whatever the backend does."""
    dialect = dialect_of(connection.vendor)
    if dialect == "sqlite":
        return f"sqlite:///{quote(str(connection.settings_dict['NAME']))}"
    parameters = dict(connection.get_connection_params())
    user = parameters.pop("user", None)
    password = _pop_any(parameters, "passwd", "password")
    name = _pop_any(parameters, "db", "dbname", "database")
    if dialect == "mysql":
        address, options = _mysql_address(parameters)
    else:
        address, options = "", _postgres_options(parameters, connection.settings_dict["OPTIONS"].get("assume_role"))
    user, password, name = (quote(each or "", safe="") for each in (user, password, name))
    given = {key: value for key, value in options.items() if value not in (None, "")}
    return f"{dialect}://{user}:{password}@{address}/{name}?{urlencode(given, quote_via=quote)}"


def _pop_any(parameters: dict[str, Any], *synonyms: str) -> Any:
    """Removes a parameter for which drivers have several names, and returns its value."""
    return next(filter(None, [parameters.pop(key, None) for key in synonyms]), None)


def _postgres_options(parameters: dict[str, Any], role: str | None) -> dict[str, Any]:
    """Returns the parameters that are for libpq. The others, such as `cursor_factory`, configure the Python driver."""
    options = {key: value for key, value in parameters.items() if isinstance(value, str | int | os.PathLike)}
    options.pop("prepare_threshold", None)
    if role:
        options["options"] = f"{options.get('options', '')} -c role={role}".lstrip()
    return options


def _mysql_address(given: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Returns the host with its port, and the URL's parameters."""
    options = {key: given.get(key) for key in _MYSQL_PATHS}
    if isinstance(given.get("ssl"), dict):
        options |= {f"ssl_{key}": given["ssl"].get(key) for key in ("ca", "cert", "key")}
    needs_tls = given.get("ssl") or given.get("ssl_mode", "DISABLED") not in ("DISABLED", "PREFERRED")
    if "read_default_file" in given or (needs_tls and not options["ssl_ca"]):
        raise ValueError("start_relay must get a database_url if OPTIONS have read_default_file, or TLS without a CA")
    host = given.get("host") or "localhost"
    bracketed = f"[{host}]" if ":" in host else host
    return f"{bracketed}:{given['port']}" if given.get("port") else bracketed, options
