"""Channels, keys, groups and connections that come and go, while what lives at any time stays the same."""

from __future__ import annotations

import asyncio
from collections import Counter, deque

from riverbus.client.connection import encode_command
from tests.kit.cluster import Node
from tests.kit.waiting import pace

STEP_S = 0.1


def request(*words: object) -> bytes:
    return encode_command(*(str(word).encode() for word in words))


class Churn:
    """Each second `scale` times 300 channels, 200 keys, 3 groups and 9 connections come, and as many go."""

    def __init__(self, node: Node, scale: float = 1.0) -> None:
        self._node = node
        self._scale = scale
        self._due = Counter[str]()
        self.made = Counter[str]()
        self._streams: deque[str] = deque()
        self._guests: deque[asyncio.StreamWriter] = deque()

    async def run(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        reader, writer = await asyncio.open_connection("127.0.0.1", self._node.resp_port)
        reading = asyncio.ensure_future(self._drain(reader))
        ends, next_at, due = loop.time() + seconds, loop.time(), 0.0
        try:
            while loop.time() < ends:
                due += self._scale * STEP_S
                writer.write(b"".join(self._step(due)))
                await writer.drain()
                while self.made["connections"] < 9 * due:
                    await self._meet()
                next_at += STEP_S
                await pace(max(0.0, next_at - loop.time()))
        finally:
            writer.close()
            for guest in self._guests:
                guest.close()
            await asyncio.wait([reading])

    def _count(self, what: str, until: float) -> range:
        begin, self.made[what] = self.made[what], max(self.made[what], int(until))
        return range(begin, self.made[what])

    def _step(self, due: float) -> list[bytes]:
        commands = [request("PUBLISH", f"news:{n}:of-the-day", "x" * 100) for n in self._count("channels", 300 * due)]
        commands += [request("SET", f"session:{n}", "y" * 50, "EX", 10) for n in self._count("keys", 200 * due)]
        for n in self._count("groups", 3 * due):
            name = f"work:{n}"
            commands += [
                request("XGROUP", "CREATE", name, "workers", "$", "MKSTREAM"),
                request("XADD", name, "*", "job", n),
                request("XREADGROUP", "GROUP", "workers", "me", "STREAMS", name, ">"),
            ]
            self._streams.append(name)
            if len(self._streams) > 30:
                commands.append(request("DEL", self._streams.popleft()))
        return commands

    async def _meet(self) -> None:
        """One connection comes, which subscribes to a channel, one in ten also to a pattern; the oldest goes."""
        n = self.made["connections"]
        self.made["connections"] += 1
        _, writer = await asyncio.open_connection("127.0.0.1", self._node.resp_port)
        writer.write(request("SUBSCRIBE", f"guest:{n}"))
        if n % 10 == 0:
            writer.write(request("PSUBSCRIBE", f"guest:{n}:*"))
        self._guests.append(writer)
        if len(self._guests) > 50:
            self._guests.popleft().close()

    async def _drain(self, reader: asyncio.StreamReader) -> None:
        while data := await reader.read(1 << 20):
            self.made["errors"] += data.count(b"\r\n-")
