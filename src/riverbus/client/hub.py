"""A hub gives many readers in one process their channels over one connection: the browsers of a chat, for example.

    hub = bus.hub()
    async with hub.subscribe("room 7", since=last_event_id) as messages:  # for each browser
        async for message in messages: ...

For each channel that somebody reads, the hub keeps one window of the newest messages. A reader has only an offset
there. If it is so slow that its offset is no longer in the window, it reads on from the channel's history, and costs
the others nothing. Messages that are gone from the history, too, are reported as a `Gap`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, overload

from riverbus.client.items import GapChoice, Item, Items, Observer
from riverbus.client.subscription import Subscription
from riverbus.client.values import (
    Channel,
    Decode,
    Gap,
    Message,
    Name,
    OnGap,
    Refused,
    Unreachable,
    id_from,
    leads_back,
    name_from_bytes,
    name_of,
)
from riverbus.limits import HUB_READS_MAX, HUB_WINDOW_BYTES_MAX, HUB_WINDOW_COUNT_MAX, RESUME_AHEAD_MS_MAX
from riverbus.messages import ID_MIN, START_SEQ, BusError, MessageId, is_made_up

if TYPE_CHECKING:
    from riverbus.client.bus import Bus

T = TypeVar("T")

BEHIND = -1  # the offset of a reader that begins in the past
QUIET_S = 1.0  # a read of history that brings nothing for so long may have reached its end


class Hub:
    """A connection that many subscribers share, returned by `Bus.hub`.

    A hub belongs to one event loop, and connects when the first reader subscribes.
    """

    def __init__(self, bus: Bus, open_subscription: Callable[[], Subscription[Any]]) -> None:
        self._bus = bus
        self._open_subscription = open_subscription
        self._subscription: Subscription[Any] | None = None
        self._windows: dict[str, Window] = {}
        self._leaving: dict[str, asyncio.Task[None]] = {}  # channels that nobody reads any more
        self._pumping: asyncio.Task[None] | None = None
        self._reads = asyncio.Semaphore(HUB_READS_MAX)

    def __repr__(self) -> str:
        readers = sum(window.readers for window in self._windows.values())
        return f"<Hub of {self._bus!r}: {readers} readers of {len(self._windows)} channels>"

    @overload
    def subscribe(
        self,
        channel: Channel[T],
        *,
        since: MessageId | Name | None = None,
        on_gap: OnGap | Literal["raise"] | None = None,
    ) -> Reader[Message[T]]: ...

    @overload
    def subscribe(
        self, channel: Channel[T], *, since: MessageId | Name | None = None, on_gap: Literal["yield"]
    ) -> Reader[Message[T] | Gap]: ...

    @overload
    def subscribe(
        self, channel: Name, *, since: MessageId | Name | None = None, on_gap: OnGap | Literal["raise"] | None = None
    ) -> Reader[Message]: ...

    @overload
    def subscribe(
        self, channel: Name, *, since: MessageId | Name | None = None, on_gap: Literal["yield"]
    ) -> Reader[Message | Gap]: ...

    def subscribe(
        self, channel: Name | Channel[Any], *, since: MessageId | Name | None = None, on_gap: GapChoice = None
    ) -> Reader[Any]:
        """Subscribe to one channel through the hub. `since` and `on_gap` work as in `Bus.subscribe`.

        Use the result with `async with`, so that the hub can unsubscribe from the channel when its last reader closes.
        """
        name = name_from_bytes(name_of(channel))
        decoders = {name: channel.decode} if isinstance(channel, Channel) else {}
        return Reader(self, name, None if since is None else id_from(since), on_gap, decoders, self._bus.observer)

    async def close(self) -> None:
        """Close the hub's connection. This method is idempotent.

        Readers can still read the messages that the hub has buffered, and then their iteration ends.
        """
        if self._subscription is not None:
            await self._subscription.close()

    # --- what readers do ----------------------------------------------------------------------------------------------

    async def join(self, name: str) -> Window:
        """The channel's window, once a node has confirmed the subscription. Raises what `Subscription.add` raises."""
        window = self._windows.get(name)
        if window is None:
            window = self._windows[name] = Window()
            window.opening = asyncio.create_task(self._follow(name, window))
        window.readers += 1
        try:
            await asyncio.shield(window.opening)  # other readers wait for it, too
        except BaseException:
            self.leave(name, window)
            raise
        return window

    def leave(self, name: str, window: Window) -> None:
        window.readers -= 1
        if not window.readers and self._windows.get(name) is window:
            del self._windows[name]
            self._leaving[name] = asyncio.create_task(self._unfollow(name, window))

    async def missed(self, name: str, position: MessageId, until: MessageId) -> list[Message | Gap]:
        """The history after `position`, or the first part of it. `until` is an id that the channel has given.

        No subscriber gets an entry of XADD, or one that was deleted. So `until` itself may never come.
        """
        async with AsyncExitStack() as turn:
            await turn.enter_async_context(self._reads)
            newest_id = await self._newest_id(name)
            if newest_id <= position:
                return [Gap(name, position, until)]
            found: list[Message | Gap] = []
            size = 0
            async with self._bus.subscribe(name, since=position, on_gap="yield") as messages:
                while position < min(until, newest_id):
                    try:
                        async with asyncio.timeout(QUIET_S):
                            items = await messages.take_all()
                    except TimeoutError:
                        if found:
                            break
                        await turn.aclose()  # it waits for the next message, and lets other readers read
                        continue
                    for item in items:
                        found.append(item)
                        position = id_of(item) or position
                        size += size_of(item)
                        if size > HUB_WINDOW_BYTES_MAX or len(found) == HUB_WINDOW_COUNT_MAX:
                            return found
            return found

    async def rollback(self, name: str, position: MessageId) -> Gap | None:
        """Asks a node whether the bus has lost the message of a position. If so, returns the gap."""
        async with self._reads, self._bus.subscribe(name, since=position, on_gap="yield") as messages:
            return await messages.rollback()

    async def _is_in_future(self, name: str, position: MessageId) -> bool:
        """True if an id is ahead of the cluster's clock and of its channel, so that another cluster has given it."""
        try:
            seconds, microseconds = map(int, await self._bus.execute("TIME", is_read=True))
            now_ms = 1000 * seconds + microseconds // 1000
            return position.ms > now_ms + RESUME_AHEAD_MS_MAX and position > await self._newest_id(name)
        except Refused:  # this user may only subscribe
            return False

    async def _newest_id(self, name: str) -> MessageId:
        newest = await self._bus.history(name, limit=1, reverse=True)
        return newest[0].id or ID_MIN if newest else ID_MIN

    # --- the subscription ---------------------------------------------------------------------------------------------

    async def _follow(self, name: str, window: Window) -> None:
        if name in self._leaving:
            await asyncio.wait([self._leaving[name]])
        if self._subscription is None:
            self._subscription = self._open_subscription()
            self._pumping = asyncio.create_task(self._pump(self._subscription), name="riverbus hub")
        subscription, pumping = self._subscription, self._pumping
        try:
            window.begin(await subscription.add(name))
        except BusError:
            if subscription.is_over and pumping is not None:  # the next reader begins anew
                await asyncio.wait([pumping])
            raise

    async def _unfollow(self, name: str, window: Window) -> None:
        try:
            await asyncio.wait([window.opening])
            if self._subscription is not None:
                with suppress(ValueError):  # it was refused, or the subscription has begun anew
                    await self._subscription.remove(name)
        finally:
            if self._leaving[name] is asyncio.current_task():
                del self._leaving[name]

    async def _pump(self, subscription: Subscription[Any]) -> None:
        failure: BaseException = StopAsyncIteration()
        try:
            while True:
                for item in await subscription.take_all():
                    if item.channel in self._windows:
                        self._windows[item.channel].put(item)
                        await asyncio.sleep(0)  # a reader that keeps up with this never leaves the window
        except StopAsyncIteration:
            pass
        except Exception as error:  # noqa: BLE001 - for each reader
            failure = error
            await subscription.close()
        finally:
            windows, self._windows = self._windows, {}
            self._subscription = None
            for window in windows.values():
                window.end(failure)


