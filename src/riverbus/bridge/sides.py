"""The two servers between which the bridge stands: how each one is heard, and how a copy is published there.

A side that is not `is_active` only collects the copies that are due. Another bridge may be publishing them: then their
echoes settle them here too, and when this bridge takes over, it publishes the rest.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any, ClassVar

from riverbus.bridge.echoes import Copy
from riverbus.bridge.verdict import Direction
from riverbus.client.bus import Bus
from riverbus.client.commander import Backoff
from riverbus.client.connection import Connection, encode_command
from riverbus.client.dialer import Dialer
from riverbus.client.values import ConnectionLost, PartlyPublished, Refused, Unreachable
from riverbus.limits import PUBLISH_RUN_BYTES_MAX, PUBLISH_RUN_MESSAGES_MAX
from riverbus.messages import BusError, OutcomeUnknown

HEARTBEAT_S = 0.2  # a lost connection is known to have worked so long ago
CHANNEL_OWNERS_MAX = 65_536
SENT_PER_TURN = 512  # so many of the copies that waited for Redis are sent in a turn: others are served in between


@dataclass(eq=False)
class Side(ABC):
    """Hears every message of a server that matches the patterns, and connects again whenever the connection ends.

    At a Redis, what is published while there is no connection is lost. At Riverbus the connection has a `durable:`
    name, so it gets these messages later (docs/use/durable-subscriptions.md).
    """

    title: ClassVar[str]
    heartbeat: ClassVar[bytes]
    dialer: Dialer  # another one may take its place before `run`
    _patterns: tuple[bytes, ...]
    direction: Direction
    _on_message: Callable[[bytes, bytes], None]  # channel and payload

    def __post_init__(self) -> None:
        self.is_active = False
        self._owners: dict[bytes, bytes] = {}  # the pattern by which a channel is heard, if there are several
        self._first = asyncio.Event()
        self._is_ended = False
        self.connection: Connection | None = None  # None while nothing can be heard
        self.connected_at = 0.0  # monotonic time at which this connection subscribed
        self.alive_at = 0.0  # when this connection, or the last one, surely worked
        self.problem = "not connected yet"

    @abstractmethod
    async def _check_server(self, connection: Connection) -> None:
        """Raises ValueError if a new connection leads to a server that is unfit for this side."""

    @abstractmethod
    def _on_change(self) -> None:
        """Called when this side's connection has begun or ended."""

    @abstractmethod
    def forget(self, heard_before: float) -> None:
        """Another bridge publishes the copies. Keep only those that it may not have published when it ends."""

    async def wait(self, timeout_s: float) -> None:
        """Waits until this side has subscribed for the first time. Raises Unreachable if that fails."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._first.wait()
        if self.problem:
            raise Unreachable(f"{self.title}: {self.problem}")

    async def run(self) -> None:
        """Listens, and connects again after each failure, until `end` is called.

        It gives up if the very first connection is refused for good.
        """
        backoff = Backoff()
        while not self._is_ended:
            try:
                await self._listen(backoff)
            except (ConnectionError, ConnectionLost, BusError, ValueError) as error:
                self.problem = "" if self._is_ended else str(error)
                if isinstance(error, Refused | ValueError) and not self._first.is_set():
                    self._first.set()
                    return
            await backoff.wait()

    async def end(self, timeout_s: float) -> None:
        """Receive all that was published until now, and then no more."""
        self._is_ended = True
        if (connection := self.connection) is not None:
            connection.resume_reading()
            connection.call(encode_command(b"QUIT")).add_done_callback(asyncio.Future.exception)
            await asyncio.wait([connection.closed], timeout=timeout_s)

    async def _listen(self, backoff: Backoff) -> None:
        connection = await self.dialer.dial(self._on_push)
        try:
            await self._check_server(connection)
            for pattern in self._patterns:
                await connection.call(encode_command(b"PSUBSCRIBE", pattern))
            self.connection = connection
            self.connected_at = self.alive_at = monotonic()
            self.problem = ""
            self._on_change()
            self._first.set()
            backoff.reset()
            while not connection.closed.done():
                if not connection.is_paused:
                    asked_at = monotonic()
                    await connection.call(self.heartbeat)
                    self.alive_at = asked_at
                await asyncio.wait([connection.closed], timeout=HEARTBEAT_S)
            raise ConnectionError(connection.closed.result())
        finally:
            connection.close("it is made again")
            if self.connection is connection:
                self.connection = None
                self._on_change()

    def _on_push(self, items: list[Any]) -> None:
        if items[0] != b"pmessage":
            return
        _, pattern, channel, payload = items
        if len(self._patterns) > 1:  # a message comes once for each pattern that matches
            if len(self._owners) >= CHANNEL_OWNERS_MAX and channel not in self._owners:
                self._owners.clear()
            if self._owners.setdefault(channel, pattern) != pattern:
                return
        self._on_message(channel, payload)

    def _refuse(self, copy: Copy, error: Exception) -> None:
        if not copy.is_settled:
            self.direction.echoes.give_up(copy)
            self.direction.on_missing(copy.channel, f"refused: {error}")

    def _forget(self, waiting: deque[Copy], heard_before: float) -> None:
        while waiting and (waiting[0].is_settled or waiting[0].heard_at < heard_before):
            self.direction.echoes.give_up(waiting.popleft())


@dataclass(eq=False)
class RedisSide(Side):
    """The bridge's side at Redis. One connection both hears and publishes, so its loss means the same for both."""

    title = "Redis"
    heartbeat = encode_command(b"PING")
    _notify: Callable[[], None]  # the connection has begun or ended

    def __post_init__(self) -> None:
        super().__post_init__()
        self._waiting: deque[Copy] = deque()
        self._sent: deque[Copy] = deque()  # without an answer yet, in order
        self._is_sending = False

    async def _check_server(self, connection: Connection) -> None:
        """Raises ValueError if this server does not pass messages on to all of its clients."""
        facts = await connection.call(encode_command(b"HELLO"))
        if facts[b"mode"] == b"sentinel":
            raise ValueError("this is a Redis Sentinel: specify the Redis server itself")
        if facts[b"role"] != b"master":
            raise ValueError("this Redis is a replica, which does not forward published messages: specify its master")

    def _on_change(self) -> None:
        if self.connection is None:
            self.is_active = False
            self.direction.mirrored += self.direction.echoes.forget_accepted()
            again = [copy for copy in self._sent if not copy.is_settled]
            for copy in again:
                copy.is_sent = False  # an answer or echo of it can't come any more
            self.direction.repeated += len(again)
            self._waiting.extendleft(reversed(again))
            self._sent.clear()
        self._notify()

    def send(self, copy: Copy) -> None:
        if self.is_active and not self._waiting and self.connection is not None:
            self._publish(self.connection, copy)
        else:
            self._waiting.append(copy)

    def activate(self) -> None:
        self.is_active = True
        self.send_waiting()

    def send_waiting(self) -> None:
        if self._waiting and not self._is_sending:
            self._is_sending = True
            asyncio.get_running_loop().call_soon(self._send_some)

    def _send_some(self) -> None:
        self._is_sending = False
        if not self.is_active or self.connection is None:
            return
        for _ in range(min(SENT_PER_TURN, len(self._waiting))):
            copy = self._waiting.popleft()
            if not copy.is_settled:
                self._publish(self.connection, copy)
        self.send_waiting()

    def _publish(self, connection: Connection, copy: Copy) -> None:
        copy.is_sent = True
        self._sent.append(copy)
        connection.call(encode_command(b"PUBLISH", copy.channel, copy.payload)).add_done_callback(self._on_answer)

    def _on_answer(self, answer: asyncio.Future[Any]) -> None:
        """Handles Redis' answer to the oldest unanswered publish: the copy is accepted, refused, or sent again."""
        error = answer.exception()
        if isinstance(error, ConnectionLost):
            return  # `_on_change` lets them wait for the next connection
        copy = self._sent.popleft()
        if error is None:
            self.direction.echoes.on_accepted(copy, monotonic())
        elif isinstance(error, Refused):
            self._refuse(copy, error)
        else:  # Redis is busy with a script, or loads its data
            copy.is_sent = False
            self._waiting.append(copy)

    def forget(self, heard_before: float) -> None:
        self._forget(self._waiting, heard_before)


