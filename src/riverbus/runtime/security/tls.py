"""TLS for accepted connections, and certificates that change while the node runs.

rustls serves the ports of clients (runtime/clients/ports.py). OpenSSL serves the clients that rustls can't
(fallback.py), and the links of nodes and edges (`Gate`).

A new certificate holds for new connections, and open ones stay.
If the new files can't be used, the log says why, and the node keeps the old certificate.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import cast

import structlog
from uvloop.loop import SSLProtocol  # type: ignore[attr-defined]

from riverbus import limits
from riverbus._native import TlsConfig
from riverbus.certificates import client_context, load, pem_of
from riverbus.core.access.logins import host_of
from riverbus.runtime.config.config import Config, ConfigError
from riverbus.runtime.config.users import ClientTls, Tls
from riverbus.runtime.descriptors import Newcomers, newcomers_max
from riverbus.runtime.security.client_tls import tls_config

log = structlog.get_logger("riverbus.tls")

WENT_AWAY = "the peer disconnected"
REFUSED = "its certificate is refused: "
CROWDED = "too many connections are in their handshake"
_CLIENT_SECTIONS = ("tls", "http.tls", "admin.tls")
_SAID_EVERY_S = 10.0  # at most one line about failed handshakes in this time
_PLAIN = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNSUPPORTED_PROTOCOL_NAME", "BAD_RECORD_TYPE", "PACKET_LENGTH")
_CONNECT = {
    "tls": "a client of this port connects with rediss:// (--tls)",
    "admin.tls": "a client of this port connects with https:// (--tls-ca of riverbus' commands)",
    "http.tls": "a web client of this port connects with https:// or wss://",
    "peer.tls": "is peer.tls set on both nodes?",
    "gateway.tls": "is gateway.tls set at the node, and gateway.tls.ca (--homes-ca) at the edge?",
}
_PROXIED = {
    "tls": "and its address is not in resp.proxy_protocol (sentinel.proxy_protocol on the Sentinel port)",
    "http.tls": "and its address is not in http.proxy_protocol",
}


def server_context(name: str, tls: Tls) -> ssl.SSLContext:
    """The TLS context for accepting connections. With `ca` the other side needs a certificate.

    TLS must be on. `name` is that of the configuration's section. Raises ConfigError.
    """
    assert tls.cert is not None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        load(context, tls.cert, tls.key, tls.ca)
    except ValueError as error:
        raise ConfigError([f"{name}: {error}"]) from None
    context.options |= ssl.OP_NO_RENEGOTIATION  # the default only since OpenSSL 3
    if tls.ca is not None:
        is_required = not isinstance(tls, ClientTls) or tls.asks_for_certificates
        context.verify_mode = ssl.CERT_REQUIRED if is_required else ssl.CERT_OPTIONAL
    return context


def edge_context(name: str, tls: Tls) -> ssl.SSLContext:
    """The TLS context with which an edge or a peer dials a node. An edge needs no certificate. Raises ConfigError."""
    try:
        return client_context(tls.ca, tls.cert, tls.key)
    except ValueError as error:
        raise ConfigError([f"{name}: {error}"]) from None


class Certificates:
    """The contexts for new connections. `poll` reads the files again if one of them has changed."""

    accepting: TlsConfig  # only at a port of clients

    def __init__(self, name: str, tls: Tls) -> None:
        """Reads the certificates of a section whose TLS is on.

        `name` is that of the configuration's section. Raises ConfigError.
        """
        self.name = name
        self._tls = tls
        self._seen = self._stamps()
        self.context, self.dialing = self._read()

    def _read(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        """Reads the files, and returns the contexts for accepting and for dialing.

        A node connects to other nodes with the certificate with which it accepts them.
        """
        name, tls = self.name, self._tls
        context, dialing = server_context(name, tls), edge_context(name, tls)
        if name in _CLIENT_SECTIONS:
            assert tls.cert is not None
            try:
                self.accepting = tls_config(context, pem_of(tls.key or tls.cert), partial(reason_of, name=name))
            except (OSError, ValueError) as error:
                raise ConfigError([f"{name}: {tls.cert}: {error}"]) from None
        return context, dialing

    def poll(self, is_forced: bool = False) -> bool:
        """Reads the files again if they have changed, or if forced. Returns True if there are new contexts."""
        seen = self._stamps()
        if seen == self._seen and not is_forced:
            return False
        self._seen = seen
        try:
            self.context, self.dialing = self._read()
        except ConfigError as error:
            log.error(
                "certificate reload failed: the previous certificate remains in use", tls=self.name, error=str(error)
            )
            return False
        log.info("the certificate was reloaded", tls=self.name, cert=str(self._tls.cert))
        return True

    def _stamps(self) -> list[tuple[int, int, int] | None]:
        return [_stamp(path) for path in (self._tls.cert, self._tls.key, self._tls.ca) if path is not None]


class DialingCertificates(Certificates):
    """The certificates with which an edge dials its homes. Only `dialing` is of use, and TLS need not be on."""

    def _read(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        context = edge_context(self.name, self._tls)
        return context, context


def _stamp(path: Path) -> tuple[int, int, int] | None:
    """Returns a value that changes when the file does, or when a link points to another file. None on an error."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size


