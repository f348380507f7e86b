"""The loads of answers.py: models that keep their own pace, our Python writers, and readers over HTTP.

A token's delay counts from when it was due, so a writer that holds up its model can't hide that.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing, suppress

import riverbus
from benchmarks.application_loads import STREAM_PATH
from benchmarks.harness import BenchmarkError, process_seconds
from benchmarks.peers import Cluster

TOKENS_PER_S = 100
_LOAD_S_MAX = 120
_OPENED_TOGETHER = 200
_NUMBER = re.compile(rb'"number":(\d+)')


class TokenReader(asyncio.Protocol):
    """Follows a stream by server-sent events. It parses them afterwards, for it shares the cores with the nodes."""

    def __init__(self) -> None:
        self.has_begun, self.has_ended = asyncio.Event(), asyncio.Event()
        self._chunks: list[tuple[float, bytes]] = []

    def data_received(self, data: bytes) -> None:
        self._chunks.append((time.monotonic(), data))
        self.has_begun.set()
        if b"streamClosed" in data:
            self.has_ended.set()

    def connection_lost(self, error: Exception | None) -> None:
        self.has_ended.set()

    def delays(self, due: list[float]) -> list[float]:
        """Raises BenchmarkError unless each token has come once and in order."""
        arrivals: list[tuple[int, float]] = []
        rest = b""
        for arrived_at, data in self._chunks:
            lines, _, rest = (rest + data).rpartition(b"\n")
            arrivals += [(int(number), arrived_at) for number in _NUMBER.findall(lines)]
        if [number for number, _ in arrivals] != list(range(len(due))):
            raise BenchmarkError(f"a reader got {len(arrivals)} tokens, and not the {len(due)} that were written")
        return [arrived_at - due[number] for number, arrived_at in arrivals]


def _connect(port: int) -> riverbus.Bus:
    return riverbus.connect(f"redis://127.0.0.1:{port}")


def _schedule(begins_at: float, rate: int, seconds: float) -> list[float]:
    return [begins_at + number / rate for number in range(round(rate * seconds))]


async def _generate(add: Callable[[object], Awaitable[object]], due: list[float]) -> None:
    for number, due_at in enumerate(due):
        if (early_s := due_at - time.monotonic()) > 0:
            await asyncio.sleep(early_s)
        await add({"text": " token", "number": number})


async def p99_seconds(nodes: list[Cluster], method: str, count: int, seconds: float) -> float:
    """Writes answers at all nodes by this method of the writer, each to a reader at the next node."""

    async def answer(at: int) -> tuple[TokenReader, list[float]]:
        name, port = secrets.token_hex(8), nodes[(at + 1) % len(nodes)].pages
        async with buses[at % len(nodes)].stream(name).writer() as writer:
            transport, reader = await asyncio.get_running_loop().create_connection(TokenReader, "127.0.0.1", port)
            stack.callback(transport.abort)
            transport.write(f"GET {STREAM_PATH}{name}?offset=-1&live=sse HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
            await reader.has_begun.wait()
            await all_ready.wait()
            due = _schedule(time.monotonic() + 0.2 * at / count, TOKENS_PER_S, seconds)  # models are not in step
            await _generate(getattr(writer, method), due)
        await reader.has_ended.wait()
        return reader, due

    all_ready = asyncio.Barrier(count)
    async with asyncio.timeout(_LOAD_S_MAX), AsyncExitStack() as stack:
        buses = [await stack.enter_async_context(_connect(node.leader)) for node in nodes]
        answers = await asyncio.gather(*map(answer, range(count)))
    delays = sorted(delay for reader, due in answers for delay in reader.delays(due))
    return delays[len(delays) * 99 // 100]


async def waiting_cores(nodes: list[Cluster], count: int, seconds: float) -> float:
    """Returns the most that one backend's open, silent answers add to a node, in cores."""

    async def answer(at: int) -> None:
        await opening.acquire()
        async with bus.stream(f"waiting/{at}").writer() as writer:
            await writer.write({"tool": "search"})
            opening.release()
            await all_open.wait()
            await is_measured.wait()
            await opening.acquire()
        opening.release()

    opening, all_open, is_measured = asyncio.Semaphore(_OPENED_TOGETHER), asyncio.Barrier(count + 1), asyncio.Event()
    async with asyncio.timeout(_LOAD_S_MAX), _connect(nodes[0].leader) as bus, asyncio.TaskGroup() as tasks:
        idle = await _cores(nodes, seconds / 2)
        for at in range(count):
            tasks.create_task(answer(at))
        await all_open.wait()
        await asyncio.sleep(seconds / 2)  # the nodes finish the work of opening
        waiting = await _cores(nodes, seconds)
        is_measured.set()
    return max(0.0, *(after - before for before, after in zip(idle, waiting, strict=True)))


async def _cores(nodes: list[Cluster], seconds: float) -> list[float]:
    before = [process_seconds(node.pid) for node in nodes]
    await asyncio.sleep(seconds)
    return [(process_seconds(node.pid) - spent) / seconds for node, spent in zip(nodes, before, strict=True)]


async def distant_seconds(node: Cluster, rate: int, seconds: float, round_trip_s: float) -> float:
    """Returns how long an answer takes from its take to its end, through a relay that delays both directions."""

    async def forward(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with closing(sink), suppress(ConnectionError):
            while data := await source.read(65536):
                await asyncio.sleep(round_trip_s / 2)
                sink.write(data)

    async def relay(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection("127.0.0.1", node.leader)
        tasks.create_task(forward(from_client, to_node))
        tasks.create_task(forward(from_node, to_client))

    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    async with asyncio.timeout(_LOAD_S_MAX), server, asyncio.TaskGroup() as tasks, _connect(port) as bus:
        began = time.monotonic()
        async with bus.stream("distant").writer() as writer:
            await _generate(writer.append, _schedule(time.monotonic(), rate, seconds))
        return time.monotonic() - began
