"""Lets several python-socketio servers work together over Riverbus. They lose no emit with a connection or a node.

    manager = RiverbusManager("redis://127.0.0.1:6380,127.0.0.1:6381", on_gap=ask_clients_to_reload)
    server = socketio.AsyncServer(client_manager=manager)

It replaces AsyncRedisManager. When a server has lost its connection, it later reads the others' emits from the
channel's history, in order. If some are gone by then, it calls `on_gap`. An emit that was not accepted raises
NotAccepted or OutcomeUnknown, and is not just logged. Use `write_only=True` in processes that only emit.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, cast

from socketio.async_pubsub_manager import AsyncPubSubManager

import riverbus
from riverbus.client.commander import randomized
from riverbus.client.items import gap_choice
from riverbus.client.values import OnGap, logger
from riverbus.contrib.buses import Buses

TRY_AGAIN_S = 1.0


class RiverbusManager(AsyncPubSubManager):  # type: ignore[misc] # python-socketio has no types
    """A client manager for python-socketio.

    Pass either an existing bus or a URL as for `riverbus.connect`. python-socketio defines `channel`, `write_only`,
    `logger` and `json`.
    """

    name = "riverbus"

    def __init__(
        self,
        url: str | None = None,
        channel: str = "socketio",
        write_only: bool = False,
        logger: Any = None,
        json: Any = None,
        *,
        bus: riverbus.Bus | riverbus.sync.Bus | None = None,
        on_gap: OnGap | None = None,
    ) -> None:
        """Raises `ValueError` if the URL or `on_gap` is invalid.

        If you omit `on_gap`, a gap disconnects this server's clients, so that they know to reload their state.
        """
        super().__init__(channel=channel, write_only=write_only, logger=logger, json=json)
        self._buses = Buses(url, bus)
        # Checked now: python-socketio would restart a failing listener for ever.
        self._on_gap = cast(OnGap, gap_choice(on_gap) or self._disconnect_clients)
        self._is_listening = asyncio.Event()

    async def listening(self) -> None:
        """Wait until this server is subscribed, so that it receives all later emits from other servers."""
        await self._is_listening.wait()

    async def close(self) -> None:
        """Close the bus, unless you passed an existing bus. This also happens when the event loop ends."""
        await self._buses.close()

    async def _disconnect_clients(self, gap: riverbus.Gap) -> None:
        logger.error("%s. This server disconnects its clients", gap)
        if self.server.eio.sockets:
            await self.server.eio.disconnect()

    async def _publish(self, data: object) -> None:
        bus = await self._buses.here()
        await bus.publish(self.channel, self.json.dumps(data))

    async def _listen(self) -> AsyncIterator[bytes]:
        bus = await self._buses.here()
        async with await self._subscribed(bus) as subscription:
            self._is_listening.set()
            async for message in subscription:
                yield message.payload

    async def _subscribed(self, bus: riverbus.Bus) -> riverbus.Subscription[riverbus.Message]:
        """The server may start before its nodes: python-socketio itself would try again without a pause."""
        while True:
            subscription = bus.subscribe(self.channel, on_gap=self._on_gap)
            try:
                return await subscription.__aenter__()
            except riverbus.Unreachable as error:
                logger.warning("this server is not receiving messages from the other servers yet: %s", error.reason)
                await asyncio.sleep(randomized(TRY_AGAIN_S))
