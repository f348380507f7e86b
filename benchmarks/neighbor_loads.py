"""The clients of neighbors.py: a quiet app, and the floods of a second app.

A flood runs in a process of its own, as `python -m benchmarks.neighbor_loads NAME HTTP_PORT REDIS_PORT CA`. It repeats
requests that were signed once and parses no events, so that it needs far less CPU time than the node.
"""

from __future__ import annotations

import asyncio
import json
import re
import ssl
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import md5
from itertools import cycle
from typing import NamedTuple, cast

import uvloop

import riverbus
from riverbus import limits, system
from riverbus.contrib.pusher import App
from riverbus.core.pusher.signatures import sign

QUIET, LOUD = "1", "2"
USER, PASSWORD = "backend", "of-this-measurement-only"
QUIET_EVENTS_PER_S = 100
QUIET_SUBSCRIBERS = 5
FLOOD_SECONDS_MAX = 90  # a flood ends by itself after this time
_PATIENCE_S = 15
_OPENING_MAX = 50
_MARK = re.compile(rb"#(\d+)#")
_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)
_UPGRADE = (
    "GET /app/{}?protocol=7 HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)

type Link = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def key_of(app_id: str) -> str:
    return f"key-{app_id}"


def secret_of(app_id: str) -> str:
    return f"the-secret-of-this-measurement-{app_id}"


def request(app_id: str, channels: Sequence[str], data: str) -> bytes:
    """Returns a signed request that publishes one event."""
    body, path = json.dumps({"name": "e", "channels": channels, "data": data}).encode(), f"/apps/{app_id}/events"
    digest = md5(body, usedforsecurity=False).hexdigest()
    query = f"auth_key={key_of(app_id)}&auth_timestamp={int(time.time())}&auth_version=1.0&body_md5={digest}"
    query += f"&auth_signature={sign(secret_of(app_id), f'POST\n{path}\n{query}')}"
    return f"POST {path}?{query} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body


def _frame(event: str, data: object, **more: str) -> bytes:
    """Returns a client's text frame, masked with zeros."""
    text = json.dumps({"event": event, "data": data, **more}).encode()
    length = bytes([0x80 | len(text)]) if len(text) < 126 else b"\xfe" + len(text).to_bytes(2)
    return b"\x81" + length + bytes(4) + text


class _Sink(asyncio.Protocol):
    def __init__(self, on_data: Callable[[bytes], object]) -> None:
        self._on_data = on_data

    def data_received(self, data: bytes) -> None:
        self._on_data(data)


class Clients:
    """Opens connections to a node, and counts the statuses of their requests. Status 0 is a lost connection."""

    def __init__(self, http_port: int, redis_port: int, ca: str) -> None:
        self.redis_port = redis_port
        self.tls = ssl.create_default_context(cafile=ca) if ca else None
        self.statuses = Counter[int]()
        self._port = http_port
        self._opening = asyncio.Semaphore(_OPENING_MAX)
        self._writers: list[asyncio.StreamWriter] = []

    async def connect(self) -> Link:
        async with self._opening:
            reader, writer = await asyncio.open_connection("127.0.0.1", self._port, ssl=self.tls)
        self._writers.append(writer)
        return reader, writer

    async def connect_many(self, count: int) -> list[Link]:
        return await asyncio.gather(*[self.connect() for _ in range(count)])

    def close(self) -> None:
        for writer in self._writers:
            writer.transport.abort()

    async def subscribe(self, app_id: str, channel: str, on_data: Callable[[bytes], object] = len) -> asyncio.Transport:
        reader, writer = await self.connect()
        writer.write(_UPGRADE.format(key_of(app_id)).encode())
        await reader.readuntil(b"socket_id")
        socket_id = re.findall(r"\d+\.\d+", (await reader.readuntil(b",")).decode())[0]
        auth = f"{key_of(app_id)}:{sign(secret_of(app_id), f'{socket_id}:{channel}')}"
        writer.write(_frame("pusher:subscribe", {"channel": channel, "auth": auth}))
        await reader.readuntil(b"subscription_succeeded")
        writer.transport.set_protocol(_Sink(on_data))
        return cast("asyncio.Transport", writer.transport)

    async def post(self, link: Link, data: bytes) -> bool:
        """Sends a request and reads its response. Returns whether the connection can be used again."""
        reader, writer = link
        try:
            writer.write(data)
            head = await reader.readuntil(b"\r\n\r\n")
            await reader.readexactly(int(_LENGTH.findall(head)[0]))
        except OSError, RuntimeError, asyncio.IncompleteReadError:
            head = b"HTTP/1.1 000 connection: close"
        self.statuses[int(head[9:12])] += 1
        if is_closed := b"connection: close" in head.lower():
            writer.transport.abort()
        return not is_closed

    async def post_all(self, requests: Iterator[bytes], links: Sequence[Link], seconds: float) -> None:
        """Sends requests for `seconds`, each as soon as its connection has the previous response."""
        until = time.monotonic() + seconds

        async def post_on(link: Link) -> None:
            while time.monotonic() < until:
                if not await self.post(link, next(requests)):
                    link = await self.connect()

        await asyncio.gather(*map(post_on, links))


class Experience(NamedTuple):
    delays_ms: list[float]  # from the time at which an event was due until a subscriber had it, sorted
    errors: int  # failed requests, and deliveries that never came


async def quiet_app(clients: Clients, seconds: float) -> Experience:
    """Sends events at a fixed rate. An event opens another connection if all of the backend's are busy."""
    count = int(seconds * QUIET_EVENTS_PER_S)
    due: list[float] = []
    delays_ms: list[float] = []
    has_all = asyncio.Event()

    def on_data(data: bytes) -> None:
        delays_ms.extend([1000 * (time.monotonic() - due[int(number)]) for number in _MARK.findall(data)])
        if len(delays_ms) == count * QUIET_SUBSCRIBERS:
            has_all.set()

    async def send(number: int) -> None:
        link = idle.pop() if idle else await clients.connect()
        if await clients.post(link, request(QUIET, ["news"], f"#{number}#")):
            idle.append(link)

    await asyncio.gather(*[clients.subscribe(QUIET, "news", on_data) for _ in range(QUIET_SUBSCRIBERS)])
    idle = await clients.connect_many(10)
    began = time.monotonic()
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds + _PATIENCE_S), asyncio.TaskGroup() as tasks:
            for number in range(count):
                due.append(began + number / QUIET_EVENTS_PER_S)
                await asyncio.sleep(due[-1] - time.monotonic())
                tasks.create_task(send(number))
        async with asyncio.timeout(_PATIENCE_S if clients.statuses[200] == count else 1):
            await has_all.wait()
    clients.close()
    return Experience(sorted(delays_ms), count - clients.statuses[200] + count * QUIET_SUBSCRIBERS - len(delays_ms))


