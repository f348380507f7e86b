"""Makes an unfit process look failed to a proxy that has no active health checks.

Such a proxy judges a node by its traffic. By default, nginx counts only connection errors, timeouts and closed
connections, so a node that refuses clients with a 503, or with a 101 and a close code, appears healthy. Because that
node has the fewest connections, `least_conn` even prefers it. A process that sends its listeners away
(core/observe/fitness.py) therefore gives two signals that every proxy understands:

1. It closes the connection of a proxied request without a response, before acting on the request.
2. It refuses connections. Only this signal reaches a TCP balancer, and only after this signal does nginx send a POST to
   another node. The ports stay open unless requests come through a proxy, because direct browsers reconnect sooner
   after a close code. They also stay open while health checks arrive, because a checker may treat a closed port as a
   dead process, and close its remaining connections or restart it.

A fit process inspects at most one request per tick, so that it knows about its proxy before a failure.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

import structlog

from riverbus import system
from riverbus._native import Request
from riverbus.runtime.config.units import Address

log = structlog.get_logger("riverbus.clients")

# After a health check, the ports stay open for as long as checks have been arriving, within these bounds. The maximum
# exceeds the longest usual interval of 30 s. The minimum lets a single request from an operator expire quickly.
POLLED_S_MIN, POLLED_S_MAX = 5.0, 35.0
_FORWARDING_HEADERS = frozenset(
    (b"forwarded", b"via", b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto", b"x-real-ip")
)
_DEFAULT_PORTS = (80, 443)  # a Host header omits them


class Observation(NamedTuple):
    """What the recent requests of one process reveal about its HTTP port, and how the process treats them."""

    is_proxied: bool = False
    is_polled: bool = False
    is_unfit: bool = False  # the process would close a proxied request's connection


class ProxyWatch:
    """Finds out whether the HTTP requests of one process come through a proxy, and whether health checks arrive."""

    def __init__(self, clock: Callable[[], float], has_balancers: bool) -> None:
        """Creates a watch that has seen no requests. `has_balancers` means that the port expects the PROXY protocol."""
        self._clock = clock
        self._has_balancers = has_balancers
        self.is_due = False  # `inspect` must see the next request
        self._is_proxied = False
        self._polled_since = self._polled_at = self._polled_until = -inf

    @property
    def observation(self) -> Observation:
        return Observation(self._is_proxied, self._clock() < self._polled_until)

    def on_health_check(self, request: Request) -> None:
        """Records a health check, unless a proxy forwarded it: an uptime monitor does not influence the proxy."""
        if _FORWARDING_HEADERS.isdisjoint(request.headers):
            now = self._clock()
            if now > self._polled_at + POLLED_S_MAX:
                self._polled_since = now
            self._polled_at = now
            self._polled_until = now + min(POLLED_S_MIN + now - self._polled_since, POLLED_S_MAX)

    def inspect(self, request: Request, is_unfit: bool) -> bool:
        """Records the origin of a request that is not a health check. Returns True if an HTTP proxy seems to send it.

        A TCP balancer does not count, because it would pass a closed connection on to the browser without noticing.
        An unfit process remembers a proxy even if direct requests follow, so that its ports do not flap.
        """
        is_forwarded = not _FORWARDING_HEADERS.isdisjoint(request.headers)
        is_from_proxy = is_forwarded or (not self._has_balancers and _names_another_port(request))
        self._is_proxied = is_from_proxy or self._has_balancers or (is_unfit and self._is_proxied)
        self.is_due = is_unfit
        return is_from_proxy


def _names_another_port(request: Request) -> bool:
    """True if the Host header shows that the client connected to a different port than the request arrived at."""
    local = request.connection.transport.get_extra_info("sockname")
    if not (host := request.header(b"host")) or not isinstance(local, tuple):
        return False
    _, colon, port = host.rpartition("]")[2].rpartition(":")
    return port != str(local[1]) if colon else local[1] not in _DEFAULT_PORTS


class PortSwitch:
    """Makes a listening socket refuse connections temporarily, while the process keeps the port.

    The switch holds a duplicate of the socket, so its owner must close the switch together with the socket. The
    acceptor needs no notice: `accept` fails in the meantime, and the acceptor retries as after any other error.
    """

    def __init__(self, listening: socket.socket, backlog: int) -> None:
        self._socket = listening.dup()
        self._address = str(Address(*listening.getsockname()[:2]))
        self._backlog = backlog
        self.is_refusing = False
        self._has_failed = False

    def set_refusing(self, must_refuse: bool) -> None:
        """Suspends or resumes listening. Idempotent. After a failure, the next call tries again."""
        if must_refuse == self.is_refusing or self._socket.fileno() < 0:
            return
        try:
            if not must_refuse:
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                self._socket.listen(self._backlog)
                log.info("accepting connections again", address=self._address)
            elif system.suspend_listening(self._socket):
                log.warning("refusing connections, so that the proxy uses other nodes", address=self._address)
        except OSError as error:
            if not self._has_failed:
                log.error("cannot suspend or resume listening", address=self._address, reason=str(error))
            self._has_failed = True
        else:
            self.is_refusing, self._has_failed = must_refuse, False

    def close(self) -> None:
        self._socket.close()


def switch_ports(
    is_unfit: bool, observations: Sequence[Observation], http: Sequence[PortSwitch], resp: Sequence[PortSwitch]
) -> bool:
    """Makes the client ports refuse or accept connections, and returns True if the HTTP port should refuse them.

    `observations` come from the processes that serve the HTTP port. `resp` lists only Redis ports that expect the PROXY
    protocol, because nothing else reveals a balancer there.

    Workers learn of their node's recovery a few ticks late. The ports stay closed until then, because a proxy cannot
    retry a POST that a worker has dropped.
    """
    if any(switch.is_refusing for switch in (*http, *resp)):
        is_unfit = is_unfit or any(each.is_unfit for each in observations)
    must_signal = is_unfit and not any(each.is_polled for each in observations)
    refuses_http = must_signal and any(each.is_proxied for each in observations)
    for switch in resp:
        switch.set_refusing(must_signal)
    for switch in http:
        switch.set_refusing(refuses_http)
    return refuses_http
