"""A real redis-server, a real Riverbus node, a bridge between them, and clients on both sides.

The fixture `there` gives them. Subscribers of a side collect what they hear, and tests wait for it with a deadline.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import redis.asyncio as redis

from riverbus.bridge.mirror import Mirror, Plan
from riverbus.client.address import parse_url
from tests.kit.cluster import Cluster
from tests.kit.deadlines import deadline, within
from tests.kit.waiting import until

DEADLINE_S = 20.0

Heard = tuple[bytes, bytes]  # channel and payload


class Listener:
    """A subscriber with redis-py."""

    def __init__(self, client: redis.Redis) -> None:
        self.heard: list[Heard] = []
        self._pubsub = client.pubsub()
        self._task: asyncio.Task[None] | None = None
        self._has_pong = asyncio.Event()

    async def start(self, pattern: bytes = b"*") -> Listener:
        await self._pubsub.psubscribe(pattern)
        await self._pubsub.get_message(timeout=deadline(DEADLINE_S))
        self._task = asyncio.create_task(self._listen())
        return self

    async def _listen(self) -> None:
        async for message in self._pubsub.listen():
            if message["type"] == "pmessage":
                self.heard.append((message["channel"], message["data"]))
            elif message["type"] == "pong":
                self._has_pong.set()

    async def catch_up(self) -> None:
        """Waits until it has heard all that its server has sent so far."""
        self._has_pong.clear()
        await self._pubsub.ping()
        async with within(DEADLINE_S):
            await self._has_pong.wait()

    async def wait(self, count: int) -> list[Heard]:
        """Until it has heard so many messages. All that it has heard."""
        await until(lambda: len(self.heard) >= count, f"{count} messages are heard", DEADLINE_S)
        return self.heard

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await self._pubsub.aclose()


@dataclass
class Scene:
    path: Path
    redis_port: int
    cluster: Cluster
    old: Any  # redis.Redis, whose types leave open which kind of client it is
    new: Any
    _listeners: list[Listener] = field(default_factory=list)
    _names: Iterator[int] = field(default_factory=itertools.count)

    @property
    def urls(self) -> tuple[str, str]:
        return f"redis://127.0.0.1:{self.redis_port}", self.cluster.url

    async def listen(self, client: redis.Redis, pattern: bytes = b"*") -> Listener:
        self._listeners.append(await Listener(client).start(pattern))
        return self._listeners[-1]

    @asynccontextmanager
    async def publishing(self, channel: str) -> AsyncIterator[dict[bytes, tuple[datetime, datetime]]]:
        """Clients publish on both sides, as fast as they can. Gives when each payload was published."""
        times: dict[bytes, tuple[datetime, datetime]] = {}
        is_over = False  # redis-py may ignore that its caller is cancelled

        async def publish(client: redis.Redis, side: bytes) -> None:
            for number in itertools.count():
                if is_over:
                    return
                begun, payload = datetime.now(UTC), b"%b %d" % (side, number)
                await client.publish(channel, payload)
                times[payload] = begun, datetime.now(UTC)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(publish(self.old, b"old"))
            tasks.create_task(publish(self.new, b"new"))
            try:
                yield times
            finally:
                is_over = True

    async def break_links(self, client: Any) -> None:
        """End all connections of bridges to that server."""
        for each in await client.client_list():
            if "riverbus-bridge" in each["name"]:
                await client.client_kill_filter(_id=each["id"])

    async def end_listeners(self) -> None:
        while self._listeners:
            await self._listeners.pop().stop()

    def plan(self, **changes: Any) -> Plan:
        """By default each bridge has a name of its own, so that it does not go on where another one ended."""
        redis_address, riverbus = map(parse_url, self.urls)
        name = f"test{next(self._names)}"
        return Plan(redis_address, riverbus, name, (b"*",), (), 0, quiet_s=600.0)._replace(**changes)

    @asynccontextmanager
    async def bridge(self, **changes: Any) -> AsyncIterator[Mirror]:
        """A bridge in this process, which mirrors now, and ends well."""
        mirror = Mirror(self.plan(**changes), "a test")
        work = asyncio.create_task(mirror.run())
        started = asyncio.create_task(mirror.started.wait())
        try:
            await asyncio.wait([work, started], return_when=asyncio.FIRST_COMPLETED, timeout=deadline(DEADLINE_S))
            if work.done():
                work.result()
            yield mirror
        finally:
            started.cancel()
            mirror.stop()
            async with within(DEADLINE_S):
                await work
