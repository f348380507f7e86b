"""Checks that the patterns in an app's settings can match something. Each ValueError is for the operator."""

from __future__ import annotations

import re

from pydantic import HttpUrl, ValidationError

from riverbus.core.pusher.hooks import EVENTS, is_event
from riverbus.messages.pusher import CHANNEL_NAME, USER_CHANNEL, is_target
from riverbus.messages.tokens import is_name_pattern
from riverbus.quoting import echoed

_ORIGIN = re.compile(
    r"""
    (?: (?P<scheme> [a-z0-9+.*?!\[\]-]+ ) :// | (?=\*) )  # a leading * also covers the scheme
    (?P<host> (?: \[ (?:\[\])? [^/\[\]]+ \] | [^\s/:@#=&,;|^$\\"'<>(){}] )*+ )
    (?: : (?P<port> [0-9*?!\[\]-]* ) )?
    (?: /\*? )?
    """,
    re.VERBOSE | re.IGNORECASE,
)
_SCHEME_BY_PORT = {80: "http", 443: "https"}
_PORT_MAX = 65_535
_LITERAL_BRACKET = "[[]"  # in a glob, a bracket alone begins a character class
_GLOB_SYNTAX = re.compile(r"\[[^\]]*\]?|[*?\\]")


def origin_pattern(stated: str) -> str:
    """Writes an origin as browsers send it (RFC 6454, section 6.2). Letter case stays, because matching ignores it."""
    pattern = stated.strip()
    if pattern.lower() == "null":
        return pattern
    try:
        return _serialized(pattern)
    except ValueError as error:
        raise ValueError(f"{stated!r} matches no origin: {error}") from None


def _serialized(pattern: str) -> str:
    parts = _ORIGIN.fullmatch(pattern)
    if parts is None:
        raise ValueError("write a scheme and a host alone, such as https://example.com")
    scheme, host, port = parts.groups("")
    has_any_scheme = scheme in ("", "*")
    if has_any_scheme or scheme.lower().startswith("http"):
        host = _web_host(host)
    is_ipv6 = ":" in host and not host.startswith(_LITERAL_BRACKET)
    if is_ipv6 and _GLOB_SYNTAX.search(scheme + port):
        host = host.replace("[", _LITERAL_BRACKET)
    if port.isdigit():
        if not 0 < int(port) <= _PORT_MAX:
            raise ValueError(f"the port must be from 1 to {_PORT_MAX}, got {port}")
        implied = _SCHEME_BY_PORT.get(int(port))
        if implied and (has_any_scheme or scheme.lower() == implied):
            return f"{implied}://{host}"
        port = str(int(port))
    authority = f"{host}:{port}" if port else host
    return f"{scheme}://{authority}" if scheme else authority


def _web_host(host: str) -> str:
    """Writes a name in Punycode, and an IP address in its shortest form."""
    if not host or host.startswith(".") or ".." in host:
        raise ValueError("write a host such as example.com, or *.example.com for its subdomains")
    if any(not label.isascii() and _GLOB_SYNTAX.search(label) for label in host.split(".")):
        raise ValueError("beside a wildcard, write the name in Punycode (xn--...)")
    if "?" in host:
        return host  # to a URL parser, this wildcard begins a query
    try:
        sent = HttpUrl(f"http://{host}").host or host
    except ValidationError:
        if _GLOB_SYNTAX.search(host):
            return host  # such as 10.0.*.1 or app[12].example.com
        raise ValueError(f"the host must be a valid domain name or IP address, got {echoed(host)}") from None
    return host if sent == host.lower() else sent


def event_pattern(pattern: str) -> str:
    if not is_event(pattern):
        raise ValueError(f"{pattern!r} matches no event; there are {', '.join(EVENTS)}")
    return pattern


def some_events(patterns: tuple[str, ...]) -> tuple[str, ...]:
    if not patterns:
        raise ValueError("an empty list matches no event: leave it out for all events, or remove the webhook")
    return patterns


def channel_pattern(stated: str) -> str:
    """Trims a webhook's glob, and checks that channels can have its literal characters."""
    pattern = stated.strip()
    literals = _GLOB_SYNTAX.sub("", pattern)
    is_for_users = pattern.startswith(USER_CHANNEL[0])  # a user's id may have any character
    has_valid_literals = not literals or is_for_users or CHANNEL_NAME.fullmatch(literals) is not None
    if not pattern or not has_valid_literals:
        raise ValueError(f"{stated!r} matches no channel: write one glob without the app's prefix, such as presence-*")
    return pattern


def name_pattern(stated: str) -> str:
    """Trims a channel's name, or a prefix followed by `*`, and checks that a channel can match it."""
    pattern = stated.strip()
    is_prefix, literal = pattern.endswith("*"), pattern.removesuffix("*")
    if not is_name_pattern(pattern) or not (is_target(literal) or (is_prefix and USER_CHANNEL.startswith(literal))):
        raise ValueError(
            f"{stated!r} matches no channel: write a name without the app's prefix, or the start of a name and one *, "
            "such as presence-room.*"
        )
    return pattern
