"""Opens every outgoing connection of a node or gateway: to peers, upstream nodes, webhooks, providers and proxies.

The event loop resolves names in a small thread pool (uvloop runs two lookups at a time), so one name server that never
answers would block all connections. This module calls the system's resolver in a separate thread for each host, and
passes only IP addresses to the loop.

Do not pass connected sockets instead. If the transport closes before `create_connection(sock=...)` returns, uvloop
does not detach the socket object, which later closes whichever file has that descriptor by then.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import cast

from riverbus import limits
from riverbus.runtime.blocking import SharedCalls
from riverbus.runtime.config.units import ip_address

_NEXT_ADDRESS_S = 0.25  # how long an address may be silent before the next is tried as well (RFC 8305)

_Open = Callable[[Callable[[], asyncio.Protocol], str], Awaitable[object]]


def _look_up(host: str) -> list[str]:
    found = [address for *_, address in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    return [f"{each[0]}%{each[-1]}" if len(each) == 4 and each[-1] else str(each[0]) for each in found]  # IPv6 zone


lookups = SharedCalls(_look_up, "riverbus resolver", limits.NAME_CACHE_S)


async def connect(protocol: asyncio.Protocol, host: str, port: int, tls: ssl.SSLContext | None) -> None:
    """Connects a protocol to a host. The caller sets the timeout.

    Raises OSError, or UnicodeError for a name that DNS cannot represent.
    """
    addresses = [host] if ip_address(host) is not None else await lookups.call(host)
    name = host.rstrip(".") if tls else None
    open_ = partial(asyncio.get_running_loop().create_connection, port=port, ssl=tls, server_hostname=name)
    try:
        if len(addresses) == 1:
            await open_(lambda: protocol, addresses[0])
        else:
            await _Race(protocol, open_).run(addresses)
    except BaseException:
        lookups.forget(host)  # the host may have moved, as a restarted pod does
        raise


class _Race:
    """Tries a host's addresses in order, and passes the first connection that is established to the protocol.

    However many addresses there are, at most two attempts run at once: the oldest and the newest.
    """

    def __init__(self, protocol: asyncio.Protocol, open_: _Open) -> None:
        self._protocol = protocol
        self._open = open_
        self._attempts: dict[object, asyncio.Task[None]] = {}
        self._changed = asyncio.Event()
        self._transport: asyncio.Transport | None = None
        self._error: Exception | None = None

    async def run(self, addresses: Sequence[str]) -> None:
        loop, untried = asyncio.get_running_loop(), deque(addresses)
        try:
            while self._transport is None and (untried or self._attempts):
                if untried:
                    if len(self._attempts) == 2:
                        self._attempts.popitem()[1].cancel()
                    key = object()
                    self._attempts[key] = loop.create_task(self._attempt(key, untried.popleft()))
                self._changed.clear()
                timer = loop.call_later(_NEXT_ADDRESS_S, self._changed.set)
                try:
                    await self._changed.wait()
                finally:
                    timer.cancel()
        except asyncio.CancelledError:
            if self._transport is not None:
                self._transport.abort()
            raise
        finally:
            while self._attempts:
                self._attempts.popitem()[1].cancel()
        if self._transport is None:
            raise self._take_error()

    def _take_error(self) -> Exception:
        """Returns the error and forgets it. Its traceback refers to this object, and cycles may never be collected."""
        error, self._error = self._error, None
        assert error is not None
        return error

    async def _attempt(self, key: object, address: str) -> None:
        try:
            await self._open(partial(_Candidate, partial(self._on_connected, key)), address)
        except Exception as error:  # noqa: BLE001 - `run` raises it
            # A failed TLS handshake explains more than another address that could not be reached.
            if not isinstance(self._error, ssl.SSLError | ConnectionResetError):
                self._error = error
            self._attempts.pop(key, None)
            self._changed.set()

    def _on_connected(self, key: object, transport: asyncio.Transport) -> None:
        if self._attempts.pop(key, None) is None or self._transport is not None:
            transport.abort()
            return
        self._transport, self._error = transport, None
        self._changed.set()
        transport.set_protocol(self._protocol)
        self._protocol.connection_made(transport)


class _Candidate(asyncio.Protocol):
    def __init__(self, on_connected: Callable[[asyncio.Transport], None]) -> None:
        self._on_connected = on_connected

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._on_connected(cast(asyncio.Transport, transport))
