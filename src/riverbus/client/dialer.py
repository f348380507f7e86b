"""Connects to a node over a socket. (embedded.py has the dialers of nodes in the same process.)

A dialer tries one node at each call, and returns a connection that has said HELLO. It raises ConnectionError if the
node is out of reach or full, and BusError if it refuses the credentials. The caller then tries again. Any other
exception, such as Ended, is final: waiting would not help. Its `str` says where it connects to.
"""

from __future__ import annotations

import asyncio
import os
import random
import socket
import ssl
import sys
import threading
from collections.abc import AsyncIterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import cache, partial
from importlib import metadata
from ipaddress import ip_address
from pathlib import Path
from typing import Protocol

from riverbus.client import background
from riverbus.client.address import Address
from riverbus.client.connection import Connection, PushHandler, handshake
from riverbus.client.values import ConnectionLost, Ended, Refused

CONNECT_TIMEOUT_S = 2.0  # for one node: a machine that is switched off never answers
TLS_TIMEOUT_S = 1.5  # for the TLS handshake: a port without TLS may wait for more input
_PATIENCE_MAX = 4  # the timeouts grow up to this factor while nodes accept connections but do not answer in time
# These refusals of a handshake say nothing about the credentials: another node, or a later try, may succeed.
_CROWDED = ("max number of clients", "too many passwords are being checked")
_NAME_MISMATCHES = (62, 64)  # OpenSSL's codes for a certificate of another host name, or of another IP address
_OUT_OF_DATE = (9, 10)  # and for one that is not valid yet, or has expired


class HandshakeFailed(ConnectionError):
    """Something listens at the address, but TLS or HELLO has failed."""


class Dialer(Protocol):
    """How a `Bus` reaches its nodes."""

    async def dial(self, on_push: PushHandler | None = None) -> Connection:
        """A connection to the next node that has said HELLO. Raises ConnectionError or BusError."""

    async def close(self) -> None: ...


class SocketDialer:
    """Tries the hosts of a URL in turn. The first one is random, so that clients spread over the nodes.

    The kernel of a frozen node still accepts connections, so every attempt there would take CONNECT_TIMEOUT_S. The
    dialer therefore skips a host once after it has fallen silent. If a name has several addresses, those that have not
    answered are tried last.

    If every host accepts the connection without answering in time, the nodes are probably busy with a crowd of clients.
    Starting over would put this client at the end of the queue again, so each such round doubles the timeouts.
    """

    def __init__(self, address: Address, *, waits: bool = True) -> None:
        """If all hosts refuse the first connection, the URL may be wrong: its port, TLS, a certificate.

        Then `dial` raises Ended, unless it `waits`. Later the same errors mean that nodes are away.
        """
        self._address = address
        self._next = random.randrange(len(address.hosts))
        self._waits = waits
        self._has_connected = False
        self._refusals: dict[str, str] = {}  # why each node has refused the first connection
        self._unanswered = 0  # consecutive attempts that were accepted, and then timed out
        self._silent_host: tuple[str, int] | None = None
        self._suspects: dict[tuple[str, int], list[str]] = {}  # each host's unanswering addresses, the latest last

    def __str__(self) -> str:
        scheme = "redis" if self._address.tls is None else "rediss"
        return f"{scheme}://" + ",".join(f"{host}:{port}" for host, port in self._address.hosts)

    async def dial(self, on_push: PushHandler | None = None) -> Connection:
        if self._address.hosts[self._next] == self._silent_host:
            self._next = (self._next + 1) % len(self._address.hosts)
        self._silent_host = None
        host, port = self._address.hosts[self._next]
        self._next = (self._next + 1) % len(self._address.hosts)
        connection = Connection(self._address.reply_timeout, on_push, f"{host}:{port}")
        try:
            async with _timeout_in_halves(CONNECT_TIMEOUT_S * self._patience):
                resolved = await self._connect(connection, host, port)
                name = self._address.client_name or program_name()
                connection.reply_timeout *= self._patience
                await connection.call(handshake(self._address.user, self._address.password, name))
                connection.reply_timeout = self._address.reply_timeout
        except ConnectionLost as lost:
            raise self._refused(connection, f"{lost}{self._doubt}", HandshakeFailed) from None
        except TimeoutError:
            self._unanswered = self._unanswered + 1 if connection.is_usable else 0
            connection.close("no answer to the handshake")
            raise self._refused(connection, f"no answer to the handshake{self._doubt}") from None
        except ssl.SSLCertVerificationError as error:
            connection.close("the certificate was refused")
            raise self._refused(connection, _distrust(error), HandshakeFailed) from error
        except (ssl.SSLError, ConnectionAbortedError, ConnectionResetError) as error:
            self._unanswered += isinstance(error, ConnectionAbortedError)  # the timeout of the TLS handshake
            connection.close("the handshake failed")
            raise self._refused(connection, f"{_reason(error)}{self._doubt}", HandshakeFailed) from error
        except OSError as error:
            connection.close("the handshake failed")
            raise self._refused(connection, _reason(error)) from error
        except Refused as error:
            connection.close("the handshake was refused")
            if error.reason.startswith(_CROWDED):
                raise self._refused(connection, error.reason) from None
            raise
        except BaseException:
            connection.close("the handshake failed")
            raise
        with suppress(ValueError):  # a concurrent attempt may have removed it
            self._suspects[host, port].remove(resolved)
        connection.on_silent = partial(self._on_silent, host, port, resolved)
        self._unanswered = 0
        self._waits = True
        self._has_connected = True
        connection.mention(b"CLIENT", b"SETINFO", b"LIB-NAME", b"riverbus")  # for CLIENT LIST
        connection.mention(b"CLIENT", b"SETINFO", b"LIB-VER", _version())
        if on_push is None:  # a subscription loses nothing when its connection ends
            connection.mention(b"CLIENT", b"MAINT_NOTIFICATIONS", b"ON")  # the node says when it is about to stop
        return connection

    @property
    def _patience(self) -> int:
        """The factor for the timeouts. A round has at least two attempts, because one host may be a load balancer."""
        rounds = self._unanswered // max(2, len(self._address.hosts))
        return min(1 << rounds, _PATIENCE_MAX)

    @property
    def _doubt(self) -> str:
        """A hint at what may be wrong with the URL.

        Once the URL has led to a node, a lost connection means a dead node.
        """
        if self._has_connected:
            return ""
        if self._address.tls is None:
            return "; is this the port for clients, without TLS? For TLS, write rediss://"
        return (
            "; is this the port for clients, with TLS? Without TLS, write redis://. "
            "If it asks for a client's certificate, add ?ssl_certfile=FILE&ssl_keyfile=FILE"
        )

    def _refused(self, connection: Connection, reason: str, kind: type[ConnectionError] = ConnectionError) -> Exception:
        """The error to raise."""
        text = f"{connection.node}: {reason}"
        if not self._waits:
            self._refusals[connection.node] = text
            if len(self._refusals) == len(set(self._address.hosts)):
                texts = "; ".join(self._refusals.values())
                self._refusals.clear()  # the next call tries them all again
                return Ended(f"no node was reached: {texts}")
        return kind(text)

    def _on_silent(self, host: str, port: int, resolved: str) -> None:
        self._silent_host = host, port
        self._suspect(host, port, resolved)

    def _suspect(self, host: str, port: int, resolved: str) -> None:
        self._suspects[host, port] = [*(each for each in self._suspects[host, port] if each != resolved), resolved]

    async def _connect(self, connection: Connection, host: str, port: int) -> str:
        """Connects to the first of the host's addresses that can be reached, and returns it. Raises OSError.

        An address is a suspect from the start of its attempt until it has answered HELLO.
        """
        loop, tls = asyncio.get_running_loop(), self._address.tls
        addresses = await _resolve(host, port)
        suspects = self._suspects[host, port] = [it for it in self._suspects.get((host, port), ()) if it in addresses]
        *others, last = [each for each in addresses if each not in suspects] + suspects

        async def connect_to(resolved: str) -> str:
            self._suspect(host, port, resolved)
            await loop.create_connection(
                *(lambda: connection, resolved, port),
                ssl=tls,
                server_hostname=host if tls else None,
                ssl_handshake_timeout=TLS_TIMEOUT_S * self._patience if tls else None,
            )
            return resolved

        for resolved in others:
            with suppress(OSError):
                return await connect_to(resolved)
        return await connect_to(last)

    async def close(self) -> None:
        return None


