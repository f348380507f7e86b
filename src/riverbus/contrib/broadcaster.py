"""Lets encode/broadcaster use Riverbus. A lost connection loses no events, and subscribers can continue at an id.

    async with Broadcast("riverbus://127.0.0.1:6380,127.0.0.1:6381") as broadcast:
        async with broadcast.subscribe("chatroom", since=last_event_id) as subscriber:
            async for event in subscriber:
                send(event.message, id=event.id)

This `Broadcast` accepts `riverbus://` URLs besides broadcaster's own. `RiverbusBackend` also works with broadcaster's
own `Broadcast(backend=...)`. One connection serves all channels (client/hub.py). A slow subscriber reads on from the
channel's history.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, cast

import broadcaster
from broadcaster import BroadcastBackend

import riverbus
from riverbus import Gap, MessageId, Subscription
from riverbus.client.hub import id_of
from riverbus.client.values import id_from, log_gap
from riverbus.contrib.buses import given_bus

__all__ = ["Broadcast", "Event", "RiverbusBackend", "Subscriber", "log_gap"]

OnGap = Callable[[Gap], None]
SCHEMES = {"riverbus": "redis", "riverbuss": "rediss"}


class Event(broadcaster.Event):
    """A message, with an `id` that you can pass as `since` to resume after it."""

    def __init__(self, channel: str, message: str, id: MessageId) -> None:  # noqa: A002 - browsers use this name
        super().__init__(channel, message)
        self.id = id

    __hash__ = None  # type: ignore[assignment] # like its base it compares channel and message


class _LostEvent(broadcaster.Event):
    """Raises `HistoryLost` in each subscriber that reads its message.

    An exception from the backend would only end broadcaster's own task, and leave the subscribers waiting for ever.
    """

    def __init__(self, gap: Gap) -> None:
        self.channel = cast(str, gap.channel)
        self._gap = gap

    @property
    def message(self) -> str:  # type: ignore[override]
        raise riverbus.HistoryLost(self._gap)


class RiverbusBackend(BroadcastBackend):
    """A backend for the broadcaster library.

    Pass either an existing bus or a URL as for `riverbus.connect`. The URL may start with `riverbus://` instead of
    `redis://`.

    If messages are removed from the history before this process reads them, the backend calls `on_gap`. Without
    `on_gap`, the channel's subscribers raise `HistoryLost`.
    """

    def __init__(
        self, url: str = "", *, bus: riverbus.Bus | riverbus.sync.Bus | None = None, on_gap: OnGap | None = None
    ) -> None:
        """Raises `ValueError` if the URL is invalid."""
        bus = given_bus(url or None, bus)
        self._owns_bus = bus is None
        self._bus = riverbus.connect(_redis_url(url)) if bus is None else bus
        self.on_gap = on_gap
        self.hub = self._bus.hub()
        self._subscription: Subscription[riverbus.Message] | None = None
        self._is_subscribed = asyncio.Event()
        self._changing = asyncio.Lock()

    @property
    def bus(self) -> riverbus.Bus:
        return self._bus

    async def connect(self) -> None:
        """Connect to the cluster, unless you passed an existing bus.

        Raises `NotAccepted` if no node can be reached, and `Refused` if the credentials are wrong.
        """
        if self._owns_bus:
            await self._bus.__aenter__()

    async def disconnect(self) -> None:
        await self.hub.close()
        if self._subscription is not None:
            await self._subscription.close()
        if self._owns_bus:
            await self._bus.close()

    async def subscribe(self, channel: str) -> None:
        """Subscribe to a channel, and wait for a node's confirmation. Messages published after that are delivered."""
        async with self._changing:
            if self._subscription is not None:
                if channel not in self._subscription.positions:
                    await self._subscription.add(channel)
                return
            subscription = self._bus.subscribe(channel, on_gap=self.on_gap)
            await subscription.__aenter__()
            self._subscription = subscription
            self._is_subscribed.set()

    async def unsubscribe(self, channel: str) -> None:
        async with self._changing:
            if self._subscription is not None and channel in self._subscription.positions:
                await self._subscription.remove(channel)

    async def publish(self, channel: str, message: Any) -> None:
        """Publish a message, and wait until it is persisted on a quorum. Raises the same errors as `Bus.publish`."""
        await self._bus.publish(channel, message)

    async def next_published(self) -> broadcaster.Event:
        await self._is_subscribed.wait()
        subscription = cast("Subscription[riverbus.Message]", self._subscription)
        try:
            return _event(await anext(subscription))
        except riverbus.HistoryLost as lost:
            return _LostEvent(lost.gap)

    async def history(
        self, channel: str, since: MessageId | str, on_gap: OnGap | None = None
    ) -> AsyncGenerator[Event, None]:
        """Yield the events after the ID `since`, up to the event that is currently the newest.

        `on_gap` overrides the backend's gap handler for this call.
        """
        position = id_from(since)
        newest = await self._bus.history(channel, limit=1, reverse=True)
        until = cast(MessageId, newest[0].id) if newest else position
        async with self._bus.subscribe(channel, since=position, on_gap=on_gap or self.on_gap) as subscription:
            is_lost = until <= position and (gap := await subscription.rollback()) is not None
            if is_lost and inspect.isawaitable(reported := subscription.report(cast(Gap, gap))):
                await reported
            while position < until:  # a gap may reach the end, so gaps are taken as items
                item = await subscription.take()
                position = id_of(item) or until
                if not isinstance(item, Gap):
                    yield _event(item)
                elif inspect.isawaitable(reported := subscription.report(item)):
                    await reported


