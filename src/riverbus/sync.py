"""The same client for programs without asyncio: Django views, Celery tasks, scripts. Its names are the same.

    from riverbus import sync

    with sync.connect("redis://127.0.0.1:6380,127.0.0.1:6381") as bus:
        bus.publish("chat", "hello")
        for message in bus.subscribe("chat", since="0-0"): ...

Threads may share a bus, and a process that was forked may go on using it. It also works where an event loop runs, but
holds that up. The work is done by the asynchronous client, on a loop in the background (client/background.py).
Payloads are encoded in the caller's thread: a lazy value may need its language, or its connection to a database.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Generic, Literal, Self, TypeVar, cast, overload

import msgspec

from riverbus.client import background, bus, hub, streams
from riverbus.client.bus import LOST_S, Since, Start
from riverbus.client.framework_json import is_terminator
from riverbus.client.group import Group as AsyncGroup
from riverbus.client.history import Position
from riverbus.client.items import GapChoice, Item, Observer
from riverbus.client.retries import DELAY_S, TRIES, RetryPolicy
from riverbus.client.stream_json import json_of
from riverbus.client.stream_link import StreamEnd
from riverbus.client.subscription import Subscription as AsyncSubscription
from riverbus.client.values import Channel, Gap, Message, Name, OnGap, bodies_of, body_of, name_of
from riverbus.client.writing.attempt import LEASE_S, Again
from riverbus.client.writing.piping import Model
from riverbus.messages import MessageId

T = TypeVar("T")


class Bus:
    """A blocking version of `riverbus.Bus`, returned by `connect` or `embedded`.

    Each method behaves like the `riverbus.Bus` method of the same name.
    """

    def __init__(self, wrapped: bus.Bus) -> None:
        self._bus = wrapped

    def __repr__(self) -> str:
        return repr(self._bus)

    def __enter__(self) -> Self:
        """Raises NotAccepted if no node can be reached, and Refused if the credentials are wrong."""
        background.run(self._bus.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        background.close(self._bus.close())

    @property
    def observer(self) -> Observer | None:
        return self._bus.observer

    @observer.setter
    def observer(self, observer: Observer | None) -> None:
        self._bus.observer = observer

    @overload
    def publish(self, channel: Channel[T], payload: T, key: Name | None = None) -> MessageId: ...

    @overload
    def publish(self, channel: Name, payload: object, key: Name | None = None) -> MessageId: ...

    def publish(self, channel: Any, payload: Any, key: Name | None = None) -> MessageId:
        """Publish a message, and return its ID once the message is persisted on a quorum of nodes.

        See `riverbus.Bus.publish` for the arguments and the errors.
        """
        return background.run(self._bus.publish(name_of(channel), body_of(channel, payload), key))

    def _trigger(self, channel: str, event: bytes, key: Name | None) -> MessageId:
        return background.run(self._bus._trigger(channel, event, key))

    @overload
    def publish_many(self, channel: Channel[T], payloads: Iterable[T]) -> list[MessageId]: ...

    @overload
    def publish_many(self, channel: Name, payloads: Iterable[object]) -> list[MessageId]: ...

    def publish_many(self, channel: Any, payloads: Iterable[Any]) -> list[MessageId]:
        return background.run(self._bus.publish_many(name_of(channel), bodies_of(channel, payloads)))

    @overload
    def history(
        self,
        channel: Channel[T],
        first: Position = "-",
        last: Position = "+",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Message[T]]: ...

    @overload
    def history(
        self,
        channel: Name,
        first: Position = "-",
        last: Position = "+",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Message]: ...

    def history(
        self,
        channel: Any,
        first: Position = "-",
        last: Position = "+",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Any]:
        return background.run(self._bus.history(channel, first, last, limit, reverse))

    def length(self, channel: Name | Channel[Any]) -> int:
        return background.run(self._bus.length(channel))

    def execute(self, *command: str | bytes | int, is_read: bool = False) -> Any:
        return background.run(self._bus.execute(*command, is_read=is_read))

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
        self, *channels: Any, since: Since = None, pattern: Name | None = None, on_gap: GapChoice = None
    ) -> Subscription[Any]:
        """Like `riverbus.Bus.subscribe`. `on_gap` is called in the thread that iterates over the subscription."""
        return Subscription(self._bus.subscribe(*channels, since=since, pattern=pattern, on_gap=cast(Any, on_gap)))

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
        return Group(self._bus.group(channel, name, since=since, lost_after=lost_after, prefetch=prefetch))

    def hub(self) -> Hub:
        return Hub(self._bus)

    def stream(self, name: str, *, prefix: str = streams.PREFIX, ttl: float | None = None) -> Stream:
        return Stream(self._bus.stream(name, prefix=prefix, ttl=ttl))


class _Items(Generic[Item]):
    """The parts that subscriptions, groups and readers have in common: `with`, iteration and `get`."""

    def __init__(
        self,
        wrapped: AsyncSubscription[Item] | AsyncGroup[Item] | hub.Reader[Item],
        take: Callable[[], Awaitable[Iterable[Message | Gap]]],
        inherited: str,
    ) -> None:
        """`take` waits for items on the event loop. `inherited` says to a forked child what it should do instead."""
        self._wrapped = wrapped
        self._take = take
        self._inherited = inherited
        self._arrived: deque[Message | Gap] = deque()
        self._taking = asyncio.Lock()
        self._process = os.getpid()

    def __repr__(self) -> str:
        return repr(self._wrapped)

    def __enter__(self) -> Self:
        background.run(self._wrapped.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        background.close(self._wrapped.close())

    @property
    def is_closed(self) -> bool:
        return self._wrapped.is_closed

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        return self._next(None)

    def get(self, timeout: float | None = None) -> Item | None:
        """Return the next item, or `None` if the iteration has ended or no item arrives within `timeout` seconds."""
        try:
            return self._next(timeout)
        except TimeoutError, StopIteration:
            return None

    def _next(self, timeout: float | None) -> Item:
        items = self._wrapped
        while isinstance(item := self._next_arrived(timeout), Gap):
            if items.is_for_program(item):
                return cast(Item, item)
            result = items.report(item)
            if inspect.isawaitable(result):
                background.run(cast(Coroutine[Any, Any, None], result))
        return items.read(item)

    def _next_arrived(self, timeout: float | None) -> Message | Gap:
        """An exception while this waits, such as KeyboardInterrupt, loses no message: the next call gets it."""
        ends_at = None if timeout is None else time.monotonic() + timeout
        while True:
            try:
                return self._arrived.popleft()
            except IndexError:  # also if another thread was quicker
                pass
            if self._process != os.getpid():
                raise RuntimeError(self._inherited)
            try:
                background.run(partial(self._fetch, ends_at))
            except StopAsyncIteration:
                raise StopIteration from None

    async def _fetch(self, ends_at: float | None) -> None:
        """The loop itself puts the items where they stay, for the thread that asked may not wait any more."""
        async with asyncio.timeout(None if ends_at is None else ends_at - time.monotonic()), self._taking:
            if not self._arrived:
                self._arrived.extend(await self._take())


class Subscription(_Items[Item]):
    """A blocking subscription. Iterate over it or call `get`, from one thread at a time.

    A `with` block waits until a node has confirmed the subscription, and closes the subscription on exit.
    """

    def __init__(self, wrapped: AsyncSubscription[Item]) -> None:
        inherited = "the subscription belongs to the parent process: subscribe again, with its positions as `since`"
        super().__init__(wrapped, wrapped.take_all, inherited)
        self._subscription = wrapped

    @property
    def is_connected(self) -> bool:
        return self._subscription.is_connected

    @property
    def positions(self) -> dict[str, MessageId | None]:
        """The ID of the last message received on each channel. Your program may not have read that message yet."""
        return self._subscription.positions

    def add(self, channel: Name | Channel[Any], since: MessageId | Name | None = None) -> MessageId | None:
        return background.run(self._subscription.add(channel, since))

    def remove(self, channel: Name | Channel[Any]) -> None:
        background.run(self._subscription.remove(channel))


class Group(_Items[Item]):
    """A blocking consumer in a consumer group. Use it in a `with` block, and iterate over it or call `get`.

    Several threads can read from the same object, and each message is delivered to only one of the threads.
    """

    def __init__(self, wrapped: AsyncGroup[Item]) -> None:
        async def take() -> list[Message]:
            return [await wrapped.take()]

        super().__init__(wrapped, take, "the group belongs to the parent process: make one in this process")
        self._group = wrapped

    def close(self) -> None:
        super().close()
        self._arrived.clear()

    def ack(self, *messages: Message[Any]) -> None:
        background.run(self._group.ack(*messages))

    def consume(
        self,
        handler: Callable[[Item], object],
        *,
        max_tries: int = TRIES,
        retry_delay: float = DELAY_S,
        dead_letters: Name | None = None,
    ) -> None:
        """Like `riverbus.Group.consume`. The handler runs in the calling thread."""
        policy = self._group._retries.policy_for(handler, max_tries, retry_delay, dead_letters)
        try:
            while True:
                try:
                    message = cast(Message, self._next_arrived(None))
                except StopIteration:
                    return
                with self._group._working_on(message):
                    if not self.is_closed:
                        self._try(handler, policy, message)
        finally:
            if self.is_closed:
                self.close()  # again, for the message that it had left to the handler

    def _try(self, handler: Callable[[Item], object], policy: RetryPolicy, message: Message) -> None:
        retries = self._group._retries
        if message.tries > policy.max_tries:
            background.run(retries.on_failed(policy, message, None))
            return
        try:
            result = handler(self._group.read(message))
            if inspect.iscoroutine(result):
                background.run(result)
        except Exception as error:  # noqa: BLE001 - it is logged, and the message is tried again
            background.run(retries.on_failed(policy, message, error))
        else:
            background.run(retries.finish(message))


class Hub:
    """A blocking version of `riverbus.Hub`. Readers in all threads of a process share one connection."""

    def __init__(self, wrapped: bus.Bus) -> None:
        self._bus = wrapped
        self._hubs: dict[int, hub.Hub] = {}  # by process: a forked child leaves its parent's alone

    def __repr__(self) -> str:
        return repr(self._hub)

    @property
    def _hub(self) -> hub.Hub:
        process = os.getpid()
        return self._hubs.get(process) or self._hubs.setdefault(process, self._bus.hub())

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
        return Reader(self._hub.subscribe(channel, since=since, on_gap=cast(Any, on_gap)))

    def close(self) -> None:
        background.close(self._hub.close())


class Reader(_Items[Item]):
    """A blocking subscription that shares a connection with other readers, returned by `Hub.subscribe`.

    Use the reader in a `with` block. Iterate over it or call `get`, from one thread at a time.
    """

    def __init__(self, wrapped: hub.Reader[Item]) -> None:
        inherited = "the reader belongs to the parent process: call hub.subscribe() again in this process"
        super().__init__(wrapped, self._take_one, inherited)
        self._reading: asyncio.Task[Message | Gap] | None = None

    def close(self) -> None:
        if self._process == os.getpid():
            background.close(self._close())

    async def _close(self) -> None:
        if self._reading is not None:
            self._reading.cancel()
        await self._wrapped.close()

    async def _take_one(self) -> list[Message | Gap]:
        """Waits for an item. The read outlasts a timeout, or short ones would never get through the history."""
        reading = self._reading = self._reading or asyncio.create_task(self._wrapped.take())
        if not reading.done():
            await asyncio.wait([reading])
        self._reading = None
        if reading.cancelled():
            raise StopAsyncIteration
        return [reading.result()]


class Stream:
    """A blocking version of `riverbus.Stream`. Use `with` and `for` instead of `async with` and `async for`."""

    def __init__(self, wrapped: streams.Stream) -> None:
        self._stream = wrapped
        self.key = wrapped.key

    def __repr__(self) -> str:
        return repr(self._stream)

    def create(self) -> None:
        background.run(self._stream.create())

    def writer(
        self,
        *,
        again: Again = None,
        lease: float = LEASE_S,
        retry_within: float = 0.0,
        name: str | None = None,
        create: bool = True,
        from_step: str | None = None,
    ) -> StreamWriter:
        writer = self._stream.writer(
            again=again, lease=lease, retry_within=retry_within, name=name, create=create, from_step=from_step
        )
        return StreamWriter(writer)

    def how_ended(self) -> StreamEnd | None:
        return background.run(self._stream.how_ended)

    def stop(self) -> None:
        background.run(self._stream.stop())

    def entries(
        self, first: Position = "-", last: Position = "+", limit: int | None = None, reverse: bool = False
    ) -> list[Message]:
        return background.run(self._stream.entries(first, last, limit, reverse))

    def read(
        self, *, since: Position | None = None, last: int | None = None, on_restart: Callable[[], object] | None = None
    ) -> Generator[Message[Any], None, None]:
        """Like `riverbus.Stream.read`. `on_restart` is called in the thread that iterates over the messages.

        Raises `RuntimeError` if you continue the iteration in a child process after a fork.
        """
        cursor = streams.Cursor(self._stream, since, last, follows_restarts=on_restart is not None)
        process = os.getpid()
        try:
            while not cursor.is_at_end:
                if process != os.getpid():
                    raise RuntimeError("the reader belongs to the parent process: call read(since=last_id) in this one")
                messages = background.run(cursor.fetch)
                if messages is not None:
                    yield from messages
                elif on_restart is not None and inspect.iscoroutine(clearing := on_restart()):
                    background.run(clearing)
        finally:
            if process == os.getpid():
                background.close(cursor.close())


class StreamWriter:
    """A blocking version of `riverbus.StreamWriter`. `KeyboardInterrupt` and `SystemExit` count as cancellation."""

    def __init__(self, wrapped: streams.StreamWriter) -> None:
        self._writer = wrapped
        self._process = os.getpid()

    def __enter__(self) -> Self:
        self._process = os.getpid()
        background.run(self._writer.__aenter__)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if self._process != os.getpid():  # a forked child leaves the answer to its parent
            return False
        return self._run(self._writer.__aexit__, kind, error, traceback)

    @property
    def is_stopped(self) -> bool:
        return self._writer.is_stopped

    @property
    def attempt(self) -> int:
        return self._writer.attempt

    @property
    def earlier(self) -> list[Any]:
        return self._writer.earlier

    @property
    def end(self) -> StreamEnd | None:
        return self._writer.end

    def append(self, message: Any) -> None:
        self._run(self._writer.append, _encoded(message))

    def write(self, message: Any) -> MessageId:
        return self._run(self._writer.write, _encoded(message))

    def step(self, name: str) -> None:
        self._run(self._writer.step, name)

    def flush(self) -> None:
        self._run(self._writer.flush)

    def pipe(self, model: Model, *, on_stop: Callable[[], object] | None = None) -> None:
        """Like `riverbus.StreamWriter.pipe`. The model runs in another thread.

        If the model must run in the calling thread, for example to use a database transaction, call `append` instead.
        """
        self._run(partial(self._writer.pipe, model, on_stop=on_stop))

    def wait_stopped(self, timeout: float | None = None) -> bool:
        """Like `riverbus.StreamWriter.wait_stopped`, but also returns `False` after `timeout` seconds."""
        try:
            return self._run(lambda: asyncio.wait_for(self._writer.wait_stopped(), timeout))
        except TimeoutError:
            return self.is_stopped

    def _run(self, method: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        if self._process != os.getpid():
            raise RuntimeError("the writer belongs to the parent process: make one in this process")
        return background.run(partial(method, *arguments))


def _encoded(message: Any) -> Any:
    """Encodes a writer's message in this thread."""
    return message if is_terminator(message) else msgspec.Raw(json_of(message))


def connect(
    url: str = "redis://127.0.0.1:6380",
    *,
    client_name: str | None = None,
    deadline: float | None = None,
    tls: ssl.SSLContext | None = None,
    observer: Observer | None = None,
    wait: bool = False,
) -> Bus:
    """Return a blocking bus that connects to a cluster. See `riverbus.connect` for the arguments and the errors."""
    return Bus(bus.connect(url, client_name=client_name, deadline=deadline, tls=tls, observer=observer, wait=wait))


def embedded(data: Path | str | None = None, settings: Mapping[str, Any] | None = None) -> Bus:
    """Return a blocking bus that runs inside this process. See `riverbus.embedded` for the arguments and the errors.

    After a fork, only the parent process can use the bus.
    """
    from riverbus.client.embedded import embedded  # needs the packages of a node

    return Bus(embedded(data, settings))
