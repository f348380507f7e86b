"""What the client reports to a program: messages and gaps by an iterator, and what the bus does by an observer.

A `Subscription` has a connection of its own. A `Reader` (hub.py) shares one with others. riverbus/sync.py has the same
for programs without asyncio.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Generic, Literal, NamedTuple, ParamSpec, Self, TypeAlias, TypeVar, cast

from riverbus.client.values import Decode, Gap, HistoryLost, Message, OnGap, decoded, logger
from riverbus.messages import MessageId

P = ParamSpec("P")
Item = TypeVar("Item", bound="Message[Any] | Gap", covariant=True)
GapChoice: TypeAlias = OnGap | Literal["raise", "yield"] | None


class Failover(NamedTuple):
    """A report that the client has replaced a lost connection with a new connection.

    `what` is `"commands"` for a command connection, or otherwise describes the subscription. `before` and `after` are
    the addresses of the old and the new node, as `host:port`.
    """

    what: str
    before: str  # the node, as host:port
    after: str
    reason: str

    def __str__(self) -> str:
        return f"{self.what}: switched from {self.before} to {self.after} ({self.reason})"


# An observer reports to a program what its bus is doing, for metrics, traces and logs.
#
#     class Counters(riverbus.Observer):
#         def on_publish(self, channel, count, seconds, error):
#             PUBLISHED.labels("no" if error else "yes").inc(count)
#
#     bus = riverbus.connect(url, observer=Counters())
#
# riverbus/contrib/opentelemetry.py has an observer for OpenTelemetry.
class Observer:
    """A base class for monitoring a bus. Override the methods for the events that you need.

    The methods are called on the event loop, so they must return quickly. If a method raises an exception, the
    exception is logged and does not affect the observed call.
    """

    def on_publish(self, channel: str, count: int, seconds: float, error: BaseException | None) -> None:
        """Called when a publish of `count` messages finishes after `seconds`. `error` is `None` if it succeeded."""

    def on_published(
        self, channel: str, ids: Sequence[MessageId], count: int, seconds: float, error: BaseException | None
    ) -> None:
        """Like `on_publish`, but also receives the message IDs, which are the IDs that subscribers see.

        The default implementation calls `on_publish`.
        """
        self.on_publish(channel, count, seconds, error)

    def on_message(self, message: Message) -> None:
        """Called when a subscription delivers a message to your program."""

    def on_gap(self, gap: Gap) -> None:
        """Called when a subscription has permanently missed messages."""

    def on_failover(self, failover: Failover) -> None:
        """Called when the bus has switched to another node, or has reconnected to the same node after an outage."""


def notify(hook: Callable[P, None], *arguments: P.args, **options: P.kwargs) -> None:
    """Call a function of the program's observer."""
    try:
        hook(*arguments, **options)
    except Exception:  # noqa: BLE001 - a mistake in a counter must not fail a publish
        logger.exception("an observer callback raised an exception")


def notify_failover(observer: Observer | None, failover: Failover, *, is_planned: bool) -> None:
    """Notify the observer of a failover, and log it: as a warning, unless the node had announced its stop."""
    (logger.info if is_planned else logger.warning)("%s", failover)
    if observer is not None:
        notify(observer.on_failover, failover)


def gap_choice(on_gap: GapChoice) -> GapChoice:
    """Returns `on_gap`, in which None stands for the default. Raises ValueError."""
    if on_gap not in (None, "yield", "raise") and not callable(on_gap):
        raise ValueError(f"on_gap must be a function, 'raise' or 'yield', got {on_gap!r}")
    return on_gap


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
        """Raises HistoryLost at an unhandled gap, Undecodable, and BusError if the nodes refuse it for good."""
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
        if not callable(self._on_gap):
            raise HistoryLost(gap)
        return self._on_gap(gap)

    def read(self, message: Message) -> Item:
        """The message as the program gets it. Raises Undecodable."""
        if self._observer is not None:
            notify(self._observer.on_message, message)
        if self._decoders and (decode := self._decoders.get(message.channel)) is not None:
            return cast(Item, decoded(message, decode))
        return cast(Item, message)
