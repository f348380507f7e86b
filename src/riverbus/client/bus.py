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
from riverbus.client.history import Position, read_channel, read_history
from riverbus.client.hub import Hub
from riverbus.client.items import GapChoice, Observer, notify
from riverbus.client.lifetime import until_loop_ends
from riverbus.client.publisher import Publisher
from riverbus.client.streams import PREFIX, TTL_S, Stream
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
    log_gap,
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
    """Several event loops may use one bus, also at the same time in several threads.

    Each loop has its own connections, which close when the loop ends. A subscription belongs to the loop on which it
    began.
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
        """Publish a message, and return its id once a majority of the nodes has it on disk.

        Text and bytes are sent as they are. Any other payload is sent as JSON, as by `StreamWriter.append`.

        The client tries again until the deadline, over lost connections and failovers. The message is still published
        only once, because each has a number or the program's own `key`. A key works after a restart of
        the program too.

        Raises NotAccepted if the message is not in the channel and never will be, and OutcomeUnknown if nobody knows at
        the deadline. Both are Unavailable. Raises TooLarge, a ValueError, before anything is sent, and Refused if the
        same message would always be refused.

        Concurrent calls travel together. They keep their order, except for messages that had to be sent again; await
        each call to be sure. In a channel of durability `none` there is one try, and the id is 0-0.
        """
        name, body = name_of(channel), body_of(channel, payload)
        if key is None:
            work = self._loop_state.publisher.publish(name, body)
        else:
            work = self._loop_state.publisher.publish_key(name, body, key_to_bytes(key))
        return await (work if self.observer is None else self._observed(self.observer, name, 1, work))

    @overload
    async def publish_many(self, channel: Channel[T], payloads: Iterable[T]) -> list[MessageId]: ...

    @overload
    async def publish_many(self, channel: Name, payloads: Iterable[object]) -> list[MessageId]: ...

    async def publish_many(self, channel: Name | Channel[Any], payloads: Iterable[Any]) -> list[MessageId]:
        """Publish messages to one channel, many at a time, and return their ids in the order of the payloads.

        It is quicker than as many calls of `publish`, and keeps the same promises for each message. Raises the errors
        of `publish` if no message is in the channel, and PartlyPublished, an OutcomeUnknown, if some may be.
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
        self, *channels: Channel[T], since: Since = None, on_gap: OnGap | Literal["raise"] = log_gap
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
        on_gap: OnGap | Literal["raise"] = log_gap,
    ) -> Subscription[Message]: ...

    @overload
    def subscribe(
        self, *channels: Name, since: Since = None, pattern: Name | None = None, on_gap: Literal["yield"]
    ) -> Subscription[Message | Gap]: ...

    @overload  # channels of several types
    def subscribe(
        self, *channels: Name | Channel[Any], since: Since = None, on_gap: GapChoice = log_gap
    ) -> Subscription[Any]: ...

    def subscribe(
        self,
        *channels: Name | Channel[Any],
        since: Since = None,
        pattern: Name | None = None,
        on_gap: GapChoice = log_gap,
    ) -> Subscription[Any]:
        """Iterate over the messages of channels. Each message comes once and in order, also across failovers.

        The subscription begins after the id `since`. "0-0" begins with the oldest message, and None with the next one
        that is published. A mapping gives each channel its own position. A `pattern`, as in PSUBSCRIBE, has no history
        and no ids.

        Where messages are lost for ever, the client calls `on_gap` with a `Gap` before it returns the next message. The
        function may be async. By default it logs a warning. With "raise" the iterator raises `HistoryLost`, and the
        program may go on iterating. With "yield" the iterator returns the Gap among the messages.

        Raises ValueError for bad arguments, and Unreachable if the bus is closed. `async with`, or the first message,
        raises Unreachable if no node accepts the subscription before the deadline. An accepted subscription continues
        after any outage.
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
        """One connection for many subscribers of this event loop, such as the browsers of a chat."""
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
        """Share the work of a channel: each message goes to one consumer, until one has acknowledged it.

        What a consumer leaves undone goes to another: at once if it has left, after `lost_after` seconds if it is dead.
        `prefetch` is how many messages a consumer fetches at once; more than one is for work that is quick.

        The first consumer makes the group, which begins after the id `since`: with the oldest message, or with None
        from now on. The channel then keeps a message until all its groups have acknowledged it and its rule lets it go.
        """
        return self._opened(Group(self, self._new_commander(), channel, name, since, lost_after, prefetch))

    def stream(self, name: str, *, prefix: str = PREFIX, ttl: float = TTL_S) -> Stream:
        """Name a stream that has an end, such as an AI answer, to write, read or stop it. Nothing is sent yet.

        Its key is `prefix` and `name`. The default is the built-in app's, and `App.stream` passes that of your own.
        The stream expires `ttl` seconds after its last write, or up to an eighth sooner.
        """
        return Stream(prefix + name, ttl, lambda: self._commander, self._new_commander, lambda: self._loop_state.keeper)

    def _new_commander(self) -> Commander:
        return Commander(self._dialer, self._deadline, self.observer)

    async def execute(self, *command: str | bytes | int, is_read: bool = False) -> Any:
        """Run any other command, and return its reply in RESP3's types (bytes, int, list, dict, None ...).

        All calls share one connection, so a command must not subscribe or change it, and one that blocks, for a second
        at most, holds up the others. With `is_read` the client tries again after any failure, otherwise only when the
        command surely had no effect. Say it also for a write that may be repeated.

        Raises the errors of `publish`, Refused if the node answers with an error, and ValueError for a command that
        can't be run here.
        """
        parts = [b"%d" % part if isinstance(part, int) else name_to_bytes(part) for part in command]
        if not parts:
            raise ValueError("execute must be given a command, as in execute('PING'), got no arguments")
        if parts[0].upper() in _NEVER_ANSWERED:
            raise ValueError(f"{name_from_bytes(parts[0])} has no reply of its own: use subscribe()")
        return await self._commander.run(encode_command(*parts), Retry.READ if is_read else Retry.IF_SAFE)

    async def length(self, channel: Name | Channel[Any]) -> int:
        """How many messages the channel retains."""
        name = name_of(channel)
        return cast(int, await read_channel(self._commander, (b"BUS.LEN", name), (b"XLEN", name)))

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
        """The retained messages with first <= id <= last, at most `limit`. Oldest first, or newest first if `reverse`.

        The result has no hole. It is read in pages, and read again from the start if messages of the next page were
        dropped meanwhile. Raises Undecodable for a message that is not of the type of the `Channel`.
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
    """A bus over sockets: `async with riverbus.connect("redis://host:6380,host2:6380") as bus`.

    The URL lists one or more nodes. `deadline` says for how many seconds a call is tried again. Nothing is
    connected before `async with` or the first call. CLIENT LIST shows `client_name`, or else the program's name.

    Before the first connection, a wrong port, host or certificate raises Unreachable within 2 seconds. If the nodes may
    start later than the program, say `wait`: it then tries until the deadline. Raises ValueError for a bad URL.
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