class Window:
    """The newest messages of a channel. Each has a number, by which readers know their offset."""

    opening: asyncio.Task[None]

    def __init__(self) -> None:
        self.readers = 0
        self.items: deque[Message | Gap] = deque()
        self.first = 0  # the number of items[0]
        self.before: MessageId | None = None  # the last id before items[0]. None: the channel has no ids
        self.last: MessageId | None = None  # the last id of all
        self.rewound_at = 0  # what `first` was when a gap last led back to lower ids
        self.failure: BaseException | None = None
        self._size = 0
        self._arrival = asyncio.Event()

    def begin(self, last_id: MessageId | None) -> None:
        """The subscription begins after this id. Some messages may be here already."""
        if self.first == 0:
            self.before = last_id
        self.last = self.last or last_id

    @property
    def has_all(self) -> bool:
        """True if the channel had no message before `items`."""
        return self.before is not None and self.before.seq == START_SEQ

    def has_id(self, id_: MessageId) -> bool:
        """True if the bus has given this id since the last rollback, as far as the window shows."""
        is_rewound = self.first == self.rewound_at > 0
        return (id_ == self.before and not is_rewound) or any(id_of(item) == id_ for item in reversed(self.items))

    def put(self, item: Message | Gap) -> None:
        if isinstance(item, Gap) and item.until and leads_back(item):
            self._rewind(item.until)
            return
        self.items.append(item)
        self.last = id_of(item) or self.last
        self._size += size_of(item)
        while len(self.items) > HUB_WINDOW_COUNT_MAX or (self._size > HUB_WINDOW_BYTES_MAX and len(self.items) > 1):
            dropped = self.items.popleft()
            self.first += 1
            self.before = id_of(dropped) or self.before
            self._size -= size_of(dropped)
        self.wake()

    def _rewind(self, last_id: MessageId) -> None:
        """Begins anew after a lower id. All readers fall behind, and so get a gap."""
        self.first = self.rewound_at = self.first + len(self.items) + 1
        self.items.clear()
        self._size = 0
        self.before = self.last = last_id
        self.wake()

    def end(self, failure: BaseException) -> None:
        self.failure = failure
        self.wake()

    def wake(self) -> None:
        self._arrival.set()
        self._arrival.clear()

    async def news(self) -> None:
        """Returns when there is one more item. Raises the error with which the subscription has ended."""
        if self.failure is not None:
            raise self.failure
        await self._arrival.wait()


