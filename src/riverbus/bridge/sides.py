"""The two servers between which the bridge stands: how each one is heard, and how a copy is published there.

A side that is not `is_active` only collects the copies that are due. Another bridge may be publishing them: then their
echoes settle them here too, and when this bridge takes over, it publishes the rest.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any

from riverbus.bridge.echoes import Copy
from riverbus.bridge.listener import Listener, OnMessage
from riverbus.bridge.verdict import Direction
from riverbus.client.bus import Bus
from riverbus.client.commander import Backoff
from riverbus.client.connection import Connection, encode_command
from riverbus.client.dialer import Dialer
from riverbus.client.values import ConnectionLost, PartlyPublished, Refused
from riverbus.limits import PUBLISH_RUN_BYTES_MAX, PUBLISH_RUN_MESSAGES_MAX
from riverbus.messages import BusError, OutcomeUnknown

SENT_PER_TURN = 512  # so many of the copies that waited for Redis are sent in a turn: others are served in between


class RedisSide:
    """One connection hears and publishes. So a lost connection means the same for both."""

    def __init__(
        self,
        dialer: Dialer,
        patterns: tuple[bytes, ...],
        direction: Direction,
        on_message: OnMessage,
        on_change: Callable[[], None],
    ) -> None:
        """`on_change`: the connection has begun or ended."""
        self.direction = direction
        self.listener = Listener(
            "Redis", dialer, patterns, encode_command(b"PING"), on_message, self._check_server, self._on_change
        )
        self._notify = on_change
        self.is_active = False
        self._waiting: deque[Copy] = deque()
        self._sent: deque[Copy] = deque()  # without an answer yet, in order
        self._is_sending = False

    async def _check_server(self, connection: Connection) -> None:
        """Raises ValueError if this server does not pass messages on to all of its clients."""
        facts = await connection.call(encode_command(b"HELLO"))
        if facts[b"mode"] == b"sentinel":
            raise ValueError("this is a Redis Sentinel: name the Redis itself")
        if facts[b"role"] != b"master":
            raise ValueError("this Redis is a replica, which keeps messages to itself: name its master")

    def _on_change(self) -> None:
        if self.listener.connection is None:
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
        if self.is_active and not self._waiting and self.listener.connection is not None:
            self._publish(self.listener.connection, copy)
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
        if not self.is_active or self.listener.connection is None:
            return
        for _ in range(min(SENT_PER_TURN, len(self._waiting))):
            copy = self._waiting.popleft()
            if not copy.is_settled:
                self._publish(self.listener.connection, copy)
        self.send_waiting()

    def _publish(self, connection: Connection, copy: Copy) -> None:
        copy.is_sent = True
        self._sent.append(copy)
        connection.call(encode_command(b"PUBLISH", copy.channel, copy.payload)).add_done_callback(self._on_answer)

    def _on_answer(self, answer: asyncio.Future[Any]) -> None:
        """Answers come in the order of the publishes."""
        error = answer.exception()
        if isinstance(error, ConnectionLost):
            return  # `_on_change` lets them wait for the next connection
        copy = self._sent.popleft()
        if error is None:
            self.direction.echoes.on_accepted(copy, monotonic())
        elif isinstance(error, Refused):
            refuse(self.direction, copy, error)
        else:  # Redis is busy with a script, or loads its data
            copy.is_sent = False
            self._waiting.append(copy)

    def forget(self, heard_before: float) -> None:
        forget(self.direction, self._waiting, heard_before)


class RiverbusSide:
    """Hears under a durable name, and publishes with the client, so that a message has one effect however often sent.

    A channel has one run of messages under way at a time. So they keep their order over any failover.
    """

    def __init__(
        self, dialer: Dialer, bus: Bus, patterns: tuple[bytes, ...], direction: Direction, on_message: OnMessage
    ) -> None:
        self.direction = direction
        # A node without a majority refuses to read, but may go on serving its subscribers, who then hear nothing.
        self.listener = Listener(
            "Riverbus", dialer, patterns, encode_command(b"XLEN", b"riverbus:bridge"), on_message, self._check_server
        )
        self.is_active = False
        self.problem = ""  # why publishes are refused at the moment, if they are
        self.failure: BaseException | None = None  # a mistake of this program
        self._bus = bus
        self._waiting: dict[bytes, deque[Copy]] = {}  # by channel
        self._tasks: dict[bytes, asyncio.Task[None]] = {}  # by channel

    async def _check_server(self, connection: Connection) -> None:
        with suppress(Refused):  # the user may not ask: then the first publish will show it
            if await connection.call(encode_command(b"COMMAND", b"INFO", b"BUS.PUBLISHRUN")) == [None]:
                raise ValueError("this server is not a Riverbus node: name Redis first, then Riverbus")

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
        """The id or the error of each message."""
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
        """False if the message has to be published again."""
        if isinstance(reply, Refused):
            refuse(self.direction, copy, reply)
        elif isinstance(reply, BusError) and not isinstance(reply, OutcomeUnknown):
            copy.is_sent = False
            self.problem = str(reply)
            return False
        else:  # if the outcome is unknown, the echo will show it
            self.problem = ""
            self.direction.echoes.on_accepted(copy, monotonic())
        return True

    def cancel(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    def forget(self, heard_before: float) -> None:
        for channel in [channel for channel in self._waiting if channel not in self._tasks]:
            forget(self.direction, self._waiting[channel], heard_before)
            if not self._waiting[channel]:
                del self._waiting[channel]


def refuse(direction: Direction, copy: Copy, error: Exception) -> None:
    if not copy.is_settled:
        direction.echoes.give_up(copy)
        direction.on_missing(copy.channel, f"refused: {error}")


def forget(direction: Direction, waiting: deque[Copy], heard_before: float) -> None:
    """Another bridge publishes these copies. Keep only those that it may not have published when it ends."""
    while waiting and (waiting[0].is_settled or waiting[0].heard_at < heard_before):
        direction.echoes.give_up(waiting.popleft())
