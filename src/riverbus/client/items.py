"""The program's side of a subscription: it iterates over messages, and learns of gaps among them.

A `Subscription` has a connection of its own. A `Reader` (hub.py) shares one with others. riverbus/sync.py has the same
for programs without asyncio.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Mapping
from typing import Any, Generic, Literal, Self, TypeAlias, TypeVar, cast

from riverbus.client.channel import Decode, decoded
from riverbus.client.observer import Observer, notify
from riverbus.client.values import Gap, HistoryLost, Message, OnGap, log_gap

Item = TypeVar("Item", bound="Message[Any] | Gap", covariant=True)
GapChoice: TypeAlias = OnGap | Literal["raise", "yield"]


def gap_choice(on_gap: GapChoice | None) -> GapChoice:
    """None stands for the default. Raises ValueError."""
    if on_gap not in (None, "yield", "raise") and not callable(on_gap):
        raise ValueError(f"on_gap is a function, 'raise' or 'yield', not {on_gap!r}")
    return log_gap if on_gap is None else on_gap


class Items(ABC, Generic[Item]):
    def __init__(self, on_gap: GapChoice, decoders: Mapping[str, Decode], observer: Observer | None) -> None:
        """`decoders` has the channels whose payloads are not just bytes."""
        self._on_gap = gap_choice(on_gap)
        self._decoders = dict(decoders)
        self._observer = observer

    @abstractmethod
    async def take(self) -> Message | Gap:
        """The next item as it came, once there is one. Raises StopAsyncIteration at the end."""

    @abstractmethod
    async def close(self) -> None:
        """End the iteration. Idempotent."""

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        """Raises HistoryLost if `on_gap` is "raise", Undecodable, and BusError if the nodes refuse it for good."""
        while isinstance(item := await self.take(), Gap):
            if self.is_for_program(item):
                return cast(Item, item)
            result = self.report(item)
            if result is not None and inspect.isawaitable(result):
                await result
        return self.read(item)

    def is_for_program(self, gap: Gap) -> bool:
        """True if the iterator returns gaps."""
        if self._observer is not None:
            notify(self._observer.on_gap, gap)
        return self._on_gap == "yield"

    def report(self, gap: Gap) -> Awaitable[None] | None:
        """Call the program's function. Raises HistoryLost if it wants that instead."""
        if isinstance(self._on_gap, str):
            raise HistoryLost(gap)
        return self._on_gap(gap)

    def read(self, message: Message) -> Item:
        """The message as the program gets it. Raises Undecodable."""
        if self._observer is not None:
            notify(self._observer.on_message, message)
        if self._decoders and (decode := self._decoders.get(message.channel)) is not None:
            return cast(Item, decoded(message, decode))
        return cast(Item, message)
