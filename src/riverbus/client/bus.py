"""`Bus` is the interface of Riverbus for a program: publish, subscribe, history.

`connect(url)` returns a `Bus` that uses sockets. `embedded()`, in embedded.py, returns one with a node in this process.
They differ only in their dialer. commander.py says which calls are tried again, and what each error means.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import AsyncGenerator, Awaitable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Literal, NamedTuple, TypeAlias, TypeVar, cast, overload

from riverbus.client.address import parse_url
from riverbus.client.commander import CLOSED, Commander, Retry
from riverbus.client.connection import encode_command
from riverbus.client.dialer import Dialer, SocketDialer
from riverbus.client.group import Group
from riverbus.client.history import Position, read_history
from riverbus.client.hub import Hub
from riverbus.client.items import GapChoice, Observer, notify
from riverbus.client.lifetime import until_loop_ends
from riverbus.client.publisher import Publisher
from riverbus.client.streams import PREFIX, Stream
from riverbus.client.subscription import Subscription
from riverbus.client.values import (
    Channel,
    Decode,
    Gap,
    Message,
    Name,
    OnGap,
    Unreachable,
    bodies_of,
    body_of,
    decoded,
    id_from,
    key_to_bytes,
    name_from_bytes,
    name_of,
    name_to_bytes,
    pattern_to_bytes,
)
from riverbus.client.writing.leases import LeaseKeeper
from riverbus.messages import MessageId

T = TypeVar("T")
Opened = TypeVar("Opened", Subscription[Any], Group[Any])
Since: TypeAlias = Position | Mapping[str, Position | None] | Mapping[bytes, Position | None] | None
Start: TypeAlias = Position | None

REPLY_S_MIN = 1.5  # a node that is cut off answers within a second, and an election seldom takes longer
LOST_S = 10.0  # a consumer that says nothing for so long is dead
_NEVER_ANSWERED = frozenset(  # the node answers them by pushes only, so a call would wait for ever
    prefix + verb for prefix in (b"", b"P", b"S") for verb in (b"SUBSCRIBE", b"UNSUBSCRIBE")
)


class _LoopState(NamedTuple):
    """The part of a bus that belongs to one event loop."""

    commander: Commander
    publisher: Publisher
    keeper: LeaseKeeper
    lifetime: AsyncGenerator[None, None]


class Bus:
    """A client for a Riverbus cluster. Create a bus with `connect` or `embedded`.

    Several event loops can share one bus, even concurrently from different threads. Each loop has its own connections,
    which are closed when the loop ends. A subscription belongs to the loop on which it was started.
    """

    def __init__(self, dialer: Dialer, deadline: float, observer: Observer | None = None) -> None:
        self._dialer = dialer
        self._deadline = deadline
        self.observer = observer
        self._loop_states: dict[asyncio.AbstractEventLoop, _LoopState] = {}
        self._subscriptions: dict[Subscription[Any] | Group[Any], None] = {}  # some may be closed
        self._living = 0  # how many were not, when they were last counted
        self._is_closed = False

    def __repr__(self) -> str:
        connections = [state.commander.usable for state in list(self._loop_states.values())]
        nodes = ", ".join(sorted({each.node for each in connections if each is not None}))
        state = "closed" if self._is_closed else f"connected to {nodes}" if nodes else "not connected"
        return f"<Bus {self._dialer}: {state}>"

    async def __aenter__(self) -> Bus:
        """Raises NotAccepted if no node can be reached, and Refused if the credentials are wrong."""
        try:
            await self._commander.connect()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        self._is_closed = True
        for subscription in list(self._subscriptions):
            await subscription.close()
        here = asyncio.get_running_loop()
        for loop, state in list(self._loop_states.items()):
            if loop is here:
                await state.lifetime.aclose()
            else:
                with suppress(RuntimeError):  # the loop has ended, and its state with it
                    loop.call_soon_threadsafe(_close, state)
        await self._dialer.close()
        await asyncio.sleep(0)  # aborted transports close their sockets in the next turn

    @property
    def _loop_state(self) -> _LoopState:
        loop = asyncio.get_running_loop()
        state = self._loop_states.get(loop)
        if state is None:
            if self._is_closed:
                raise Unreachable(CLOSED)
            for other in list(self._loop_states):  # other threads may change the dictionary meanwhile
                if other.is_closed():
                    self._loop_states.pop(other, None)
            commander = self._new_commander()

            async def close() -> None:
                _close(self._loop_states.pop(loop))

            state = _LoopState(commander, Publisher(commander), LeaseKeeper(self._dialer), until_loop_ends(close))
            self._loop_states[loop] = state
        return state

    @property
    def _commander(self) -> Commander:
        return self._loop_state.commander

    @overload
    async def publish(self, channel: Channel[T], payload: T, key: Name | None = None) -> MessageId: ...

    @overload
    async def publish(self, channel: Name, payload: object, key: Name | None = None) -> MessageId: ...

    async def publish(self, channel: Name | Channel[Any], payload: Any, key: Name | None = None) -> MessageId:
        """Publish a message, and return its ID once the message is persisted on a quorum of nodes.

        Strings and bytes are sent unchanged. Any other payload is encoded as JSON, as in `StreamWriter.append`.

        After a lost connection or a failover, the client retries until the bus's deadline. Retries do not create
        duplicates, because the cluster recognizes each message by a sequence number. To also prevent duplicates after
        your program restarts, pass an idempotency key as `key`.

        Concurrent calls are sent in batches. Their order is preserved unless a message has to be resent, so await each
        call if you need a strict order. On a channel with durability `none`, the client makes only one attempt, and the
        returned ID is `0-0`.

        Raises:

        - `NotAccepted` (a subclass of `Unavailable`) if the message was not published and never will be.
        - `OutcomeUnknown` (a subclass of `Unavailable`) if the message may or may not have been published by the
          deadline.
        - `TooLarge` (a `ValueError`) if the name, key or message is too long. Nothing is sent.
        - `Refused` if the failure is permanent, so that a retry would fail too.
        """
        return await self._publishing(name_of(channel), body_of(channel, payload), key, False)

    async def _trigger(self, channel: str, event: bytes, key: Name | None) -> MessageId:
        """Publishes an app's event for `App.trigger`, so that the app's settings apply."""
        return await self._publishing(name_of(channel), body_of(channel, event), key, True)

    def _publishing(self, name: bytes, body: bytes, key: Name | None, is_trigger: bool) -> Awaitable[MessageId]:
        if key is None:
            work = self._loop_state.publisher.publish(name, body, is_trigger)
        else:
            work = self._loop_state.publisher.publish_key(name, body, key_to_bytes(key), is_trigger)
        return work if self.observer is None else self._observed(self.observer, name, 1, work)

    @overload
    async def publish_many(self, channel: Channel[T], payloads: Iterable[T]) -> list[MessageId]: ...

    @overload
    async def publish_many(self, channel: Name, payloads: Iterable[object]) -> list[MessageId]: ...

    async def publish_many(self, channel: Name | Channel[Any], payloads: Iterable[Any]) -> list[MessageId]:
        """Publish several messages to one channel, and return their IDs in the order of `payloads`.

        This method is faster than calling `publish` for each message, and provides the same guarantees for each
        message.

        Raises the same errors as `publish` if no message was published. Raises `PartlyPublished`, a subclass of
        `OutcomeUnknown`, if some of the messages may have been published.
        """
        name, bodies = name_of(channel), bodies_of(channel, payloads)
        if not bodies:
            return []
        work = self._loop_state.publisher.publish_many(name, bodies)
        return await (work if self.observer is None else self._observed(self.observer, name, len(bodies), work))

    @staticmethod
    async def _observed(observer: Observer, channel: bytes, count: int, work: Awaitable[T]) -> T:
        started_at, ids = time.perf_counter(), list[MessageId]()
        failure: BaseException | None = None
        try:
            outcome = await work
            ids = [outcome] if isinstance(outcome, MessageId) else cast(list[MessageId], outcome)
            return outcome
        except BaseException as error:
            failure = error
            raise
        finally:
            took_s = time.perf_counter() - started_at
            notify(observer.on_published, name_from_bytes(channel), ids, count, took_s, failure)

    @overload
    def subscribe(
        self, *channels: Channel[T], since: Since = None, on_gap: OnGap | Literal["raise"] | None = None
    ) -> Subscription[Message[T]]: ...

    @overload
    def subscribe(
        self, *channels: Channel[T], since: Since = None, on_gap: Literal["yield"]
    ) -> Subscription[Message[T] | Gap]: ...

    @overload
    def subscribe(
        self,
        *channels: Name,
        since: Since = None,
        pattern: Name | None = None,
        on_gap: OnGap | Literal["raise"] | None = None,
    ) -> Subscription[Message]: ...

    @overload
    def subscribe(
        self, *channels: Name, since: Since = None, pattern: Name | None = None, on_gap: Literal["yield"]
    ) -> Subscription[Message | Gap]: ...

    @overload  # channels of several types
    def subscribe(
        self, *channels: Name | Channel[Any], since: Since = None, on_gap: GapChoice = None
    ) -> Subscription[Any]: ...

    def subscribe(
        self,
        *channels: Name | Channel[Any],
        since: Since = None,
        pattern: Name | None = None,
        on_gap: GapChoice = None,
    ) -> Subscription[Any]:
        """Return an iterator that delivers the channels' messages once each and in order, even across failovers.

        The subscription starts after the message ID `since`. Pass `"0-0"` to start at the oldest retained message, or
        `None` to receive only new messages. To start each channel at a different position, pass a mapping from channel
        names to IDs.

        Instead of channels, you can pass a glob `pattern`, as in PSUBSCRIBE. A pattern subscription delivers only new
        messages, and those messages have no IDs.

        If messages are permanently lost, for example because they expired unread, the subscription reports a `Gap`
        before it delivers the next message. `on_gap` selects how the gap is reported:

        - By default, the iterator raises `HistoryLost`. You can catch the exception and continue iterating. Messages
          that were already gone when you subscribed with `since="0-0"` are not an error.
        - `"raise"` raises `HistoryLost` for those messages too.
        - A function, which may be async, is called with the `Gap`.
        - `"yield"` makes the iterator return the `Gap` between the messages.

        Raises `ValueError` for invalid arguments, and `Unreachable` if the bus is closed. Entering `async with` or
        waiting for the first message raises `Unreachable` if no node accepts the subscription before the deadline. Once
        a node has accepted the subscription, it resumes automatically after an outage of any length.
        """
        if bool(channels) == (pattern is not None):
            raise ValueError(f"subscribe must be given channels or a pattern, got {'both' if channels else 'neither'}")
        if pattern is not None and since is not None:
            raise ValueError("since must be None with a pattern, which is live only: to resume, name the channels")
        positions = _positions([name_of(channel) for channel in channels], since)
        patterns = () if pattern is None else (pattern_to_bytes(pattern),)
        decoders = {name_from_bytes(name_of(each)): each.decode for each in channels if isinstance(each, Channel)}
        return self._open(positions, patterns, on_gap, decoders)

    def hub(self) -> Hub:
        """Return a hub, which lets many subscribers on this event loop share one connection.

        For example, a chat server can use one hub for the subscriptions of all its visitors.
        """
        return Hub(self, lambda: self._open({}, (), "yield", {}))

    def _open(
        self,
        positions: Mapping[bytes, MessageId | None],
        patterns: tuple[bytes, ...],
        on_gap: GapChoice,
        decoders: Mapping[str, Decode],
    ) -> Subscription[Any]:
        return self._opened(
            Subscription(self._dialer, positions, patterns, on_gap, self._deadline, decoders, self.observer)
        )

    def _opened(self, one: Opened) -> Opened:
        """It is closed with the bus. Raises Unreachable if that is closed already."""
        if self._is_closed:
            raise Unreachable(CLOSED)
        if len(self._subscriptions) > 2 * self._living:  # so each one costs the same, however many there are
            for each in list(self._subscriptions):
                if each.is_closed:
                    self._subscriptions.pop(each, None)
            self._living = len(self._subscriptions)
        self._subscriptions[one] = None
        return one

    @overload
    def group(
        self, channel: Channel[T], name: Name, *, since: Start = "0-0", lost_after: float = LOST_S, prefetch: int = 1
    ) -> Group[Message[T]]: ...

    @overload
    def group(
        self, channel: Name, name: Name, *, since: Start = "0-0", lost_after: float = LOST_S, prefetch: int = 1
    ) -> Group[Message]: ...

    def group(
        self, channel: Any, name: Name, *, since: Start = "0-0", lost_after: float = LOST_S, prefetch: int = 1
    ) -> Group[Any]:
        """Join the consumer group `name`, which divides a channel's messages among its consumers.

        Each message is delivered to one consumer at a time, until a consumer acknowledges it. Unacknowledged messages
        are redelivered to another consumer immediately if their consumer leaves the group, or after `lost_after`
        seconds if it crashes.

        `prefetch` is the number of messages that a consumer fetches at once. Increase it only if messages are quick to
        process.

        The first consumer creates the group, which starts after the message ID `since`. The default starts at the
        oldest retained message, and `None` starts with new messages. From then on, the channel retains each message
        until all groups have acknowledged it and the channel's retention limits allow its removal. If messages
        after `since` are already gone, the consumer that creates the group raises `HistoryLost`.

        If XADD has already created a stream with the name `channel`, the group reads that stream instead. A new
        group raises `Refused` if the channel of that name also has published messages.
        """
        return self._opened(Group(self, self._new_commander(), channel, name, since, lost_after, prefetch))

    def stream(self, name: str, *, prefix: str = PREFIX, ttl: float | None = None) -> Stream:
        """Return a handle for writing, reading or stopping a stream that has an end, such as an AI answer.

        This method does not contact the cluster. The stream's key is `prefix` followed by `name`. The default prefix is
        the built-in app's stream prefix, so use `App.stream` if you have your own app.

        The stream expires `ttl` seconds after the last write, or up to an eighth of `ttl` earlier. Without `ttl`,
        a stream that already exists keeps its expiry, and a new stream expires after a day.
        """
        return Stream(prefix + name, ttl, lambda: self._commander, self._new_commander, lambda: self._loop_state.keeper)

    def _new_commander(self) -> Commander:
        return Commander(self._dialer, self._deadline, self.observer)

    async def execute(self, *command: str | bytes | int, is_read: bool = False) -> Any:
        """Run a Redis command, and return the reply as RESP3 types, such as `bytes`, `int`, `list`, `dict` or `None`.

        All calls share one connection, so the command must not subscribe or change the connection's state. A blocking
        command delays the other calls, and must not block for more than a second.

        By default, the client retries the command only if the failed attempt certainly had no effect. Pass
        `is_read=True` to retry after any failure, which is safe for reads and for idempotent writes.

        Raises `Refused` if the node replies with an error, and `ValueError` if the command is empty or has no reply of
        its own, like SUBSCRIBE. The other errors are the same as for `publish`.
        """
        parts = [b"%d" % part if isinstance(part, int) else name_to_bytes(part) for part in command]
        if not parts:
            raise ValueError("execute must be given a command, as in execute('PING'), got no arguments")
        if parts[0].upper() in _NEVER_ANSWERED:
            raise ValueError(f"{name_from_bytes(parts[0])} has no reply of its own: use subscribe()")
        return await self._commander.run(encode_command(*parts), Retry.READ if is_read else Retry.IF_SAFE)

    async def length(self, channel: Name | Channel[Any]) -> int:
        """Return the number of messages in the channel's retained history."""
        return cast(int, await self._commander.run(encode_command(b"BUS.LEN", name_of(channel)), Retry.READ))

    @overload
    async def history(
        self,
        channel: Channel[T],
        first: Position = "-",
        last: Position = "+",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Message[T]]: ...

    @overload
    async def history(
        self,
        channel: Name,
        first: Position = "-",
        last: Position = "+",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Message]: ...

    async def history(
        self,
        channel: Name | Channel[Any],
        first: Position = "-",
        last: Position = "+",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Any]:
        """Return up to `limit` retained messages with IDs from `first` to `last`, inclusive.

        Messages are returned oldest first, or newest first if `reverse` is true.

        The result never contains a gap. The client reads the history in pages, and starts over if messages of the next
        page are removed while it is reading.

        Raises `Undecodable` if `channel` is a `Channel` and a payload does not match its type.
        """
        found = await read_history(self._commander, name_of(channel), (first, last), limit, reverse)
        return [decoded(each, channel.decode) for each in found] if isinstance(channel, Channel) else found