class Subscriber(broadcaster._base.Subscriber):
    """An iterator that returns missed events first and then new events, without duplicates."""

    def __init__(self, reader: riverbus.Reader[riverbus.Message]) -> None:
        super().__init__(asyncio.Queue())
        self._reader = reader

    async def __aiter__(self) -> AsyncGenerator[Event, None]:
        async for message in self._reader:
            yield _event(message)

    async def get(self) -> Event:
        """Wait for the next event and return it. Raises `Unsubscribed` when the subscription has ended."""
        try:
            return _event(await anext(self._reader))
        except StopAsyncIteration:
            raise broadcaster._base.Unsubscribed from None

    async def close(self) -> None:
        """End the iteration, even if a task is waiting for an event. This method is idempotent."""
        await self._reader.close()


class Broadcast(broadcaster.Broadcast):
    """A subclass of `broadcaster.Broadcast` that supports `riverbus://` URLs and resuming from a message ID."""

    def __init__(self, url: str | None = None, *, backend: BroadcastBackend | None = None) -> None:
        if backend is None and url is not None and url.partition("://")[0] in SCHEMES:
            backend = RiverbusBackend(url)
        super().__init__(url, backend=backend)
        self._given_backend = backend

    async def __aenter__(self) -> Broadcast:
        await self.connect()
        return self

    @asynccontextmanager
    async def subscribe(
        self, channel: str, since: MessageId | str | None = None, on_gap: OnGap | None = None
    ) -> AsyncIterator[Subscriber]:
        """Subscribe to a channel, starting after the event ID `since`.

        Pass `"0-0"` to start at the oldest retained event, or `None` to receive only new events. Each event from
        Riverbus has an `id`. `on_gap` overrides the backend's gap handler for this subscriber.

        Raises `ValueError` if you pass `since` or `on_gap` with a backend other than Riverbus, because other backends
        have no history.
        """
        backend = self._given_backend
        if not isinstance(backend, RiverbusBackend):
            if since is not None or on_gap is not None:
                raise ValueError(
                    "only the Riverbus backend has history: use a riverbus:// URL, or omit since and on_gap"
                )
            async with super().subscribe(channel) as plain:
                yield cast(Subscriber, plain)
            return
        async with backend.hub.subscribe(channel, since=since, on_gap=on_gap or backend.on_gap) as reader:
            yield Subscriber(reader)


def _event(message: riverbus.Message) -> Event:
    return Event(message.channel, message.payload.decode(), cast(MessageId, message.id))


def _redis_url(url: str) -> str:
    scheme, separator, rest = url.partition("://")
    return SCHEMES.get(scheme, scheme) + separator + rest
