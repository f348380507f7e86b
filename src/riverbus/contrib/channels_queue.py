"""The channel layer's two kinds of queues, its settings, and how it reports lost messages."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Literal, NamedTuple, cast

from channels.exceptions import ChannelFull

from riverbus import Bus, Gap, Message, MessageId, OutcomeUnknown, Subscription
from riverbus.client.group import create_group
from riverbus.messages import ID_MIN
from riverbus.quoting import escape_record

CLAIM_PAGE = 16  # how many of the oldest messages a receiver reads and tries to claim

log = logging.getLogger("riverbus.contrib.channels")
log.addFilter(escape_record)


class Loss(NamedTuple):
    """A consumer will not get the messages of a source whose ids are in (after, until]."""

    source: str
    after: MessageId
    until: MessageId
    reason: Literal["trimmed", "expired", "unknown"]


class LayerGap(NamedTuple):
    """A report that `channels` have missed messages with IDs greater than `after`, up to and including `until`.

    `group` is the group to which the messages were sent, or `None` if they were sent directly to the channels. `reason`
    is one of:

    - `"trimmed"`: the messages are no longer in the retained history.
    - `"expired"`: the messages were not received in time.
    - `"unknown"`: after a failover, the layer can't tell which receiver took a message from a named channel.
    """

    group: str | None
    channels: tuple[str, ...]
    after: MessageId | None
    until: MessageId | None
    reason: Literal["trimmed", "expired", "unknown"]


OnGap = Callable[[LayerGap], Awaitable[None] | None]


def log_gap(gap: LayerGap) -> None:
    source = "their own messages" if gap.group is None else f"group {gap.group}"
    log.warning("%d channels lost messages of %s in (%s, %s]: %s", len(gap.channels), source, *gap[2:])


@dataclass(frozen=True)
class Settings:
    prefix: str
    expiry_s: float
    capacity: Callable[[str], int]
    on_gap: OnGap | None

    def alive_ms(self) -> int:
        """Messages sent before this time have expired."""
        return now_ms() - int(self.expiry_s * 1000)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Item(NamedTuple):
    ms: int  # when it was sent
    body: bytes
    source: str | None  # None: put by this process
    id: MessageId


@dataclass
class Missed:
    """Where to read on in a source's history. `is_read` says whether the message at `at` was read already."""

    at: MessageId
    is_read: bool
    newest: MessageId


class ConsumerQueue:
    """The queue of one consumer. It is bounded, and reports every message that is lost.

    When the queue is full, it does not keep new messages. For each source (a group's channel of the bus, or the
    process' own) it remembers the first message that it missed. When the consumer has emptied the queue, it is filled
    from the sources' histories, page by page.

    Invariant: a message is in the queue, or was taken, or was reported as lost, or its source's history is still to be
    read from this message or an earlier one.
    """

    def __init__(self, capacity: int, body_of: Callable[[str, bytes], bytes | None]) -> None:
        """`body_of(source, payload)` returns a message's body, or None if the message is for another consumer."""
        self._capacity = capacity
        self._body_of = body_of
        self._items: deque[Item] = deque()
        self._missed: dict[str, Missed] = {}
        self._seen: dict[str, MessageId] = {}  # by source: the last message that the queue has seen
        self._losses: list[Loss] = []  # found, and not returned yet: a `take` may be cancelled
        self._arrived = asyncio.Event()
        self._reading = asyncio.Lock()

    @property
    def is_full(self) -> bool:
        return len(self._items) >= self._capacity or bool(self._missed)

    def put(self, ms: int, body: bytes) -> None:
        """Add a message that is not in any history. The queue must not be full."""
        self._items.append(Item(ms, body, None, ID_MIN))
        self._arrived.set()

    def offer(self, source: str, id_: MessageId, body: bytes) -> None:
        """Add a message of the bus, or remember it as missed."""
        if id_ <= self._seen.get(source, ID_MIN):
            return
        missed = self._missed.get(source)
        if missed is not None:
            missed.newest = id_
        elif self.is_full:
            self._missed[source] = Missed(id_, False, id_)
        else:
            self._items.append(Item(id_.ms, body, source, id_))
        self._arrived.set()

    def wake(self) -> None:
        """Let a `take` that waits return."""
        self._arrived.set()

    def join(self, source: str, after: MessageId) -> None:
        """Begin with the source's messages after this one."""
        self._seen[source] = after

    def leave(self, source: str) -> None:
        self._missed.pop(source, None)
        self._seen.pop(source, None)

    def clear(self) -> None:
        self._items.clear()
        for source, missed in self._missed.items():
            self._seen[source] = missed.newest
        self._missed.clear()

    async def take(self, bus: Bus, alive_ms: int) -> tuple[bytes | None, list[Loss]]:
        """The next message's body, or None if the caller has to call again; and the losses found on the way.

        Messages sent before `alive_ms` have expired.
        """
        if not self._items and self._missed:
            async with self._reading:
                await self._read(bus)
        losses, self._losses = self._losses, []
        while self._items:
            item = self._items.popleft()
            if item.ms >= alive_ms:
                return item.body, losses
            losses.append(Loss(item.source or "", item.id.previous(), item.id, "expired"))
        if not self._missed and not losses:
            self._arrived.clear()
            await self._arrived.wait()
        return None, losses

    async def _read(self, bus: Bus) -> None:
        """Fill the empty queue with one page of the history of each source that has missed messages."""
        for source, missed in list(self._missed.items()):
            page = await bus.history(source, first=missed.at, limit=self._capacity + 1)
            if self._missed.get(source) is not missed:
                continue  # the consumer has left the group meanwhile
            if page and page[0].id == missed.at:
                page = page[missed.is_read :]
            elif not missed.is_read or missed.newest > missed.at:
                after = missed.at if missed.is_read else missed.at.previous()
                until = cast(MessageId, page[0].id).previous() if page else missed.newest
                self._losses.append(Loss(source, after, until, "trimmed"))
            for message in page:
                body = self._body_of(source, message.payload)
                id_ = cast(MessageId, message.id)
                if body is not None:
                    self._items.append(Item(id_.ms, body, source, id_))
            last = cast(MessageId, page[-1].id) if page else missed.newest
            self._seen[source] = last
            if last < missed.newest:
                missed.at, missed.is_read = last, True
            else:
                del self._missed[source]


class NamedChannels:
    """A process' channels with a name, which runworker reads. Each message goes to one receiver among all processes.

    Such a channel is a stream of the bus. Receivers claim a message with XDEL: the one that deletes it has it. A
    consumer group would not help, because a channel layer never says that it has finished with a message.
    """

    def __init__(self, bus: Bus, settings: Settings, report: Callable[[str, Loss], None]) -> None:
        """It calls `report` when messages of a channel are lost."""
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
            alive_ms = self._settings.alive_ms()
            expired = await self._bus.execute("XTRIM", name, "MINID", alive_ms)
            if expired:
                self._report(channel, Loss(name, ID_MIN, MessageId(alive_ms, 0), "expired"))
            if length - expired >= capacity:
                raise ChannelFull(channel)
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
