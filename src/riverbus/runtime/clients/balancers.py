"""Gives a connection from a TCP balancer its client's address, by the header of the PROXY protocol.

The specification forbids guessing whether a header is there, so the address decides. A balancer must send one. Nobody
else's is read: the port's own protocol refuses it. The crate parses the header, and its source becomes the socket's
peer. So all that comes later, from the TLS handshake on, knows only the client's address.

A connection waits for its header in one of PROXY_HEADERS_MAX slots, for PROXY_HEADER_S at most.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal, NamedTuple, Protocol

import structlog

from riverbus import limits
from riverbus._native import Socket
from riverbus.core.access.logins import host_of
from riverbus.runtime.clients.lingering import Lingering
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.units import Address, Network, ip_address
from riverbus.runtime.descriptors import Newcomers, newcomers_max
from riverbus.runtime.security.tls import FailureLog

log = structlog.get_logger("riverbus.clients")

PortName = Literal["resp", "sentinel", "http"]

_BAD_REQUEST = (
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: %d\r\n"
    b"connection: close\r\n\r\n%b"
)


class Balancers(NamedTuple):
    """The networks of the TCP balancers from which one port expects a PROXY header."""

    section: PortName
    networks: Sequence[Network]

    @property
    def setting(self) -> str:
        return f"{self.section}.proxy_protocol"

    def has(self, host: str) -> bool:
        address = ip_address(host)
        return address is not None and any(address in network for network in self.networks)

    def missing(self, host: str) -> str:
        return (
            f"{host} is in {self.setting}, so it must send a PROXY protocol header first: "
            "connect through the balancer, or from another address"
        )

    def warn(self, **fields: object) -> None:
        log.warning(
            "a balancer's connection has no valid PROXY protocol header: closed", setting=self.setting, **fields
        )

    def reply(self, reason: str) -> bytes:
        """Encodes an error reply in the port's own protocol, HTTP or RESP."""
        text = reason.encode()
        return _BAD_REQUEST % (len(text), text) if self.section == "http" else b"-ERR %b\r\n" % text


def balancers_of(config: Config, section: PortName) -> Balancers | None:
    networks = getattr(config, section).proxy_protocol
    return Balancers(section, networks) if networks else None


def client_of(balancer: Address, source: tuple[str, int] | None) -> Address:
    """The client's address, from the source in this balancer's header.

    Loopback in a header means the balancer's machine. So a client from there gets the balancer's address, unless that
    machine is this one: it must not pass for a local proxy of `http.proxies`.
    """
    if source is None or (client := ip_address(source[0])) is None or client.is_unspecified:
        return balancer
    via = ip_address(balancer.host)
    if client.is_loopback and not (via is not None and via.is_loopback):
        return balancer
    return Address(str(client), source[1])


class _Open(Protocol):
    """The signature of `Port._open`, which takes a new connection."""

    def __call__(
        self, client: Socket, *, then: Callable[[Socket], None] | None = None, is_check: bool = False
    ) -> None: ...


class HeaderGate:
    """The connections of one port that wait for a balancer's header, and those that read why they are refused."""

    def __init__(self, balancers: Balancers, has_tls: bool) -> None:
        self.balancers = balancers
        self.has_tls = has_tls
        self.waiting: Newcomers[_Header] = Newcomers()
        self.failures = FailureLog(balancers.warn)
        self._lingering = Lingering(asyncio.get_running_loop())

    def screen(self, open_: _Open, client: Socket) -> None:
        """Passes a new connection on to `open_`: a balancer's after its header, and any other at once."""
        if (peer := client.getpeername()) is None:  # it was reset before a worker got it, as health checks are
            client.abort()
        elif not self.balancers.has(peer[0]):
            open_(client)
        else:
            if len(self.waiting) >= newcomers_max(limits.PROXY_HEADERS_MAX):
                self.waiting.give_up().drop("too many connections are waiting to send a PROXY protocol header")
            header = _Header(self, client, Address(*peer), open_)
            self.waiting.enter(header, host_of(str(header.balancer)))

    def answer(self, host: str, reason: str, client: Socket) -> None:
        client.write(self.balancers.reply(reason))
        self._lingering.close(client, host)

    def close(self) -> None:
        for header in self.waiting:
            header.client.abort()
        self._lingering.abort()


class _Header(asyncio.Protocol):
    """The protocol of a balancer's connection until its header is read. If it leaves before, it was a health check."""

    __slots__ = ("_deadline", "_gate", "_open", "balancer", "client")

    def __init__(self, gate: HeaderGate, client: Socket, balancer: Address, open_: _Open) -> None:
        self._gate = gate
        self._open = open_
        self.client = client
        self.balancer = balancer
        self._deadline = asyncio.get_running_loop().call_later(limits.PROXY_HEADER_S, self._on_deadline)
        client.expect_header(limits.PROXY_HEADER_BYTES_MAX)
        client.set_protocol(self)

    def on_header(self, source: tuple[str, int] | None) -> None:
        self._leave()
        peer = client_of(self.balancer, source)
        self.client.set_peer(*peer)
        self._open(self.client, is_check=peer == self.balancer)

    def on_missing_header(self) -> None:
        """Refuses a connection that has sent no PROXY header, and sends it the reason.

        This may be a person's client. If the port has TLS, it can read the reason only after a handshake.
        """
        reason = self._gate.balancers.missing(self.balancer.host)
        self._give_up(reason)
        self._open(self.client, then=partial(self._gate.answer, self.balancer.host, reason), is_check=True)

    def on_invalid_header(self, details: str) -> None:
        self._refuse(f"the PROXY protocol header is invalid: {details}")

    def _on_deadline(self) -> None:
        setting = self._gate.balancers.setting
        self._refuse(f"no PROXY protocol header within {limits.PROXY_HEADER_S:g} s, although {setting} requires one")

    def _refuse(self, reason: str) -> None:
        if self._gate.has_tls:
            self.drop(reason)
        else:
            self._give_up(reason)
            self._gate.answer(self.balancer.host, reason, self.client)

    def drop(self, reason: str) -> None:
        self._give_up(reason)
        self.client.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._leave()

    def _give_up(self, reason: str) -> None:
        self._leave()
        self._gate.failures.say(str(self.balancer), reason)

    def _leave(self) -> None:
        self._deadline.cancel()  # it would keep this object in a cycle
        self._gate.waiting.leave(self)