def connect(
    url: str = "redis://127.0.0.1:6380",
    *,
    client_name: str | None = None,
    deadline: float | None = None,
    tls: ssl.SSLContext | None = None,
    observer: Observer | None = None,
    wait: bool = False,
) -> Bus:
    """Return a bus that connects to a cluster over the network.

    The URL lists one or more nodes, as in `async with riverbus.connect("redis://host:6380,host2:6380") as bus`. No
    connection is opened until you enter `async with` or make the first call.

    `deadline` is the number of seconds for which a failed call is retried. `client_name` is the name that CLIENT LIST
    shows, and defaults to the name of your program.

    Until the bus has connected for the first time, a wrong host, port or certificate raises `Unreachable` within 2
    seconds. If your program may start before the nodes do, pass `wait=True` to keep trying until the deadline.

    Raises `ValueError` if the URL is invalid or `deadline` is not positive.
    """
    address = parse_url(url, tls, client_name)
    deadline = address.deadline if deadline is None else deadline
    if not deadline > 0:
        raise ValueError(f"deadline must be a number of seconds above 0, got {deadline!r}")
    silence_s = min(address.reply_timeout, max(REPLY_S_MIN, deadline / 2))  # leave time to try another node
    return Bus(SocketDialer(replace(address, reply_timeout=silence_s), waits=wait), deadline, observer)


def _close(state: _LoopState) -> None:
    state.commander.close()
    state.publisher.close()
    state.keeper.close()


def _positions(channels: list[bytes], since: Since) -> dict[bytes, MessageId | None]:
    """Raises ValueError for a position of a channel that is not among the channels: it may be a typing error."""
    if not isinstance(since, Mapping):
        return dict.fromkeys(channels, None if since is None else id_from(since))
    given = {name_to_bytes(name): position for name, position in since.items()}
    for name in given:
        if name not in channels:
            raise ValueError(f"since has a position for {name_from_bytes(name)!r}, which is not among the channels")
    found = {name: given.get(name) for name in channels}
    return {name: None if position is None else id_from(position) for name, position in found.items()}
