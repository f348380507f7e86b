"""A subscription is an asynchronous iterator over messages. It continues when its node fails.

It has a connection of its own, and keeps a position for each channel: the id of the last message received. When the
connection ends, it sends `BUS.SUBSCRIBE channel SINCE position` to another node, and drops what it has seen already.
Patterns and channels of durability `none` have no positions, so each new connection means a `Gap`.

If the program reads slowly, the subscription stops reading its socket at CLIENT_BUFFER_HIGH_BYTES. The server then
keeps a cursor into the channel's history, and no copy of the messages.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Self

from riverbus.client.commander import Backoff
from riverbus.client.connection import Connection, encode_command, push_text
from riverbus.client.dialer import Dialer
from riverbus.client.items import Failover, GapChoice, Item, Items, Observer, notify_failover
from riverbus.client.values import (
    Channel,
    ConnectionLost,
    Decode,
    Ended,
    Gap,
    Message,
    Name,
    Refused,
    Unreachable,
    id_from,
    id_from_bytes,
    leads_back,
    logger,
    name_from_bytes,
    name_of,
    reason_of,
)
from riverbus.limits import CLIENT_BUFFER_HIGH_BYTES, CLIENT_BUFFER_LOW_BYTES
from riverbus.messages import ID_MIN, MessageId, Unavailable

HEARTBEAT_S = 1.0  # how often the node must show that it can reach a majority
OUTAGE_WARNING_S = 60.0  # time between two warnings while no node serves a subscription
ITEM_OVERHEAD_BYTES = 256  # memory of a buffered message besides its payload
_GAP_CHANNEL = b"__riverbus__:gap"  # docs/reference/protocol-extensions.md

_Weather = (ConnectionError, ConnectionLost, Unavailable)


class Subscription(Items[Item]):
    """An async iterator of messages, returned by `Bus.subscribe`.

    Use `async with` to wait until a node has confirmed the subscription, or start iterating directly.
    """

    def __init__(
        self,
        dialer: Dialer,
        positions: Mapping[bytes, MessageId | None],
        patterns: tuple[bytes, ...],
        on_gap: GapChoice,
        deadline: float,
        decoders: Mapping[str, Decode],
        observer: Observer | None,
    ) -> None:
        super().__init__(on_gap, decoders, observer)
        self._dialer = dialer
        self._positions = dict(positions)  # None: the node's confirmation will say where the subscription begins
        self._names = {channel: name_from_bytes(channel) for channel in positions}
        self._patterns = patterns
        self._deadline = deadline  # seconds; limits every wait except the wait for messages
        self._loop: asyncio.AbstractEventLoop | None = None  # the loop on which it began
        self._buffer: deque[Message | Gap] = deque()
        self._buffer_bytes = 0
        self._connection: Connection | None = None
        self._runner: asyncio.Task[None] | None = None
        self._arrival = asyncio.Event()  # there is a message to take, or the subscription has ended
        self._established = asyncio.Event()
        self._adding: dict[bytes, asyncio.Future[MessageId | None]] = {}  # channels that are not confirmed yet
        self._leaving: dict[bytes, asyncio.Future[Any]] = {}  # channels whose end is not confirmed yet
        self._fleeting: dict[bytes, None] = {}  # channels without positions
        self._from_oldest = {channel for channel, position in positions.items() if position == ID_MIN}
        self._failure: BaseException | None = None
        self._last_failure = "no try has ended"
        self._is_closed = False
        self._node = ""  # the last one that served it
        self.reconnects = 0
        self.duplicates_dropped = 0

    def __repr__(self) -> str:
        connection = self._connection
        state = "not connected" if connection is None else f"connected to {connection.node}"
        return f"<Subscription to {self._label}: {'closed' if self._is_closed else state}, {len(self._buffer)} waiting>"

    @property
    def _label(self) -> str:
        names = [name_from_bytes(each) for each in (*self._positions, *self._patterns)]
        return ", ".join(names[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    @property
    def is_over(self) -> bool:
        """True if no more messages will arrive."""
        return self._is_closed or self._failure is not None

    @property
    def is_connected(self) -> bool:
        """Whether a node is currently serving the subscription. If not, the client is trying to connect."""
        return self._connection is not None and self._connection.is_usable

    @property
    def positions(self) -> dict[str, MessageId | None]:
        """The ID of the last message received on each channel. Your program may not have read that message yet."""
        return {self._names[channel]: position for channel, position in self._positions.items()}

    # --- the program's side -------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        """Returns when the node has confirmed every channel. A message published after that will be delivered."""
        if self._is_closed:
            raise Unreachable("the subscription is closed: subscribe again, with its positions as `since`")
        self._start()
        try:
            await self._established.wait()
        except BaseException:
            await self.close()
            raise
        if self._failure is not None:
            await self.close()
            raise self._failure
        return self

    async def take(self) -> Message | Gap:
        if not self._buffer:
            await self._wait_for_item()
        item = self._buffer.popleft()
        self._buffer_bytes -= _size(item)
        if self._connection is not None and self._connection.is_paused:
            self._pace()
        return item

    async def take_all(self) -> list[Message | Gap]:
        """All that has arrived, as it came; at least one item. Raises StopAsyncIteration at the end."""
        if not self._buffer:
            await self._wait_for_item()
        items = list(self._buffer)
        self._buffer.clear()
        self._buffer_bytes = 0
        self._pace()
        return items

    async def rollback(self) -> Gap | None:
        """Returns the gap that follows the confirmation if the bus has lost the message of the position."""
        backoff = Backoff()
        while not self._buffer and not self.is_over:
            with suppress(*_Weather):
                if self._connection is not None:
                    await self._connection.call(encode_command(b"PING"))  # its reply comes after that gap
                    break
            await backoff.wait()
        first = self._buffer[0] if self._buffer else None
        return first if isinstance(first, Gap) and leads_back(first) else None

    async def _wait_for_item(self) -> None:
        while not self._buffer:
            self._start()
            if self._failure is not None:
                raise self._failure
            if self._is_closed:
                raise StopAsyncIteration
            self._arrival.clear()
            await self._arrival.wait()

    async def add(self, channel: Name | Channel[Any], since: MessageId | Name | None = None) -> MessageId | None:
        """Add a channel to the subscription, and wait until the node confirms it.

        Delivery starts after the message ID `since`, or with new messages if `since` is `None`. Returns the channel's
        last ID at the time of the confirmation, or `None` if the channel has durability `none`.

        Raises `ValueError` if the subscription already includes the channel, `BusError` if the nodes reject the channel
        permanently, and `Unreachable` if no node accepts it before the deadline.
        """
        position = None if since is None else id_from(since)
        try:
            async with asyncio.timeout(self._deadline):
                return await self._add(channel, position)
        except TimeoutError:
            raise Unreachable(f"no node took the channel: {self._last_failure}") from None

    async def _add(self, channel: Name | Channel[Any], position: MessageId | None) -> MessageId | None:
        name = name_of(channel)
        while name in self._leaving:  # messages of the former subscription may still arrive
            await asyncio.wait([self._leaving[name]])
        if name in self._positions:
            raise ValueError(f"{name_from_bytes(name)!r} is followed already: add each channel only once")
        if self._failure is not None:
            raise self._failure
        if self._is_closed:
            raise Unreachable("the subscription is closed: call bus.subscribe() for a new one")
        self._positions[name] = position
        if position == ID_MIN:
            self._from_oldest.add(name)
        text = self._names[name] = name_from_bytes(name)
        if isinstance(channel, Channel):
            self._decoders[text] = channel.decode
        else:
            self._decoders.pop(text, None)
        added: asyncio.Future[MessageId | None] = asyncio.get_running_loop().create_future()
        self._adding[name] = added
        self._start()
        if self._connection is not None:
            self._follow(self._connection, name)
        self._pace()
        try:
            return await added
        except BaseException:
            if name in self._positions:  # the node may follow it all the same
                self._leave(name)
            raise
        finally:
            self._adding.pop(name, None)
            self._pace()

    async def remove(self, channel: Name | Channel[Any]) -> None:
        """Remove a channel from the subscription. You can still read messages that are already buffered.

        Raises `ValueError` if the subscription does not include the channel.
        """
        name = name_of(channel)
        if name not in self._positions:
            raise ValueError(f"{name_from_bytes(name)!r} is not followed by this subscription, so it can't be removed")
        self._leave(name)
        if name in self._leaving:
            await asyncio.wait([self._leaving[name]])

    def _leave(self, name: bytes) -> None:
        self._forget(name)
        if self._connection is not None and self._connection.is_usable:
            left = self._leaving[name] = self._connection.call(encode_command(b"BUS.UNSUBSCRIBE", name))
            left.add_done_callback(lambda call: self._on_left(name, call))
            self._pace()

    def _forget(self, name: bytes) -> None:
        for channels in (self._positions, self._names, self._fleeting):
            channels.pop(name, None)
        self._from_oldest.discard(name)

    def _on_left(self, name: bytes, call: asyncio.Future[Any]) -> None:
        del self._leaving[name]
        self._pace()
        if not call.cancelled():
            call.exception()  # an error does not matter: the connection has ended, and its subscriptions with it

    async def close(self) -> None:
        """Close the subscription. This method is idempotent.

        You can still read messages that are already buffered, and then the iteration ends.
        """
        self._is_closed = True
        if self._loop is not None and self._loop is not asyncio.get_running_loop():
            with suppress(RuntimeError):  # the loop has ended, so nobody waits there
                self._loop.call_soon_threadsafe(self._end)
            return
        runner = self._runner
        self._end()
        if runner is not None:
            await asyncio.wait([runner])

    def _end(self) -> None:
        runner, self._runner = self._runner, None
        if runner is not None:
            runner.cancel()
        self._wake(Unreachable("the subscription was closed"))

    # --- the node's side ----------------------------------------------------------------------------------------------

    def _start(self) -> None:
        loop = asyncio.get_running_loop()
        if self._loop not in (None, loop):
            raise RuntimeError(
                "the subscription belongs to another event loop: subscribe again, with its positions as `since`"
            )
        if self._runner is None and not self._is_closed:
            self._loop = loop
            self._runner = loop.create_task(self._run(), name="riverbus subscription")

    async def _run(self) -> None:
        try:
            async with asyncio.timeout(self._deadline) as patience:  # until it holds for the first time
                await self._hold(patience)
        except TimeoutError:
            self._fail(Unreachable(f"no node took the subscription: {self._last_failure}"))
        except asyncio.CancelledError:
            if not self._is_closed:  # the program cancels all its tasks, and one may wait for a message
                self._fail(Unreachable("the subscription's task was cancelled"))
            raise
        except BaseException as error:  # noqa: BLE001 - handed to the program at its next step
            self._fail(error)

    async def _hold(self, patience: asyncio.Timeout) -> None:
        backoff = Backoff()
        loop = asyncio.get_running_loop()
        warn_at = loop.time() + self._deadline
        while True:
            try:
                connection = await self._dialer.dial(self._on_push)
                try:
                    await self._establish(connection)
                    patience.reschedule(None)
                    backoff.reset()
                    await self._keep(connection)
                    warn_at = loop.time() + self._deadline
                finally:
                    if self._established.is_set():  # what expires from now on is a loss
                        self._from_oldest.intersection_update(self._adding)
                    self._connection = None
                    connection.close("the subscription moves on")
                self._last_failure = connection.closed.result()
            except Ended:
                raise
            except _Weather as error:
                self._last_failure = reason_of(error)
                if loop.time() >= warn_at:
                    warn_at = loop.time() + OUTAGE_WARNING_S
                    logger.warning("no node serves the subscription to %s: %s", self._label, self._last_failure)
                await backoff.wait()

    def _fail(self, error: BaseException) -> None:
        self._failure = error
        self._wake(error)

    async def _establish(self, connection: Connection) -> None:
        self._connection = connection
        answers = [(channel, self._follow(connection, channel)) for channel in self._positions]
        matched = [connection.call(encode_command(b"PSUBSCRIBE", pattern)) for pattern in self._patterns]
        try:
            for channel, answer in answers:
                try:
                    await answer
                except Refused:
                    if channel in self._positions:  # otherwise `add` has raised the error
                        raise
            for confirmation in matched:
                await confirmation
        except BaseException:
            connection.close("the subscription was not established")  # ends those that still wait
            await asyncio.gather(*matched, *(answer for _, answer in answers), return_exceptions=True)
            raise
        if self._established.is_set():
            self.reconnects += 1
            for pattern in self._patterns:
                self._take_in(Gap(None, None, None, name_from_bytes(pattern)))
        self._established.set()

    def _follow(self, connection: Connection, channel: bytes) -> asyncio.Future[Any]:
        position = self._positions[channel]
        since = () if position is None else (b"SINCE", position.to_bytes())
        answer = connection.call(encode_command(b"BUS.SUBSCRIBE", channel, *since))
        answer.add_done_callback(lambda answer: self._on_followed(connection, channel, answer))
        return answer

    def _on_followed(self, connection: Connection, channel: bytes, answer: asyncio.Future[Any]) -> None:
        if answer.cancelled():
            return
        error = answer.exception()
        added = self._adding.get(channel)
        if error is None:
            items = answer.result()
            id_at = 3 if len(items) > 3 else 2  # a channel without messages has the cluster's start behind its 0-0
            try:
                last_id = None if items[2:] == [None] else id_from_bytes(push_text(items, id_at))
            except ValueError as broken:
                connection.close(f"the node broke the protocol: {broken}")
                return
            if channel not in self._positions:
                pass  # `remove` was called meanwhile
            elif last_id is None:
                self._on_no_positions(channel)
            elif self._positions[channel] is None:
                self._positions[channel] = last_id
            if added is not None and not added.done():
                added.set_result(last_id)
        elif added is not None and not added.done() and isinstance(error, Refused):
            self._forget(channel)
            added.set_exception(error)
        else:
            connection.close(f"a channel was not followed: {error}")  # the next node gets all channels again

    def _on_no_positions(self, channel: bytes) -> None:
        """The channel has durability none. Messages that came between two connections are lost."""
        if channel in self._fleeting:
            self._take_in(Gap(self._names[channel], None, None))
        self._fleeting[channel] = None

    async def _keep(self, connection: Connection) -> None:
        """Returns when the connection ends. Each heartbeat reads a channel, which a node without a majority refuses."""
        before, beat = self._node, 0
        self._node = before or connection.node
        while not connection.closed.done():
            await asyncio.wait([connection.closed], timeout=HEARTBEAT_S)
            if connection.closed.done() or connection.is_paused:
                continue
            if channels := list(self._positions):
                with suppress(Refused):  # a key has the channel's name, or this user may only subscribe
                    await connection.call(encode_command(b"XLEN", channels[beat % len(channels)]))
            else:
                await connection.call(encode_command(b"PING"))
            beat += 1
            if beat == 1 and before:  # only now it is sure that this node can serve it
                self._node = connection.node
                failover = Failover(f"subscription to {self._label}", before, self._node, self._last_failure)
                notify_failover(self._observer, failover, is_planned=False)

    def _on_push(self, items: list[Any]) -> None:
        kind = items[0] if items else None
        try:
            if kind == b"bus.message":
                self._on_message(items)
            elif kind == b"bus.gap":
                self._on_gap_push(items)
            elif kind == b"pmessage":
                self._on_pattern_message(items)
        except (ValueError, KeyError) as error:
            if self._connection is not None:
                self._connection.close(f"the node broke the protocol: {error}")

    def _on_message(self, items: list[Any]) -> None:
        _, channel, id_text, payload = items
        if not type(channel) is type(id_text) is type(payload) is bytes:  # 0.1 us; `push_text` takes 0.5
            raise ValueError(f"unexpected push from the server, which must be Riverbus or Redis: {items!r:.200}")
        id_ = id_from_bytes(id_text)
        if channel not in self._positions:
            return  # `remove` was called, and the node does not know yet
        if id_ == ID_MIN:  # a message of durability none has no id
            self._take_in(Message(self._names[channel], None, payload))
            return
        position = self._positions[channel]
        if position is not None and id_ <= position:
            self.duplicates_dropped += 1
            return
        self._positions[channel] = id_
        self._take_in(Message(self._names[channel], id_, payload))

    def _on_pattern_message(self, items: list[Any]) -> None:
        """Takes in a message that a pattern has matched, or the gap that it stands for."""
        pattern = name_from_bytes(push_text(items, 1))
        channel, payload = push_text(items, 2), push_text(items, 3)
        if channel == _GAP_CHANNEL:
            name, after, until = payload.rsplit(b" ", 2)
            self._take_in(Gap(name_from_bytes(name), id_from_bytes(after), id_from_bytes(until), pattern))
        else:
            self._take_in(Message(name_from_bytes(channel), None, payload, pattern))

    def _on_gap_push(self, items: list[Any]) -> None:
        channel = push_text(items, 1)
        after, until = (id_from_bytes(push_text(items, at)) for at in (2, 3))
        if channel not in self._positions:
            return
        position = self._positions[channel]
        is_lost = until <= after == position  # the bus has lost the position's message
        if position is not None:
            after = max(after, position)
        if until > after or is_lost:
            self._positions[channel] = until
            is_before_start = after == ID_MIN and channel in self._from_oldest
            if self._on_gap is not None or not is_before_start:
                self._take_in(Gap(self._names[channel], after, until))

    def _take_in(self, item: Message | Gap) -> None:
        self._buffer.append(item)
        self._buffer_bytes += _size(item)
        if self._buffer_bytes > CLIENT_BUFFER_HIGH_BYTES:
            self._pace()
        self._arrival.set()

    def _pace(self) -> None:
        """Pause the socket while too much is buffered, unless the program waits for an answer behind the messages."""
        if self._connection is not None:
            is_asking = bool(self._adding or self._leaving or not self._established.is_set())
            if is_asking or self._buffer_bytes <= CLIENT_BUFFER_LOW_BYTES:
                self._connection.resume_reading()
            elif self._buffer_bytes > CLIENT_BUFFER_HIGH_BYTES:
                self._connection.pause_reading()

    def _wake(self, error: BaseException) -> None:
        """Wakes all who wait, because the subscription has ended. Calls of `add` raise the error."""
        for added in self._adding.values():
            if not added.done():
                added.set_exception(error)
        self._arrival.set()
        self._established.set()


def _size(item: Message | Gap) -> int:
    return ITEM_OVERHEAD_BYTES + (len(item.payload) if isinstance(item, Message) else 0)
