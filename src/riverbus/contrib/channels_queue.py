"""The queue of one consumer. It is bounded, and reports every message that is lost.

When the queue is full, it does not keep new messages. For each source (a group's channel of the bus, or the process'
own) it remembers the first message that it missed. When the consumer has emptied the queue, it is filled from the
sources' histories, page by page.

Invariant: a message is in the queue, or was taken, or was reported as lost, or its source's history is still to be read
from this message or an earlier one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, cast

from riverbus import Bus, MessageId
from riverbus.contrib.channels_settings import Loss
from riverbus.messages import ID_MIN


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
    """`body_of(source, payload)` returns a message's body, or None if the message is for another consumer."""

    def __init__(self, capacity: int, body_of: Callable[[str, bytes], bytes | None]) -> None:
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
