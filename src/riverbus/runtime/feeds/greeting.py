"""Runs a login (login.py) on a new connection, at either end, until a `Link` takes the connection over."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

from riverbus import limits
from riverbus.runtime.config.units import Address
from riverbus.runtime.feeds.login import Login, LoginError, Unfinished
from riverbus.runtime.peers.transport import disable_nagle


class Greeting(asyncio.Protocol):
    """`on_end` is called once: without an error when the login is done, and the connection is then the owner's."""

    def __init__(
        self,
        new_login: Callable[[Callable[[bytes], None]], Login],
        on_end: Callable[[Greeting, LoginError | None], None],
        on_made: Callable[[Greeting], None] = lambda _: None,
    ) -> None:
        self.address = "?"
        self.transport: asyncio.Transport
        self.login: Login
        self._new_login = new_login
        self._on_end = on_end
        self._on_made = on_made
        self._deadline: asyncio.TimerHandle | None = None  # while the login goes on

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        if isinstance(peer := transport.get_extra_info("peername"), tuple):
            self.address = str(Address(*peer[:2]))
        disable_nagle(transport)
        late = f"no login within {limits.HANDSHAKE_DEADLINE_S:g} s"
        self._deadline = asyncio.get_running_loop().call_later(limits.HANDSHAKE_DEADLINE_S, self.drop, late)
        self.login = self._new_login(self.transport.write)
        self._on_made(self)
        self.login.start()

    def data_received(self, data: bytes) -> None:
        if self._deadline is None:
            self.transport.abort()  # the other side has to wait for its turn, or was refused
            return
        try:
            self.login.receive(data)
        except LoginError as error:
            self.transport.close()  # behind the refusal
            asyncio.get_running_loop().call_later(limits.CLOSE_LINGER_S, self.transport.abort)
            self._end(error.with_traceback(None))
            return
        if self.login.is_done:
            self._end(None)

    def connection_lost(self, error: Exception | None) -> None:
        self._end(Unfinished(f"the {self.login.other} has closed the connection" + (f": {error}" if error else "")))

    def drop(self, reason: str) -> None:
        self.transport.abort()
        self._end(LoginError(reason))

    def _end(self, error: LoginError | None) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
            self._on_end(self, error)
