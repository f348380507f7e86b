"""Gives a plug one bus for each event loop.

Frameworks make plugs before a loop runs, and call them from several loops. Django's async_to_sync, for example, runs a
new loop for each call. Each bus is closed with its loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable

import riverbus
from riverbus.client.lifetime import until_loop_ends

SCHEME_EMBEDDED = "embedded://"


def given_bus(url: str | None, bus: riverbus.Bus | riverbus.sync.Bus | None) -> riverbus.Bus | None:
    """Returns the async form of a plug's `bus`, or None if the plug has a `url` instead. Raises ValueError."""
    if (url is None) == (bus is None):
        raise ValueError(f"exactly one of url and bus must be given, got {'neither' if bus is None else 'both'}")
    return bus._bus if isinstance(bus, riverbus.sync.Bus) else bus


class Buses:
    """Takes a URL as for riverbus.connect(), or embedded:// for a bus in this process, or an existing bus."""

    def __init__(
        self,
        url: str | None,
        bus: riverbus.Bus | riverbus.sync.Bus | None,
        on_closed: Callable[[riverbus.Bus], None] = lambda _: None,
    ) -> None:
        """Raises ValueError for a bad URL."""
        self._url = url
        self._given = given_bus(url, bus)
        self._on_closed = on_closed
        self._opened: dict[asyncio.AbstractEventLoop, tuple[riverbus.Bus, AsyncGenerator[None, None]]] = {}
        if url is not None:
            self._open(url)

    async def here(self) -> riverbus.Bus:
        """The bus of the present loop. It connects when it is first used."""
        if self._given is not None:
            return self._given
        assert self._url is not None
        loop = asyncio.get_running_loop()
        if loop not in self._opened:
            bus = self._open(self._url)

            async def close() -> None:
                self._opened.pop(loop, None)
                self._on_closed(bus)
                await bus.close()

            self._opened[loop] = bus, until_loop_ends(close)
        return self._opened[loop][0]

    async def close(self) -> None:
        """Close the bus of this loop, unless the program made it. Idempotent."""
        opened = self._opened.get(asyncio.get_running_loop())
        if opened is not None:
            await opened[1].aclose()

    @staticmethod
    def _open(url: str) -> riverbus.Bus:
        return riverbus.embedded() if url == SCHEME_EMBEDDED else riverbus.connect(url)
