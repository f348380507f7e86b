"""Accepts the connections of a listening port and attaches a protocol object to each of them.

The sockets belong to the Rust extension (native/src/sockets/), which polls them all behind one file descriptor of the
event loop. A new connection passes through up to three stages:

1. A connection from a load balancer waits for its PROXY protocol header (balancers.py).
2. With TLS, the connection completes its handshake (handshakes.py).
3. The protocol object, such as `ClientConnection` in server.py, receives the connection, unless its client
   gave up while the process was frozen (abandoned.py).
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
from riverbus.runtime.clients.abandoned import AbandonedInput
from riverbus.runtime.clients.balancers import Balancers, HeaderGate
from riverbus.runtime.clients.handshakes import Continuation, Handshakes
from riverbus.runtime.security.tls import Certificates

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
        *,
        abandoned: AbandonedInput | None = None,
        is_backend: Callable[[str], bool] = lambda _: False,
        answers_plain_checks: bool = False,
    ) -> None:
        """Creates a port that does not listen yet.

        `connect` creates the protocol object for a connection. Passing `certificates` enables TLS. Failed handshakes
        are logged. The last two arguments decide who need not wait behind a crowd's handshakes (handshakes.py).
        """
        self._connect = connect
        self._abandoned = abandoned
        self._sockets = sockets_of(asyncio.get_running_loop())
        self._listeners: list[int] = []
        self._handshakes: Handshakes | None = None
        if certificates is not None:
            self._handshakes = Handshakes(certificates, on_tls_failure, is_backend, answers_plain_checks)
        self._gate = None if balancers is None else HeaderGate(balancers, has_tls=certificates is not None)

    def listen(self, listening: socket.socket, backlog: int) -> None:
        """Takes ownership of a bound socket and starts accepting connections on it. Raises OSError."""
        on_accepted = self._open if self._gate is None else partial(self._gate.screen, self._open)
        with listening:
            listening.listen(backlog)
            self._listeners.append(self._sockets.listen(listening.detach(), on_accepted, limits.HTTP_ACCEPTS))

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
        if self._handshakes is not None:
            self._handshakes.abort()
        if self._gate is not None:
            self._gate.close()

    def _open(self, client: Socket, *, then: Continuation | None = None, is_check: bool = False) -> None:
        """Attaches a protocol object to a new connection, after the TLS handshake if the port uses TLS.

        If `then` is given, it receives the connection instead. `is_check` marks a load balancer's health check, which
        may disconnect before the handshake without being reported as a failure.
        """
        if self._handshakes is None:
            (then or self._hand_over)(client)
        else:
            self._handshakes.begin(client, then or self._hand_over, is_check)

    def _hand_over(self, client: Socket) -> None:
        if self._abandoned is not None and self._abandoned.should_drop(client.fileno()):
            client.set_protocol(asyncio.Protocol())  # the earlier stage must not report a failure
            client.abort()
            return
        protocol = self._connect()
        client.set_protocol(protocol)
        protocol.connection_made(cast(asyncio.Transport, client))