class AnyNodeDialer(SocketDialer):
    """Tries all hosts in one `dial`, for callers that would otherwise give up at a node that is down."""

    async def dial(self, on_push: PushHandler | None = None) -> Connection:
        for _ in self._address.hosts[1:]:
            with suppress(ConnectionError):
                return await super().dial(on_push)
        return await super().dial(on_push)


def renewing_loop(dialer: Dialer) -> asyncio.AbstractEventLoop:
    """Returns the loop for renewals, which must go on while this one is blocked. Embedded nodes serve only this one."""
    return background.loop() if isinstance(dialer, SocketDialer) else asyncio.get_running_loop()


def program_name() -> str:
    """How CLIENT LIST names a program that does not name itself: `worker.py:4711`, with its process id."""
    program = "".join(each for each in Path(sys.argv[0]).name if "!" <= each <= "~")[:64]
    return f"{program or 'python'}:{os.getpid()}"


@cache
def _version() -> bytes:
    return metadata.version("riverbus").encode()


async def _resolve(host: str, port: int) -> list[str]:
    """The host's addresses, at least one. Raises OSError.

    The name server may take long to answer. asyncio would wait for its thread when the program ends, so this function
    uses a daemon thread of its own.
    """
    with suppress(ValueError):
        return [str(ip_address(host))]
    answer: Future[list[str]] = Future()
    answer.set_running_or_notify_cancel()  # so it takes the result even if the caller was cancelled

    def ask() -> None:
        try:
            answer.set_result([str(each[4][0]) for each in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)])
        except OSError as error:
            answer.set_exception(error)

    threading.Thread(target=ask, name="riverbus resolver", daemon=True).start()
    return await asyncio.wrap_future(answer)


@asynccontextmanager
async def _timeout_in_halves(seconds: float) -> AsyncIterator[None]:
    """A pause of this program uses up only the first half, so it does not pass for a node's silence."""
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(None) as timeout:
        halfway = loop.call_later(seconds / 2, lambda: timeout.reschedule(loop.time() + seconds / 2))
        try:
            yield
        finally:
            halfway.cancel()


def _distrust(error: ssl.SSLCertVerificationError) -> str:
    """Says why the server's certificate was refused, and what to do."""
    if error.verify_code in _NAME_MISMATCHES:
        remedy = "Use a host name that the certificate has, or add ?ssl_check_hostname=false to the URL"
    elif error.verify_code in _OUT_OF_DATE:
        remedy = "Renew the certificate, or correct this machine's clock"
    else:
        remedy = "Add ?ssl_ca_certs=FILE to the URL to trust its issuer, or ?ssl_cert_reqs=none to trust any server"
    return f"TLS certificate verify failed: {error.verify_message.removesuffix('.')}. {remedy}"


def _reason(error: OSError) -> str:
    """The error in words. asyncio's own text would repeat the address, and uvloop's text may be empty."""
    if isinstance(error, ssl.SSLError) or error.errno is None or error.errno < 0:
        return error.strerror or str(error) or type(error).__name__
    return os.strerror(error.errno)