class Reader(Items[Item]):
    """A subscription that shares a connection with other readers, returned by `Hub.subscribe`."""

    def __init__(
        self,
        hub: Hub,
        name: str,
        since: MessageId | None,
        on_gap: GapChoice,
        decoders: Mapping[str, Decode],
        observer: Observer | None,
    ) -> None:
        super().__init__(on_gap, decoders, observer)
        self._hub = hub
        self._name = name
        self._window: Window | None = None
        self._at = BEHIND  # the number of the next item
        self._position = since  # the id of the last item that was taken
        self._missed: deque[Message | Gap] = deque()  # read from history
        self._is_checked = since is None  # the position is known to be of the bus' present data
        self._is_closed = False

    def __repr__(self) -> str:
        return f"<Reader of {self._name}: {'closed' if self._is_closed else f'after {self._position}'}>"

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    async def __aenter__(self) -> Self:
        """Returns when a node has confirmed the channel. A message published after that will be delivered."""
        if self._is_closed:
            raise Unreachable("the reader is closed: subscribe again, with the last message's id as `since`")
        await self._joined()
        return self

    async def _joined(self) -> Window:
        if self._is_closed:
            raise StopAsyncIteration
        if self._window is None:
            self._window = await self._hub.join(self._name)
            if self._position is None:
                self._go_to_end(self._window)
        return self._window

    def _go_to_end(self, window: Window) -> None:
        self._at = window.first + len(window.items)
        self._position = window.last

    async def close(self) -> None:
        self._is_closed = True
        window, self._window = self._window, None
        if window is not None:
            self._hub.leave(self._name, window)
            window.wake()  # another task may wait for a message

    async def take(self) -> Message | Gap:
        window = await self._joined()
        if not self._is_checked and (gap := await self._rollback(window)) is not None:
            return gap
        while True:
            if self._missed:
                item = self._missed.popleft()
            elif self._at < window.first and await self._must_rewind(window):
                gap = Gap(self._name, self._position, window.last)
                self._go_to_end(window)
                return gap
            elif self._at < window.first:
                await self._catch_up(window)
                continue
            elif self._at < window.first + len(window.items):
                item = window.items[self._at - window.first]
                self._at += 1
            elif self._is_closed:
                raise StopAsyncIteration
            else:
                await window.news()
                continue
            offset = id_of(item)
            if offset is None or self._position is None or offset > self._position:  # otherwise it came from history
                is_before_start = self._position == ID_MIN and isinstance(item, Gap) and self._at == BEHIND
                self._position = offset or self._position
                if self._on_gap is not None or not is_before_start:
                    return item

    async def _rollback(self, window: Window) -> Gap | None:
        """Returns a gap, and continues after it, if the bus has lost the message that `since` names."""
        assert self._position is not None
        needs_check = window.before is not None and not is_made_up(self._position) and not window.has_id(self._position)
        gap = await self._hub.rollback(self._name, self._position) if needs_check else None
        self._is_checked = True
        if gap is not None:
            self._position = gap.until
        return gap

    async def _must_rewind(self, window: Window) -> bool:
        """True if the reader's position is of an earlier cluster, whose clock was ahead."""
        if self._at != BEHIND:
            return self._at < window.rewound_at
        if self._position is None or window.last is None or self._position <= window.last:
            return False
        return await self._hub._is_in_future(self._name, self._position)

    async def _catch_up(self, window: Window) -> None:
        """Catches up, because the reader's offset is not in the window."""
        if self._position is None or window.before is None:  # without ids there is no history
            self._missed.append(Gap(self._name, None, None))
            self._at = window.first + (len(window.items) if self._at == BEHIND else 0)
        elif self._position >= window.before or (is_made_up(self._position) and window.has_all):
            self._at = window.first
        else:
            self._missed.extend(await self._hub.missed(self._name, self._position, window.before))


def id_of(item: Message | Gap) -> MessageId | None:
    return item.until if isinstance(item, Gap) else item.id


def size_of(item: Message | Gap) -> int:
    return 0 if isinstance(item, Gap) else len(item.payload)