@dataclass(eq=False)
class RiverbusSide(Side):
    """Hears under a durable name, and publishes with the client, so that a message has one effect however often sent.

    A channel has one run of messages under way at a time. So they keep their order over any failover.
    """

    title = "Riverbus"
    # A node without a majority refuses to read, but may go on serving its subscribers, who then hear nothing.
    heartbeat = encode_command(b"XLEN", b"riverbus:bridge")
    _bus: Bus

    def __post_init__(self) -> None:
        super().__post_init__()
        self.refusal = ""  # why publishes are refused at the moment, if they are
        self.failure: BaseException | None = None  # a mistake of this program
        self._waiting: dict[bytes, deque[Copy]] = {}  # by channel
        self._tasks: dict[bytes, asyncio.Task[None]] = {}  # by channel

    async def _check_server(self, connection: Connection) -> None:
        with suppress(Refused):  # the user may not ask: then the first publish will show it
            if await connection.call(encode_command(b"COMMAND", b"INFO", b"BUS.PUBLISHRUN")) == [None]:
                raise ValueError("this server is not a Riverbus node: specify Redis first, then Riverbus")

    def _on_change(self) -> None:
        """Does nothing, because the client that publishes has connections of its own."""

    def send(self, copy: Copy) -> None:
        self._waiting.setdefault(copy.channel, deque()).append(copy)
        self._start(copy.channel)

    def activate(self) -> None:
        self.is_active = True
        for channel in self._waiting:
            self._start(channel)

    def _start(self, channel: bytes) -> None:
        if self.is_active and channel not in self._tasks:
            task = self._tasks[channel] = asyncio.get_running_loop().create_task(self._publish_waiting(channel))
            task.add_done_callback(partial(self._on_end, channel))

    def _on_end(self, channel: bytes, task: asyncio.Task[None]) -> None:
        del self._tasks[channel]
        if not task.cancelled():
            self.failure = self.failure or task.exception()
            if channel in self._waiting:
                self._start(channel)

    async def _publish_waiting(self, channel: bytes) -> None:
        waiting = self._waiting[channel]
        backoff = Backoff()
        while waiting and self.is_active:
            run: list[Copy] = []
            size = 0
            while waiting and len(run) < PUBLISH_RUN_MESSAGES_MAX:
                if run and size + len(waiting[0].payload) > PUBLISH_RUN_BYTES_MAX:
                    break  # the client would make two commands of them
                copy = waiting.popleft()
                if not copy.is_settled:
                    copy.is_sent = True
                    run.append(copy)
                    size += len(copy.payload)
            replies = await self._publish(channel, [copy.payload for copy in run])
            again = [copy for copy, reply in zip(run, replies, strict=True) if not self._settle(copy, reply)]
            if again:
                waiting.extendleft(reversed(again))
                await backoff.wait()
        if not waiting:
            del self._waiting[channel]

    async def _publish(self, channel: bytes, payloads: list[bytes]) -> Sequence[object]:
        """Publishes payloads to a channel, and returns the id or the error of each."""
        try:
            return await self._bus.publish_many(channel, payloads)
        except PartlyPublished as error:
            return error.results
        except Refused:  # none is in the channel, and one that is too large may be the cause
            publishing = [self._bus.publish(channel, payload) for payload in payloads]
            return await asyncio.gather(*publishing, return_exceptions=True)
        except BusError as error:
            return [error] * len(payloads)

    def _settle(self, copy: Copy, reply: object) -> bool:
        """Records the reply to a copy's publish. Returns False if the copy has to be published again."""
        if isinstance(reply, Refused):
            self._refuse(copy, reply)
        elif isinstance(reply, BusError) and not isinstance(reply, OutcomeUnknown):
            copy.is_sent = False
            self.refusal = str(reply)
            return False
        else:  # if the outcome is unknown, the echo will show it
            self.refusal = ""
            self.direction.echoes.on_accepted(copy, monotonic())
        return True

    def cancel(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    def forget(self, heard_before: float) -> None:
        for channel in [channel for channel in self._waiting if channel not in self._tasks]:
            self._forget(self._waiting[channel], heard_before)
            if not self._waiting[channel]:
                del self._waiting[channel]
