"""A channel layer for Django Channels. Its groups have history, so a failover or a lost connection drops no messages.

    CHANNEL_LAYERS = {"default": {
        "BACKEND": "riverbus.contrib.channels.ChannelLayer",
        "CONFIG": {"url": "redis://10.0.0.1:6380,10.0.0.2:6380,10.0.0.3:6380", "on_gap": "chat.gaps.on_gap"},
    }}

It follows the channel layer specification, with the extensions groups and flush. A send that the bus did not accept
raises an error. A slow consumer reads from history. Messages that are lost all the same are reported to `on_gap`.

Consumers have channels of their process (`new_channel`), which channels_process.py handles. Workers read channels by
name, such as "thumbnails", which channels_queue.py handles.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from channels.layers import BaseChannelLayer
from django.utils.module_loading import import_string

import riverbus
from riverbus.contrib.buses import Buses
from riverbus.contrib.channels_process import Process
from riverbus.contrib.channels_queue import LayerGap, OnGap, Settings

__all__ = ["ChannelLayer", "LayerGap"]

URL_DEFAULT = "redis://127.0.0.1:6380"


class ChannelLayer(BaseChannelLayer):  # type: ignore[misc] # channels has no types
    """A channel layer for Django Channels.

    Pass a URL as for `riverbus.connect`, the URL `embedded://` for a single process, or an existing bus. `expiry` (in
    seconds), `capacity` and `channel_capacity` are defined by the channel layer specification. All names that the layer
    uses in the bus start with `prefix`.

    When a consumer has permanently missed messages, the layer calls `on_gap` with a `LayerGap`. `on_gap` is a function
    or the dotted import path of a function, and may be async. Without `on_gap`, the consumer's `receive` raises
    `HistoryLost` if messages have left the history, and messages that have only expired unread are logged.
    """

    extensions = ["groups", "flush"]

    def __init__(
        self,
        url: str | None = None,
        *,
        bus: riverbus.Bus | riverbus.sync.Bus | None = None,
        prefix: str = "asgi",
        expiry: float = 60,
        capacity: int = 100,
        channel_capacity: Mapping[Any, int] | None = None,
        on_gap: OnGap | str | None = None,
    ) -> None:
        """Raises `ValueError` if the URL is invalid, and `ImportError` if `on_gap` can't be imported."""
        super().__init__(expiry=expiry, capacity=capacity, channel_capacity=channel_capacity)
        self.channel_capacity = self.compile_capacities(channel_capacity or {})
        hook: OnGap | None = import_string(on_gap) if isinstance(on_gap, str) else on_gap
        self._settings = Settings(prefix, expiry, self.get_capacity, hook)
        self._buses = Buses(URL_DEFAULT if url is None and bus is None else url, bus, self._on_bus_closed)
        self._processes: dict[riverbus.Bus, Process] = {}

    async def send(self, channel: str, message: Mapping[str, Any]) -> None:
        """Send a message to one receiver.

        Raises `NotAccepted` or `OutcomeUnknown` if the bus did not confirm the message. Raises `ChannelFull` if the
        receiver's backlog is full. The layer can't detect a full backlog if another process created the channel with
        `new_channel`.
        """
        assert isinstance(message, Mapping), f"message must be a dict, got {type(message).__name__}"
        self.require_valid_channel_name(channel)
        await (await self._here()).send(channel, message)

    async def receive(self, channel: str) -> dict[str, Any]:
        """Wait for the channel's next message, and return it.

        If this call is cancelled and nothing receives from the channel for `expiry` seconds, the layer discards the
        channel and removes it from its groups.

        Raises `ValueError` if the channel belongs to another process or event loop.
        """
        self.require_valid_channel_name(channel)
        return await (await self._here()).receive(channel)

    async def new_channel(self, prefix: str = "specific") -> str:
        """Create a channel that belongs to this process, and return its name."""
        return (await self._here()).new_channel(prefix)

    async def group_add(self, group: str, channel: str) -> None:
        """Add a channel to a group. If the channel belongs to another process, that process adds it shortly afterward.

        Raises `ValueError` if the channel was not created by `new_channel`.
        """
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        await (await self._here()).group_add(group, channel)

    async def group_discard(self, group: str, channel: str) -> None:
        """Remove a channel from a group, if the channel is a member."""
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        await (await self._here()).group_discard(group, channel)

    async def group_send(self, group: str, message: Mapping[str, Any]) -> None:
        """Send a message to all channels in a group, and wait until the message is persisted on a quorum of nodes.

        Raises `NotAccepted` or `OutcomeUnknown` if the bus did not confirm the message.
        """
        assert isinstance(message, Mapping), f"message must be a dict, got {type(message).__name__}"
        self.require_valid_group_name(group)
        await (await self._here()).group_send(group, message)

    async def flush(self) -> None:
        """Discard this process's channels, groups and messages. Other processes are not affected."""
        await (await self._here()).flush()

    async def close(self) -> None:
        """Release the layer's resources on the current event loop. This also happens when the loop ends."""
        process = self._processes.pop(await self._buses.here(), None)
        if process is not None:
            await process.close()
        await self._buses.close()

    async def _here(self) -> Process:
        bus = await self._buses.here()
        if bus not in self._processes:
            self._processes[bus] = Process(bus, self._settings)
        return self._processes[bus]

    def _on_bus_closed(self, bus: riverbus.Bus) -> None:
        self._processes.pop(bus, None)
