"""Hears every message of a side that matches the patterns, and connects again whenever the connection ends.

At a Redis, what is published while there is no connection is lost. At Riverbus the connection has a `durable:` name, so
it gets these messages later (docs/use/durable-subscriptions.md).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic
from typing import Any

from riverbus.client.commander import Backoff
from riverbus.client.connection import Connection, encode_command
from riverbus.client.dialer import Dialer
from riverbus.client.values import ConnectionLost, Refused, Unreachable
from riverbus.messages import BusError

HEARTBEAT_S = 0.2  # a lost connection is known to have worked so long ago
CHANNEL_OWNERS_MAX = 65_536

OnMessage = Callable[[bytes, bytes], None]  # channel and payload


class Listener:
    def __init__(
        self,
        title: str,
        dialer: Dialer,
        patterns: tuple[bytes, ...],
        heartbeat: bytes,
        on_message: OnMessage,
        check_server: Callable[[Connection], Awaitable[None]],
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        """`check_server` raises if it is the wrong server. `on_change` is called when a connection begins or ends."""
        self.title = title
        self.dialer = dialer  # another one may take its place before `run`
        self._patterns = patterns
        self._heartbeat = heartbeat
        self._on_message = on_message
        self._check_server = check_server
        self._on_change = on_change
        self._owners: dict[bytes, bytes] = {}  # the pattern by which a channel is heard, if there are several
        self._first = asyncio.Event()
        self._is_ended = False
        self.connection: Connection | None = None  # None while nothing can be heard
        self.connected_at = 0.0  # monotonic time at which this connection subscribed
        self.alive_at = 0.0  # when this connection, or the last one, surely worked
        self.problem = "not connected yet"

    async def wait(self, timeout_s: float) -> None:
        """Waits until it hears for the first time. Raises Unreachable if that fails."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._first.wait()
        if self.problem:
            raise Unreachable(f"{self.title}: {self.problem}")

    async def run(self) -> None:
        """For ever, unless the very first connection is refused for good."""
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
                    await connection.call(self._heartbeat)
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
