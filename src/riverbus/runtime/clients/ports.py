"""Accepts the connections of a listening port and attaches a protocol object to each of them.

The sockets belong to the Rust extension (native/src/sockets/), which polls them all behind one file descriptor of the
event loop. A new connection passes through up to three stages:

1. A connection from a load balancer waits for its PROXY protocol header (balancers.py).
2. With TLS, the connection completes its handshake. To bound the resources of unfinished handshakes, at most
   TLS_HANDSHAKES_MAX run at once, each for at most TLS_HANDSHAKE_S.
3. The protocol object, such as `ClientConnection` in server.py, receives the connection.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from typing import cast
from weakref import WeakValueDictionary

from riverbus import limits
from riverbus._native import Socket, Sockets
from riverbus.core.access.logins import host_of
from riverbus.runtime.clients.balancers import Balancers, HeaderGate
from riverbus.runtime.descriptors import Newcomers, newcomers_max
from riverbus.runtime.security import tls
from riverbus.runtime.security.tls import Certificates, FailureLog

# Keyed by `id(loop)`, which stays valid because the value keeps the loop alive. Using the loop itself as the key would
# keep the loop, and its node, alive forever.
_by_loop: WeakValueDictionary[int, Sockets] = WeakValueDictionary()


def sockets_of(loop: asyncio.AbstractEventLoop) -> Sockets:
    """Returns the single object that polls all ports and clients of this loop. It lives until the loop closes."""
    if (sockets := _by_loop.get(id(loop))) is None:
        sockets = _by_loop[id(loop)] = Sockets(loop)
        loop.add_reader(sockets.fileno(), sockets.poll)
    return sockets


class Port:
    """A source of client connections: accepted here (`listen`), or handed over by a listening process (`adopt`)."""

    def __init__(
        self,
        connect: Callable[[], asyncio.Protocol],
        certificates: Certificates | None = None,
        on_tls_failure: Callable[[], None] = lambda: None,
        balancers: Balancers | None = None,
    ) -> None:
        """Creates a port that does not listen yet.

        `connect` creates the protocol object for a connection. Passing `certificates` enables TLS. Failed handshakes
        are logged.
        """
        self._connect = connect
        self._certificates = certificates
        self._on_tls_failure = on_tls_failure
        self._failures = FailureLog(partial(tls.warn_of_handshake, "" if certificates is None else certificates.name))
        self._sockets = sockets_of(asyncio.get_running_loop())
        self._listeners: list[int] = []
        self._handshakes: Newcomers[_Handshake] = Newcomers()
        self._gate = None if balancers is None else HeaderGate(balancers, has_tls=certificates is not None)

    def listen(self, listening: socket.socket, backlog: int) -> None:
        """Takes ownership of a bound socket and starts accepting connections on it. Raises OSError."""
        accepts = limits.HTTP_ACCEPTS if self._certificates is None else limits.HTTP_ACCEPTS_SEALED
        on_accepted = self._open if self._gate is None else partial(self._gate.screen, self._open)
        with listening:
            listening.listen(backlog)
            self._listeners.append(self._sockets.listen(listening.detach(), on_accepted, accepts))

    def adopt(self, accepted: socket.socket) -> None:
        """Takes ownership of an accepted connection. The connection is closed if the system cannot poll it."""
        try:
            client = self._sockets.adopt(accepted.detach())
        except OSError:
            return
        if self._gate is None:
            self._open(client)
        else:
            self._gate.screen(self._open, client)

    def stop_listening(self) -> None:
        """Closes the listening sockets. Idempotent."""
        while self._listeners:
            self._sockets.stop_listening(self._listeners.pop())

    def close(self) -> None:
        """Stops listening, and drops the connections that have not reached their protocol yet. Idempotent."""
        self.stop_listening()
        for handshake in self._handshakes:
            handshake.client.abort()
        if self._gate is not None:
            self._gate.close()

    def _open(self, client: Socket, *, then: Callable[[Socket], None] | None = None, is_check: bool = False) -> None:
        """Attaches a protocol object to a new connection, after the TLS handshake if the port uses TLS.

        If `then` is given, it receives the connection instead. `is_check` marks a load balancer's health check, which
        may disconnect before the handshake without being reported as a failure.
        """
        if self._certificates is None:
            (then or self._hand_over)(client)
            return
        if len(self._handshakes) >= newcomers_max(limits.TLS_HANDSHAKES_MAX):
            self._handshakes.give_up().refuse(tls.CROWDED)
        client.start_tls(self._certificates.accepting)
        handshake = _Handshake(self, client, then or self._hand_over, is_check)
        self._handshakes.enter(handshake, host_of(handshake.address))

    def _hand_over(self, client: Socket) -> None:
        protocol = self._connect()
        client.set_protocol(protocol)
        protocol.connection_made(cast(asyncio.Transport, client))

    def on_handshake(self, handshake: _Handshake) -> None:
        self._handshakes.leave(handshake)
        handshake.then(handshake.client)

    def on_handshake_failed(self, handshake: _Handshake) -> None:
        assert self._certificates is not None
        self._handshakes.leave(handshake)
        reason = handshake.refusal
        if (failure := handshake.client.tls_failure) is not None:
            reason = tls.explain(*failure, self._certificates.name)
        elif handshake.is_check and reason == tls.WENT_AWAY:
            return
        self._on_tls_failure()
        self._failures.say(handshake.address, reason)


class _Handshake(asyncio.Protocol):
    """Stands in as a connection's protocol until the TLS handshake completes, and enforces the handshake deadline."""

    __slots__ = ("_deadline", "_port", "address", "client", "is_check", "refusal", "then")

    def __init__(self, port: Port, client: Socket, then: Callable[[Socket], None], is_check: bool) -> None:
        self._port = port
        self.client = client
        self.then = then
        self.is_check = is_check
        peer = client.getpeername()
        self.address = "?" if peer is None else f"{peer[0]}:{peer[1]}"
        self.refusal = tls.WENT_AWAY
        self._deadline = asyncio.get_running_loop().call_later(limits.TLS_HANDSHAKE_S, self._on_deadline)
        client.set_protocol(self)

    def refuse(self, reason: str) -> None:
        self.refusal = reason
        self.client.abort()

    def _on_deadline(self) -> None:
        self._deadline.cancel()  # otherwise the timer would keep this object in a reference cycle
        self.refuse(tls.explain("late", "", ""))

    def on_handshake(self) -> None:
        self._deadline.cancel()
        self._port.on_handshake(self)

    def connection_lost(self, error: Exception | None) -> None:
        self._deadline.cancel()
        self._port.on_handshake_failed(self)
