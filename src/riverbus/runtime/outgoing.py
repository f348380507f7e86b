"""Opens every outgoing connection of a node or gateway: to peers, upstream nodes, webhooks, providers and proxies.

The event loop resolves names in a small thread pool (uvloop runs two lookups at a time), so one name server that never
answers would block all connections. This module calls the system's resolver in a separate thread for each host, and
passes only IP addresses to the loop.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import sys
from dataclasses import dataclass, field
from functools import partial
from weakref import WeakValueDictionary

from aiohappyeyeballs import AddrInfoType, start_connection

from riverbus import limits
from riverbus.runtime.blocking import SharedCalls
from riverbus.runtime.config.units import ip_address

_NEXT_ADDRESS_S = 0.25  # how long an address may be silent before the next is tried as well (RFC 8305)


def _look_up(host: str) -> list[str]:
    found = [address for *_, address in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    return [f"{each[0]}%{each[-1]}" if len(each) == 4 and each[-1] else str(each[0]) for each in found]  # IPv6 zone


lookups = SharedCalls(_look_up, "riverbus resolver", limits.NAME_CACHE_S)


class _Socket(socket.socket):
    """A socket that the event loop will own.

    If a transport closes before `create_connection(sock=...)` returns, uvloop closes the descriptor without telling
    the socket object. An ordinary socket's finalizer would then close whichever file has that descriptor by then.
    """

    def __init__(self, errors: list[BaseException | None], info: AddrInfoType) -> None:
        super().__init__(*info[:3])
        self.address = str(info[4][0])
        self._errors = errors

    def close(self) -> None:
        self._errors.append(sys.exception())  # the library leaves each loser's error in a reference cycle
        super().close()

    def __del__(self) -> None:
        self.detach()


@dataclass
class _Race:
    """A race can need a socket for each address, so simultaneous connections to one server share its result."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    winner: str = ""


_races: WeakValueDictionary[tuple[asyncio.AbstractEventLoop, str, int], _Race] = WeakValueDictionary()


async def connect(protocol: asyncio.Protocol, host: str, port: int, tls: ssl.SSLContext | None) -> None:
    """Connects a protocol to a host. The caller sets the timeout.

    Raises OSError, or UnicodeError for a name that DNS cannot represent.
    """
    addresses = [host] if ip_address(host) is not None else await lookups.call(host)
    name = host.rstrip(".") if tls else None
    open_ = partial(asyncio.get_running_loop().create_connection, lambda: protocol, ssl=tls, server_hostname=name)
    try:
        winner = addresses[0] if len(addresses) == 1 else await _race(host, addresses, port)
        await (open_(winner, port) if isinstance(winner, str) else open_(sock=winner))
    except BaseException:
        lookups.forget(host)  # the host may have moved, as a restarted pod does
        raise


async def _race(host: str, addresses: list[str], port: int) -> _Socket | str:
    """Returns the first socket that connects, or the address that has just won another caller's race."""
    key = asyncio.get_running_loop(), host, port
    race = _races.setdefault(key, _Race())
    async with race.lock:
        if race.winner:
            return race.winner
        infos = [(_family_of(each), socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, port)) for each in addresses]
        errors: list[BaseException | None] = []
        new_socket = partial(_Socket, errors)
        try:
            sock = await start_connection(infos, happy_eyeballs_delay=_NEXT_ADDRESS_S, socket_factory=new_socket)
        finally:
            while errors:
                drop_tracebacks(errors.pop())
        assert isinstance(sock, _Socket)
        if (task := asyncio.current_task()) and task.cancelling():  # the library ignores this while it ends the losers
            sock.close()
            raise asyncio.CancelledError
        race.winner = sock.address
        del _races[key]
        return sock


def _family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def drop_tracebacks(error: BaseException | None) -> None:
    """Breaks the cycles between errors and the frames that hold them, which a node may never collect (collector.py)."""
    while error is not None and error.__traceback__ is not None:
        error.__traceback__ = None
        error = error.__cause__ or error.__context__