class NodeCertificates:
    """A node's certificates, by their section of the configuration. A timer checks for new files."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self.opened: dict[str, Certificates] = {}  # more may be added after `open`

    def open(self) -> None:
        """Reads the certificates of all sections with TLS, and begins to poll their files. Raises ConfigError."""
        sections = self._config.tls_sections
        self.opened = {name: Certificates(name, tls) for name, tls in sections.items() if tls.is_on}
        self._timer = self._loop.call_later(limits.CERTIFICATES_POLL_S, self._on_timer)

    def get(self, name: str) -> Certificates | None:
        """Returns the certificates of a section, or None if its TLS is off."""
        return self.opened.get(name)

    def _on_timer(self) -> None:
        self.poll()
        self._timer = self._loop.call_later(limits.CERTIFICATES_POLL_S, self._on_timer)

    def poll(self, is_forced: bool = False) -> None:
        """Use changed files for new connections."""
        for certificates in self.opened.values():
            certificates.poll(is_forced)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


class FailureLog:
    """Logs refused connections. If there are many in a short time, it logs one and the number of the others."""

    def __init__(self, warn: Callable[..., None]) -> None:
        """Makes a log whose lines `warn` writes. That takes a line's fields as keywords."""
        self._warn = warn
        self._loop = asyncio.get_running_loop()
        self._said_at = float("-inf")
        self._unsaid = 0

    def say(self, address: str, reason: str) -> None:
        now = self._loop.time()
        if now < self._said_at + _SAID_EVERY_S:
            self._unsaid += 1
            return
        self._warn(address=address, reason=reason, since_last=self._unsaid)
        self._said_at, self._unsaid = now, 0


def warn_of_handshake(name: str, **fields: object) -> None:
    log.warning("a client's TLS handshake failed: closed", tls=name, **fields)


class Gate:
    """Accepts the TLS links of nodes and edges. `on_failure` gets the address and the reason of a failed handshake.

    A link has one of TLS_HANDSHAKES_MAX slots until its handshake is done, for TLS_HANDSHAKE_S at most.
    """

    def __init__(self, certificates: Certificates, on_failure: Callable[[str, str], None]) -> None:
        self._certificates = certificates
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._handshakes: Newcomers[_Arrival] = Newcomers()

    def behind(self, protocol: asyncio.Protocol) -> asyncio.Protocol:
        """A protocol for create_server. When the handshake is done, it gives the connection to `protocol`."""
        arrival = _Arrival(self, self._loop, protocol, self._certificates.context)
        return cast(asyncio.Protocol, arrival)

    def close(self) -> None:
        for arrival in self._handshakes:
            arrival.transport.abort()

    def begin(self, arrival: _Arrival) -> None:
        if len(self._handshakes) >= newcomers_max(limits.TLS_HANDSHAKES_MAX):
            self._handshakes.give_up().refuse(CROWDED)
        self._handshakes.enter(arrival, host_of(arrival.address))

    def end(self, arrival: _Arrival, error: BaseException | None) -> None:
        """Frees the slot of a handshake that has ended, and reports the reason if it has failed."""
        self._handshakes.leave(arrival)
        reason = arrival.refusal if error is None else reason_of(error, self._certificates.name)
        if reason:
            self._on_failure(arrival.address, reason)


class _Arrival(SSLProtocol):  # type: ignore[misc]
    """uvloop's TLS protocol, which also knows the client's address and why the handshake failed."""

    def __init__(
        self, gate: Gate, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol, context: ssl.SSLContext
    ) -> None:
        self._gate = gate
        self.address = "?"
        self.transport: asyncio.Transport
        self.refusal = ""
        self._ended: asyncio.Future[None] = loop.create_future()
        self._ended.add_done_callback(self._on_ended)
        super().__init__(
            loop, protocol, context, self._ended, server_side=True, ssl_handshake_timeout=limits.TLS_HANDSHAKE_S
        )

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.address = f"{peer[0]}:{peer[1]}"
        self.transport = cast(asyncio.Transport, transport)
        super().connection_made(transport)
        self._gate.begin(self)

    def connection_lost(self, error: Exception | None) -> None:
        if not self._ended.done():
            self.refusal = self.refusal or WENT_AWAY  # for uvloop this is a normal end
        super().connection_lost(error)

    def refuse(self, reason: str) -> None:
        self.refusal = reason
        self.transport.abort()

    def _on_ended(self, ended: asyncio.Future[None]) -> None:
        self._gate.end(self, None if ended.cancelled() else ended.exception())


def reason_of(error: BaseException, name: str) -> str:
    """Why a handshake of OpenSSL has failed. `name` is that of the configuration's section."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return explain("refused", error.verify_message, name)
    if isinstance(error, ssl.SSLError):
        reason = error.reason or str(error)
        if reason.startswith(_PLAIN):
            return explain("plain", "", name)
        if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
            return explain("anonymous", "", name)
        if reason == "NO_SHARED_CIPHER":
            return "no shared cipher: TLS 1.2 needs a suite with ECDHE that fits the certificate's key"
        return reason.lower().replace("_", " ")
    if isinstance(error, TimeoutError) or "handshake" in str(error):
        return explain("late", "", name)
    return f"{WENT_AWAY}: {error}" if str(error) else WENT_AWAY


def explain(kind: str, details: str, name: str) -> str:
    """The log's words for a failed handshake. The kinds are those of `Socket.tls_failure`, and "late"."""
    match kind:
        case "refused":
            return f"{REFUSED}{details}"
        case "plain":
            return f"it does not speak TLS: {_CONNECT[name]}"
        case "proxied":
            return f"it sent a PROXY protocol header, {_PROXIED.get(name, 'which this port does not accept')}"
        case "anonymous":
            return f"it presented no certificate, but {name}.ca requires one"
        case "late":
            return f"no handshake within {limits.TLS_HANDSHAKE_S:g} s"
    return details
