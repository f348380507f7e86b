"""Channels with a name, which runworker reads. Each message goes to one receiver among all processes.

Such a channel is a stream of the bus. Receivers claim a message with XDEL: the one that deletes it has it. A consumer
group would not help, because a channel layer never says that it has finished with a message.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

from channels.exceptions import ChannelFull

from riverbus import Bus, Gap, Message, MessageId, OutcomeUnknown
from riverbus.client.group import create_group
from riverbus.client.subscription import Subscription
from riverbus.contrib.channels_settings import Loss, Settings
from riverbus.messages import ID_MIN

CLAIM_PAGE = 16  # how many of the oldest messages a receiver reads and tries to claim


class NamedChannels:
    """The named channels of one process. It calls `report` when messages of a channel are lost."""

    def __init__(self, bus: Bus, settings: Settings, report: Callable[[str, Loss], None]) -> None:
        self._bus = bus
        self._settings = settings
        self._report = report
        self._arrived: dict[str, asyncio.Event] = {}  # for each channel received here: there may be a message

    def _name(self, channel: str) -> str:
        return f"{self._settings.prefix}:channel:{channel}"

    def is_one(self, source: str) -> bool:
        return source.startswith(self._name(""))

    def on_message(self, source: str) -> None:
        """A message was sent to the channel."""
        arrived = self._arrived.get(source.removeprefix(self._name("")))
        if arrived is not None:
            arrived.set()

    def wake_all(self) -> None:
        for arrived in self._arrived.values():
            arrived.set()

    async def send(self, channel: str, body: bytes) -> None:
        name, capacity = self._name(channel), self._settings.capacity(channel)
        length = await self._bus.length(name)
        if length == 0:
            await self._make_stream(name)
        elif length >= capacity:
            expired = await self._bus.execute("XTRIM", name, "MINID", self._settings.alive_ms())
            if length - expired >= capacity:
                raise ChannelFull(channel)
            last = MessageId(self._settings.alive_ms(), 0)
            self._report(channel, Loss(name, ID_MIN, last, "expired"))
        await self._bus.publish(name, body)

    async def claim(self, subscription: Subscription[Message | Gap], channel: str, check: Callable[[], None]) -> bytes:
        """`check` raises if the subscription has ended."""
        name = self._name(channel)
        if channel not in self._arrived:
            self._arrived[channel] = asyncio.Event()
            try:
                await subscription.add(name)
            except BaseException:
                del self._arrived[channel]
                raise
        arrived = self._arrived[channel]
        stuck_at: MessageId | None = None
        while True:
            check()
            arrived.clear()
            oldest = await self._bus.history(name, limit=CLAIM_PAGE)
            for message in oldest:
                id_ = cast(MessageId, message.id)
                if await self._is_claimed(channel, name, id_):
                    if id_.ms > self._settings.alive_ms():
                        arrived.set()  # there may be one more message, for another receiver of this process
                        return message.payload
                    self._report(channel, Loss(name, id_.previous(), id_, "expired"))
            if not oldest or oldest[0].id == stuck_at:
                await arrived.wait()
            else:  # other receivers were faster, or the stream was deleted and has to be made again
                stuck_at = oldest[0].id
                await self._make_stream(name)

    async def _is_claimed(self, channel: str, name: str, id_: MessageId) -> bool:
        """Try to claim a message. If nobody knows who has deleted it, it is reported as lost, so none comes twice."""
        try:
            return bool(await self._bus.execute("XDEL", name, id_.to_bytes()) == 1)
        except OutcomeUnknown:
            if not await self._bus.history(name, id_, id_):
                self._report(channel, Loss(name, id_.previous(), id_, "unknown"))
            return False

    async def _make_stream(self, name: str) -> None:
        """Make the channel a stream, which keeps its messages until they are deleted. Its group has no other use."""
        try:
            await create_group(self._bus, name, "layer", b"0")
        except OutcomeUnknown:
            await self._make_stream(name)

    async def forget(self, subscription: Subscription[Message | Gap], channel: str) -> None:
        """This process does not receive the channel any more."""
        if self._arrived.pop(channel, None) is not None:
            await subscription.remove(self._name(channel))

    async def flush(self) -> None:
        for channel in self._arrived:
            await self._bus.execute("XTRIM", self._name(channel), "MAXLEN", 0)