# --- floods. Each prints a line when its load begins ------------------------------------------------------------------


async def _requests(connections: int, channels: int, size: int, clients: Clients) -> None:
    names = [f"flood-{number}" for number in range(channels)]
    links = await clients.connect_many(connections)
    print("flooding", flush=True)
    await clients.post_all(cycle([request(LOUD, names, "x" * size)]), links, FLOOD_SECONDS_MAX)


async def _fan_out(connections: int, subscribers: int, clients: Clients) -> None:
    """Alternates between two channels, because the node delivers consecutive events of one channel together."""
    names = ["flood-0", "flood-1"]
    await asyncio.gather(*[clients.subscribe(LOUD, names[number % 2]) for number in range(subscribers)])
    links = await clients.connect_many(connections)
    print("flooding", flush=True)
    await clients.post_all(cycle([request(LOUD, [name], "x" * 1000) for name in names]), links, FLOOD_SECONDS_MAX)


async def _client_events(connections: int, room: int, clients: Clients) -> None:
    names = [f"private-room-{number // room}" for number in range(connections)]
    transports = await asyncio.gather(*[clients.subscribe(LOUD, name) for name in names])
    bursts = [50 * _frame("client-moved", "x" * 100, channel=name) for name in names]
    print("flooding", flush=True)
    for _ in range(FLOOD_SECONDS_MAX * 4):
        for transport, burst in zip(transports, bursts, strict=True):
            if not transport.is_closing() and not transport.get_write_buffer_size():
                transport.write(burst)
        await asyncio.sleep(0.25)


async def _triggers(tasks: int, size: int, clients: Clients) -> None:
    app, until = App(key_of(LOUD), secret_of(LOUD), prefix=f"{LOUD}:"), time.monotonic() + FLOOD_SECONDS_MAX
    url = f"{'rediss' if clients.tls else 'redis'}://{USER}:{PASSWORD}@127.0.0.1:{clients.redis_port}"

    async def trigger(number: int) -> None:
        while time.monotonic() < until:
            await app.trigger(bus, f"flood-{number % 100}", "e", "x" * size)

    async with riverbus.connect(url, tls=clients.tls) as bus:
        print("flooding", flush=True)
        await asyncio.gather(*map(trigger, range(tasks)))


class Flood(NamedTuple):
    text: str
    run: Callable[[Clients], Awaitable[None]]


_LARGE = limits.WEB_EVENT_BYTES_MAX
FLOODS = {
    "http": Flood("2,000 connections post small events", partial(_requests, 2000, 1, 100)),
    "channels": Flood("500 connections post events to 100 channels each", partial(_requests, 500, 100, 100)),
    "client-events": Flood("2,000 WebSockets send client events in rooms of 10", partial(_client_events, 2000, 10)),
    "fan-out": Flood("500 connections post events to 4,000 WebSockets", partial(_fan_out, 500, 4000)),
    "large": Flood("500 connections post events of 10 KiB to 10 channels each", partial(_requests, 500, 10, _LARGE)),
    "trigger": Flood("2,000 tasks send events of 1 kB with `App.trigger`", partial(_triggers, 2000, 1000)),
}


async def _flood(name: str, http_port: str, redis_port: str, ca: str) -> None:
    await FLOODS[name].run(Clients(int(http_port), int(redis_port), ca))


if __name__ == "__main__":
    system.allow_open_files(10_000)
    uvloop.run(_flood(*sys.argv[1:]))
