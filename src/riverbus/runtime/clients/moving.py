"""Decides which clients of a stopping node get the push MOVING, and with which address.

Libraries ask for it by default, and differ in what they make of it:

- redis-py and Lettuce use its address for the seconds that it names, and then return to their URL. Without an address,
  they reconnect to their URL.
- node-redis 6.4, ioredis 6.2 and the subscribers of go-redis 9 replace their URL for good, even if it is a balancer's.
- node-redis ends its process at a MOVING without an address, unless it has asked for none. Its subscribers don't
  subscribe again at the new address.

So only the first kind is redirected by default. A client without MOVING reconnects when its connection is closed.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from zlib import crc32

from riverbus.core.access.logins import host_of
from riverbus.core.sessions.session import Session
from riverbus.runtime.config.sections import Resp
from riverbus.runtime.config.units import Address

MOVED_S = 15  # for so long a client should prefer the other node's address
_RETURNING_LIBRARIES = frozenset({b"redis-py", b"lettuce"})


def send_moving(session: Session, others: Sequence[Address], settings: Resp, notice_s: int) -> None:
    """Sends MOVING to a client that has asked for it, unless that might harm it."""
    if session.moving_endpoint is None:
        return
    if session.moving_endpoint == "none":
        session.move(notice_s, None)
    elif _may_redirect(session, settings) and (target := _target(session, others)):
        session.move(MOVED_S, str(target))
    elif _returns_to_its_url(session):
        session.move(notice_s, None)


def _may_redirect(session: Session, settings: Resp) -> bool:
    if settings.redirect == "always":
        return _returns_to_its_url(session) or not session.is_subscriber
    is_behind_balancer = bool(settings.proxy_protocol)
    return settings.redirect == "auto" and not is_behind_balancer and _returns_to_its_url(session)


def _returns_to_its_url(session: Session) -> bool:
    name, _, _ = session.library.get("lib-name", b"").partition(b"(")  # as in `redis-py(django-redis_v6)`
    return name.lower() in _RETURNING_LIBRARIES


def _target(session: Session, others: Sequence[Address]) -> Address | None:
    """Returns another host's address of the kind that the client wants. All clients of a machine get the same."""
    here = host_of(session.local_address)
    fitting = [each for each in others if each.host != here and endpoint_type(each.host) == session.moving_endpoint]
    return fitting[crc32(host_of(session.address).encode()) % len(fitting)] if fitting else None


def endpoint_type(host: str) -> str:
    """The kind of an address, as CLIENT MAINT_NOTIFICATIONS names it. A host name counts as a private one."""
    try:
        address = ip_address(host)
    except ValueError:
        return "internal-fqdn"
    if address.version == 6:
        return "none"  # redis-py does not understand it in MOVING
    return "internal-ip" if address.is_private else "external-ip"
