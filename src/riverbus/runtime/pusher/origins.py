"""Decides whether a client may use an app, by the origin that it reports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from ipaddress import IPv4Address, IPv6Address
from urllib.parse import urlsplit

from riverbus.core.pusher.ports import OriginCheck
from riverbus.messages.pusher import App, Failure, failure_of
from riverbus.messages.refusals import Cause
from riverbus.runtime.config.units import Address, Network, ip_address

_LOCAL = ("localhost", "127.0.0.1", "::1")
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}
_JUDGED = b"origin", b"host", b"sec-fetch-site"  # the headers that `refusal` reads


def refusal(app: App, headers: Mapping[bytes, bytes]) -> Failure | None:
    """Why a client is refused, or None. `headers` have names in lower case."""
    if is_foreign(app, headers):
        return failure_of(Cause.APP_ONLY_LOCAL())
    origin = headers.get(b"origin", b"").decode("latin-1")
    if headers.get(b"sec-fetch-site") == b"same-origin":  # browsers send no Origin then
        return None
    if not app.origins or any(_matches(origin.lower(), allowed.lower()) for allowed in app.origins):
        return None
    if not _is_native(headers):
        return failure_of(Cause.ORIGIN_NOT_ALLOWED(origin=origin or "(none)"))
    return None if app.has_native_clients else failure_of(Cause.NATIVE_CLIENTS_OFF())


def check_of(headers: Mapping[bytes, bytes]) -> OriginCheck:
    """Returns `refusal` for a lasting connection, which must pass it again when its app's settings change."""
    return _shared_check(*map(headers.get, _JUDGED))


@lru_cache(maxsize=256)  # the connections of one site share one object
def _shared_check(*values: bytes | None) -> OriginCheck:
    headers = {name: value for name, value in zip(_JUDGED, values, strict=True) if value is not None}
    return partial(refusal, headers=headers)


def _matches(origin: str, pattern: str) -> bool:
    scheme = origin.partition(":")[0]
    short = origin.removesuffix(_DEFAULT_PORTS.get(scheme, ""))  # some native clients write the default port
    return _fits(origin, pattern) or (short != origin and _fits(short, pattern))


def _fits(origin: str, pattern: str) -> bool:
    return origin == pattern or fnmatchcase(origin, pattern)  # an IPv6 address has brackets, like a character class


def _is_native(headers: Mapping[bytes, bytes]) -> bool:
    """True if the headers are those of a native client, and not of a browser.

    Native clients send no Origin, or make one of the server's own address, as Python's websocket-client does.
    """
    if b"sec-fetch-site" in headers:
        return False
    origin = headers.get(b"origin")
    return not origin or _authority(origin) == _authority(headers.get(b"host", b""))


def _authority(url: bytes) -> bytes:
    return url.lower().rpartition(b"://")[2].removesuffix(b"/").removesuffix(b":443").removesuffix(b":80")


def is_foreign(app: App, headers: Mapping[bytes, bytes]) -> bool:
    """True if a request for the built-in app names a Host or an Origin that is not this machine.

    Everybody knows the built-in app's secret, so any web site could use it from a browser on this machine.
    """
    if not app.is_local:
        return False
    origin = headers.get(b"origin")
    return _host(b"//" + headers.get(b"host", b"")) not in _LOCAL or (
        origin is not None and _host(origin) not in _LOCAL
    )


def address_of(peer: Address, headers: Mapping[bytes, bytes], proxies: Sequence[Network]) -> Address:
    """A client's address. Each proxy adds its own client to X-Forwarded-For; the entries before that may be lies."""
    for said in reversed(headers.get(b"x-forwarded-for", b"").split(b",")) if proxies else ():
        via = ip_address(peer.host)
        if via is None or not any(via in proxy for proxy in proxies) or (client := _forwarded(said.strip())) is None:
            break
        peer = Address(str(client), 0)
    return peer


def _forwarded(said: bytes) -> IPv4Address | IPv6Address | None:
    """Parses an entry of X-Forwarded-For, or returns None.

    Some proxies add the client's port, and IPv6 addresses then have brackets.
    """
    return ip_address(said.decode("latin-1")) or ip_address(_host(b"//" + said) or "")


@lru_cache(maxsize=16)
def _host(url: bytes) -> str | None:
    try:
        return urlsplit(url.decode("latin-1")).hostname
    except ValueError:  # such as http://[
        return None
