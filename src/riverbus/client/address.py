"""Parses URLs: `redis://[user:password@]host[:port][,host[:port]...][/0][?options]`, or `rediss://` for TLS.

A URL is like one of redis-py, but it can name several nodes of a cluster. `OPTIONS` lists the options. An unknown one
is an error. Passwords never show in `repr`.
"""

from __future__ import annotations

import difflib
import ssl
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, unquote

from riverbus.certificates import client_context
from riverbus.limits import CLIENT_NAME_BYTES_MAX
from riverbus.quoting import echoed
from riverbus.units import parse_seconds

PORT_DEFAULT = 6380
# The same names as in redis-py.
TLS_OPTIONS = ("ssl_ca_certs", "ssl_cert_reqs", "ssl_certfile", "ssl_check_hostname", "ssl_keyfile")
OPTIONS = ("client_name", "deadline", "reply_timeout", *TLS_OPTIONS)


@dataclass(frozen=True)
class Address:
    hosts: tuple[tuple[str, int], ...]
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    tls: ssl.SSLContext | None = None
    client_name: str | None = None
    deadline: float = 10.0  # seconds for which a call is tried again
    reply_timeout: float = 3.0  # a connection that leaves a command without any answer for so many seconds is dead


def parse_url(
    url: str, tls: ssl.SSLContext | None = None, client_name: str | None = None, port: int = PORT_DEFAULT
) -> Address:
    """`port` is for hosts without one. Raises TypeError, and ValueError, which never shows the password."""
    if not isinstance(url, str):  # os.environ.get("RIVERBUS_URL") may be None
        raise TypeError(f"a Riverbus URL must be a str, got {type(url).__name__}")
    scheme, separator, rest = url.partition("://")
    if not separator or scheme not in ("redis", "rediss"):
        raise ValueError("a Riverbus URL must start with redis:// or rediss://, as in redis://127.0.0.1:6380")
    rest, _, query = rest.partition("?")
    options = _options(query)
    authority, _, database = rest.partition("/")
    if "@" in database:
        raise ValueError("a / in the URL's user or password must be written as %2F")
    if database not in ("", "0"):
        raise ValueError(f"channels are the same in every database: leave out /{database}")
    credentials, _, hosts = authority.rpartition("@")
    if scheme == "redis" and (unused := [name for name in TLS_OPTIONS if name in options]):
        raise ValueError(f"{unused[0]} is for TLS: the URL must start with rediss://, got redis://")
    user, has_password, password = credentials.partition(":")
    parts = [part.strip() for part in hosts.split(",")]
    if len(parts) > 1 and not all(parts):
        raise ValueError("a host is missing before or after a comma in the URL: write redis://host1:6380,host2:6380")
    return Address(
        hosts=tuple(_host(part, port) for part in parts),
        user=unquote(user) or None,
        password=unquote(password) if has_password else None,
        tls=tls if tls is not None or scheme == "redis" else _tls_context(options),
        client_name=_client_name(client_name or options.get("client_name")),
        deadline=_seconds(options, "deadline", Address.deadline),
        reply_timeout=_seconds(options, "reply_timeout", Address.reply_timeout),
    )


def _options(query: str) -> dict[str, str]:
    try:
        options = dict(parse_qsl(query, keep_blank_values=True, strict_parsing=True)) if query else {}
    except ValueError:
        raise ValueError("options in the URL must be written as name=value, with & between them") from None
    for name in options:
        if name not in OPTIONS and "@" in query:
            raise ValueError("unknown option in the URL; a ? in a user or password must be written as %3F")
        if name not in OPTIONS:
            near = difflib.get_close_matches(name, OPTIONS, 1)
            hint = f"; did you mean {near[0]!r}?" if near else f"; it must be one of {', '.join(sorted(OPTIONS))}"
            raise ValueError(f"unknown option {name!r} in the URL{hint}")
    return options


def _client_name(name: str | None) -> str | None:
    """Checks a client's name, which stands in a line of CLIENT LIST."""
    if name is not None and not all("!" <= each <= "~" for each in name):
        raise ValueError(f"client_name must be printable ASCII without spaces, got {echoed(name)}")
    if name is not None and len(name) > CLIENT_NAME_BYTES_MAX:
        raise ValueError(f"client_name must have at most {CLIENT_NAME_BYTES_MAX} characters, got {len(name)}")
    return name


def _seconds(options: dict[str, str], name: str, default: float) -> float:
    try:
        value = parse_seconds(options[name]) if name in options else default
    except ValueError:
        value = 0.0
    if not 0 < value < float("inf"):
        raise ValueError(f"{name} must be a number of seconds above 0, got {options[name]!r}")
    return value


def _host(part: str, port_default: int) -> tuple[str, int]:
    if part.startswith("["):  # [::1]:6380
        host, bracket, port = part[1:].partition("]")
        if not bracket or (port and not port.startswith(":")):
            raise ValueError("not a host and port: an IPv6 address in the URL must be written as [::1]:6380")
        port = port[1:]
    else:
        host, _, port = part.partition(":")
    if port and not (port.isdigit() and 0 < int(port) < 65_536):
        raise ValueError(
            f"not a host and port: '{host}:' must be followed by a port of 1 to 65535, or a password and @"
        )
    return host or "127.0.0.1", int(port) if port else port_default


def _tls_context(options: dict[str, str]) -> ssl.SSLContext:
    """By default the client checks the server's certificate and the name in it."""
    cert, key = options.get("ssl_certfile"), options.get("ssl_keyfile")
    if key is not None and cert is None:
        raise ValueError("ssl_keyfile needs ssl_certfile: add the certificate's path to the URL")
    context = client_context(options.get("ssl_ca_certs"), cert, key)
    wanted = options.get("ssl_cert_reqs", "required").lower()
    if wanted not in ("required", "none"):
        raise ValueError(f"ssl_cert_reqs must be 'required' or 'none', got {wanted!r}")
    names = options.get("ssl_check_hostname", "true").lower()
    if names not in ("true", "false"):
        raise ValueError(f"ssl_check_hostname must be 'true' or 'false', got {names!r}")
    if wanted == "none" or names == "false":
        context.check_hostname = False
    if wanted == "none":
        context.verify_mode = ssl.CERT_NONE
    return context
