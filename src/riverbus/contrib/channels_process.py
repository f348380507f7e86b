"""The part of the channel layer that belongs to one event loop: its channels, its groups and one subscription.

The bus has one channel for each process, one for each group, and one for each named channel. A message to a process
names the consumer's channel for which it is meant. A process follows a group while one of its channels is in it. The
task `_pump` moves messages from the subscription to the consumers' queues (channels_queue.py).
"""

from __future__ import annotations

import asyncio
import inspect
import uuid
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import Any, cast

import msgspec
from channels.exceptions import ChannelFull

from riverbus import Bus, Gap, HistoryLost, Message, MessageId, Subscription, Unreachable
from riverbus.client.stream_json import to_builtin
from riverbus.contrib.channels_queue import ConsumerQueue, LayerGap, Loss, NamedChannels, Settings, log_gap, now_ms
from riverbus.messages import ID_MIN

MESSAGE, GROUP_ADD, GROUP_DISCARD = range(3)  # kinds of messages between processes


@dataclass
class Group:
    members: dict[str, None] = field(default_factory=dict)  # channels of this process, in the order of joining
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: int = 0  # how many calls use the lock: the group is kept while there are any
    is_followed: bool = False


class Process:
    def __init__(self, bus: Bus, settings: Settings) -> None:
        self._bus = bus
        self._settings = settings
        self.id = uuid.uuid4().hex
        self._own = self._process_name(self.id)
        self._queues: dict[str, ConsumerQueue] = {}
        self._lost: dict[str, Gap] = {}  # by channel: what its next `receive` raises, if there is no `on_gap`
        self._groups: dict[str, Group] = {}
        self._named = NamedChannels(bus, settings, lambda channel, loss: self._report(None, (channel,), loss))
        self._left: dict[str, float] = {}  # channels whose last receive was cancelled, and when
        self._waiting: dict[str, int] = {}  # number of receivers of each channel
        self._subscription: Subscription[Message | Gap] | None = None
        self._starting = asyncio.Lock()
        self._pumping: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    # --- names in the bus ---------------------------------------------------------------------------------------------

    def _process_name(self, process: str) -> str:
        return f"{self._settings.prefix}:process:{process}"

    def _group_name(self, group: str) -> str:
        return f"{self._settings.prefix}:group:{group}"

    # --- channels -----------------------------------------------------------------------------------------------------

    def new_channel(self, prefix: str) -> str:
        self._sweep()
        channel = f"{prefix}.{self.id}!{uuid.uuid4().hex}"
        self._queue(channel)
        return channel

    async def send(self, channel: str, message: Mapping[str, Any]) -> None:
        body = msgspec.msgpack.encode(message, enc_hook=to_builtin)
        owner = _owner(channel)
        if owner == self.id:
            queue = self._queue(channel)
            if queue.is_full:
                raise ChannelFull(channel)
            queue.put(now_ms(), body)
        elif owner is not None:
            await self._send_to(owner, MESSAGE, channel, body)
        else:
            await self._named.send(channel, body)

    async def receive(self, channel: str) -> dict[str, Any]:
        subscription = await self._subscribed()
        owner = _owner(channel)
        if owner not in (None, self.id):
            raise ValueError(
                f"{channel!r} belongs to another process or event loop: receive where new_channel() made it"
            )
        with self._received(channel):
            if owner is None:
                body = await self._named.claim(subscription, channel, self._raise_if_deaf)
            else:
                body = await self._take(channel)
        return cast(dict[str, Any], msgspec.msgpack.decode(body))

    async def _take(self, channel: str) -> bytes:
        queue = self._queue(channel)
        while True:
            self._raise_if_deaf()
            if channel in self._lost:
                raise HistoryLost(self._lost.pop(channel))
            found, losses = await queue.take(self._bus, self._settings.alive_ms())
            for loss in losses:
                self._report(self._group_of(loss.source), (channel,), loss)
            if found is not None:
                return found

    @contextmanager
    def _received(self, channel: str) -> Iterator[None]:
        """Count a receiver of the channel. If the last one is cancelled, the channel is forgotten after a while."""
        self._left.pop(channel, None)
        self._waiting[channel] = self._waiting.get(channel, 0) + 1
        try:
            yield
        except BaseException:
            if self._waiting[channel] == 1:
                self._left[channel] = monotonic()
                self._sweep()
            raise
        finally:
            self._waiting[channel] -= 1
            if not self._waiting[channel]:
                del self._waiting[channel]

    def _sweep(self) -> None:
        """Forget channels that nobody has received for longer than a message is kept."""
        until = monotonic() - self._settings.expiry_s
        for channel in [channel for channel, left_at in self._left.items() if left_at < until]:
            del self._left[channel]
            self._spawn(self._forget(channel))

    async def _forget(self, channel: str) -> None:
        for group in [name for name, group in self._groups.items() if channel in group.members]:
            await self.group_discard(group, channel)
        if channel not in self._waiting:
            self._queues.pop(channel, None)
            self._lost.pop(channel, None)
            if self._subscription is not None:
                await self._named.forget(self._subscription, channel)

    def _queue(self, channel: str) -> ConsumerQueue:
        """Makes it at the first use."""
        if channel not in self._queues:
            self._queues[channel] = ConsumerQueue(self._settings.capacity(channel), partial(self._body, channel))
        return self._queues[channel]

    def _body(self, channel: str, source: str, payload: bytes) -> bytes | None:
        """The part of a message from history that is for this channel, or None."""
        if source != self._own:
            return payload
        kind, name, body = _unpacked(payload)
        return body if kind == MESSAGE and name == channel else None

    # --- groups -------------------------------------------------------------------------------------------------------

    async def group_add(self, group: str, channel: str) -> None:
        owner = _owner(channel)
        if owner is None:
            raise ValueError(f"{channel!r} can't be in a group: only channels of new_channel() can")
        if owner != self.id:
            await self._send_to(owner, GROUP_ADD, channel, group.encode())
            return
        subscription = await self._subscribed()
        name = self._group_name(group)
        with self._group(group) as state:
            async with state.lock:
                queue = self._queue(channel)
                if channel in state.members:
                    return
                if not state.is_followed:
                    await subscription.add(name)
                    state.is_followed = True
                else:  # messages sent before it joined may still arrive, and are not for it
                    newest = await self._bus.history(name, limit=1, reverse=True)
                    queue.join(name, cast(MessageId, newest[0].id) if newest else ID_MIN)
                state.members[channel] = None

    async def group_discard(self, group: str, channel: str) -> None:
        owner = _owner(channel)
        if owner is not None and owner != self.id:
            await self._send_to(owner, GROUP_DISCARD, channel, group.encode())
            return
        name = self._group_name(group)
        with self._group(group) as state:
            async with state.lock:
                if channel in state.members:
                    del state.members[channel]
                    if channel in self._queues:
                        self._queues[channel].leave(name)
                    if not state.members and self._subscription is not None:
                        state.is_followed = False
                        await self._subscription.remove(name)

    async def group_send(self, group: str, message: Mapping[str, Any]) -> None:
        await self._bus.publish(self._group_name(group), msgspec.msgpack.encode(message, enc_hook=to_builtin))

    @contextmanager
    def _group(self, name: str) -> Iterator[Group]:
        group = self._groups.setdefault(name, Group())
        group.users += 1
        try:
            yield group
        finally:
            group.users -= 1
            if not group.users and not group.members and self._groups.get(name) is group:
                del self._groups[name]

    def _group_of(self, source: str) -> str | None:
        name = source.removeprefix(self._group_name(""))
        return name if name != source else None

    # --- the subscription ---------------------------------------------------------------------------------------------

    async def _subscribed(self) -> Subscription[Message | Gap]:
        self._raise_if_deaf()
        async with self._starting:
            if self._subscription is None:
                subscription = self._bus.subscribe(
                    self._own,
                    since="0-0",  # other processes may know its channels already, and have sent messages
                    on_gap="yield",
                )
                await subscription.__aenter__()
                self._subscription = subscription
                self._pumping = asyncio.get_running_loop().create_task(self._pump(subscription), name="riverbus layer")
                self._pumping.add_done_callback(self._wake_all)
            return self._subscription

    def _raise_if_deaf(self) -> None:
        """Raises the reason if no message will arrive any more."""
        if self._pumping is None:
            return
        if self._pumping.get_loop() is not asyncio.get_running_loop():
            raise RuntimeError("this layer receives on another event loop: give it a URL in place of a bus")
        if self._pumping.done():
            failure = None if self._pumping.cancelled() else self._pumping.exception()
            raise failure or Unreachable("the layer is closed: make a new ChannelLayer")

    def _wake_all(self, _: object) -> None:
        self._named.wake_all()
        for queue in self._queues.values():
            queue.wake()

    async def _pump(self, subscription: Subscription[Message | Gap]) -> None:
        """Handle the subscription's items. Work that may wait runs in other tasks, because it may wait for this one."""
        async for item in subscription:
            self._on_item(item)

    def _on_item(self, item: Message | Gap) -> None:
        source = cast(str, item.channel)
        if isinstance(item, Gap):
            loss = Loss(source, cast(MessageId, item.after), cast(MessageId, item.until), "trimmed")
            channels = self._queues if source == self._own else self._members(source)
            self._report(self._group_of(source), tuple(channels), loss)
        elif source == self._own:
            kind, channel, body = _unpacked(item.payload)
            if kind == MESSAGE:
                if channel not in self._queues:
                    self._left[channel] = monotonic()  # perhaps nobody will ever receive this channel
                self._queue(channel).offer(source, cast(MessageId, item.id), body)
            else:
                act = self.group_add if kind == GROUP_ADD else self.group_discard
                self._spawn(act(body.decode(), channel))
        elif self._named.is_one(source):
            self._named.on_message(source)
        else:
            for channel in self._members(source):
                self._queues[channel].offer(source, cast(MessageId, item.id), item.payload)

    def _members(self, source: str) -> list[str]:
        group = self._groups.get(source.removeprefix(self._group_name("")))
        return [] if group is None else list(group.members)

    async def _send_to(self, process: str, kind: int, channel: str, body: bytes) -> None:
        await self._bus.publish(self._process_name(process), msgspec.msgpack.encode((kind, channel, body)))

    def _report(self, group: str | None, channels: tuple[str, ...], loss: Loss) -> None:
        if self._settings.on_gap is None and loss.reason == "trimmed":
            for channel in channels:
                self._lost[channel] = Gap(loss.source, loss.after, loss.until)
                self._queues[channel].wake()
        elif channels:
            self._spawn(self._call_hook(LayerGap(group, channels, loss.after, loss.until, loss.reason)))

    async def _call_hook(self, gap: LayerGap) -> None:
        result = (self._settings.on_gap or log_gap)(gap)
        if inspect.isawaitable(result):
            await result

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run it in a task. Tasks start in this order. The event loop logs those that fail."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # --- the end ------------------------------------------------------------------------------------------------------

    async def flush(self) -> None:
        for name, group in list(self._groups.items()):
            for channel in list(group.members):
                await self.group_discard(name, channel)
        for queue in self._queues.values():
            queue.clear()
        await self._named.flush()

    async def close(self) -> None:
        """Idempotent."""
        tasks = [*self._tasks, *([] if self._pumping is None else [self._pumping])]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if self._subscription is not None:
            await self._subscription.close()


def _owner(channel: str) -> str | None:
    """The process in `prefix.PROCESS!rest`, or None for a named channel."""
    head, mark, _ = channel.partition("!")
    return head.rpartition(".")[2] if mark else None


def _unpacked(payload: bytes) -> tuple[int, str, bytes]:
    return msgspec.msgpack.decode(payload, type=tuple[int, str, bytes])
