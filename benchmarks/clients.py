"""How many messages a second does a Python program publish and receive, and how much processor time does each cost it?

Riverbus' client against redis-py and nats-py, each at one server of its own kind, on asyncio as it comes, with messages
of 100 B. The program is a process of its own (`python -m benchmarks.clients NAME CASE PORT COUNT`). Its processor time
says what the client costs, whatever the server does. "The Python client" in docs/benchmarks/README.md has the calls.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.harness import (
    PEERS,
    BenchmarkError,
    Budget,
    Row,
    Sample,
    child,
    find_program,
    free_ports,
    interleave,
    scratch_directory,
    wait_until,
)
from benchmarks.peers import CHANNEL, redis_server, riverbus_node

REDIS, NATS = "redis-py", "nats-py"
PACKAGES = PEERS.parent / "python"  # nats-py, by `make peers`
PAYLOAD = b"x" * 100
TOGETHER = 256  # messages that are published at once, and all answered before the next ones
CHANNELS = [f"{CHANNEL}.{at}" for at in range(TOGETHER)]
MESSAGES = {"many": 30_000, "spread": 10_000, "receive": 30_000}
CASES = {
    "many": f"publishes batches of {TOGETHER} messages",
    "spread": f"runs {TOGETHER} concurrent publishes, each to a different channel",
    "receive": "receives messages",
}
CHILD_SECONDS_MAX = 60


def measure(budget: Budget) -> list[Row]:
    def figures(name: str, port: int) -> dict[str, float]:
        found = Sample()
        for case in CASES:
            with found.period():
                rate, microseconds = run_program(name, case, port, budget.scaled(MESSAGES[case]))
                found |= {f"{case} rate": rate, f"{case} cost": microseconds}
        return found

    def peer(name: str) -> dict[str, float]:
        if name == NATS and not PACKAGES.exists():
            raise BenchmarkError(f"{NATS} is not on this machine: `make peers`")
        with redis_server() if name == REDIS else nats_server() as port:
            return figures(name, port)

    def ours() -> dict[str, float]:
        with riverbus_node() as node:
            return figures("riverbus", node.leader)

    pairs = interleave(ours, peer, (REDIS, NATS), budget)
    rows = []
    for case, text in CASES.items():
        for name in pairs.peers:
            row = Row("clients", f"A Python program {text}", "messages/s", name, case)
            row.details = {
                "CPU us": pairs.ours.get(f"{case} cost"),
                f"{name}'s CPU us": pairs.peers[name].get(f"{case} cost"),
            }
            rows.append(pairs.fill(row, f"{case} rate"))
    return rows


def run_program(name: str, case: str, port: int, count: int) -> tuple[float, float]:
    """Messages a second, and microseconds of processor time for each."""
    command = [sys.executable, "-m", "benchmarks.clients", name, case, str(port), str(count)]
    environment = os.environ | {"PYTHONPATH": f"{Path(__file__).parents[1]}{os.pathsep}{PACKAGES}"}
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as program:
        try:
            if case == "receive":
                assert program.stdout is not None
                if program.stdout.readline() == "ready\n":
                    pour(name, port, count)
            output, errors = program.communicate(timeout=CHILD_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            program.kill()
            raise BenchmarkError(f"{name} did not end: {case}") from None
    if program.returncode:
        raise BenchmarkError(f"{name}, {case}: {errors.strip()[-300:]}")
    rate, microseconds = json.loads(output)
    return rate, microseconds


def pour(name: str, port: int, count: int) -> None:
    """Publish from here, without a client library. What the program has not read waits at the server."""
    subject = CHANNEL.encode()
    one = b"PUB %b %d\r\n%b\r\n" if name == NATS else b"*3\r\n$7\r\nPUBLISH\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
    values = (subject, len(PAYLOAD), PAYLOAD) if name == NATS else (len(subject), subject, len(PAYLOAD), PAYLOAD)
    with socket.create_connection(("127.0.0.1", port), timeout=CHILD_SECONDS_MAX) as connection:
        stream = connection.makefile("rwb")
        if name == NATS:
            stream.readline()
            stream.write(b'CONNECT {"verbose":false}\r\n')
        for start in range(0, count, 1000):
            size = min(1000, count - start)
            stream.write(one % values * size + (b"PING\r\n" if name == NATS else b""))
            stream.flush()
            for _ in range(1 if name == NATS else size):
                stream.readline()


@contextlib.contextmanager
def nats_server() -> Iterator[int]:
    """Runs one server with JetStream, and yields its port."""
    program = find_program("nats-server", "make peers")
    with scratch_directory() as directory:
        port, log = free_ports(1), directory / "log"
        with child([program, "-a", "127.0.0.1", "-p", str(port), "-js", "-sd", str(directory)], log) as process:
            wait_until(lambda: b"INFO" in _first_line(port), "nats-server", process, log)
            yield port


def _first_line(port: int) -> bytes:
    with socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
        return connection.makefile("rb").readline()


# --- the program that is measured -------------------------------------------------------------------------------------

Work = Callable[[int], Awaitable[Any]]  # publishes or receives so many messages


def _single_calls(publish: Callable[[str, bytes], Awaitable[Any]]) -> Work:
    return lambda size: asyncio.gather(*[publish(channel, PAYLOAD) for channel in CHANNELS[:size]])


async def _receive(messages: AsyncIterator[Any], count: int) -> None:
    for _ in range(count):
        await anext(messages)


@contextlib.asynccontextmanager
async def riverbus_client(port: int, case: str) -> AsyncIterator[Work]:
    import riverbus

    async with riverbus.connect(f"redis://127.0.0.1:{port}") as bus:
        if case == "many":
            yield lambda size: bus.publish_many(CHANNEL, [PAYLOAD] * size)
        elif case == "spread":
            yield _single_calls(bus.publish)
        else:
            async with bus.subscribe(CHANNEL) as messages:
                yield partial(_receive, messages)


@contextlib.asynccontextmanager
async def redis_client(port: int, case: str) -> AsyncIterator[Work]:
    from redis.asyncio import Redis

    async def publish_many(size: int) -> None:
        pipeline = client.pipeline(transaction=False)
        for _ in range(size):
            pipeline.publish(CHANNEL, PAYLOAD)
        await pipeline.execute()

    # Each call in flight takes a connection. A socket timeout would cost a task for each send.
    async with Redis(host="127.0.0.1", port=port, max_connections=TOGETHER, socket_timeout=None) as client:
        if case == "many":
            yield publish_many
        elif case == "spread":
            yield _single_calls(client.publish)
        else:
            async with client.pubsub() as subscriber:
                await subscriber.subscribe(CHANNEL)
                messages = subscriber.listen()
                await anext(messages)  # the confirmation
                yield partial(_receive, messages)


@contextlib.asynccontextmanager
async def nats_client(port: int, case: str) -> AsyncIterator[Work]:
    import nats  # type: ignore[import-not-found,unused-ignore]

    async def publish_many(size: int) -> None:
        for _ in range(size):
            await client.publish(CHANNEL, PAYLOAD)
        await client.flush()

    async with await nats.connect(f"nats://127.0.0.1:{port}") as client:
        if case == "many":
            yield publish_many
        elif case == "spread":
            jetstream = client.jetstream()  # core NATS acknowledges no publish
            await jetstream.add_stream(name="BENCH", subjects=[f"{CHANNEL}.*"])
            yield _single_calls(jetstream.publish)
        else:
            counter = _CallbackCounter()
            await client.subscribe(CHANNEL, cb=counter.on_message)
            await client.flush()  # the server knows of it
            yield counter.receive


class _CallbackCounter:
    """Receives by nats-py's callback. Its iterator starts a task for each message, and is several times slower."""

    def __init__(self) -> None:
        self._awaited = 0
        self._is_awaited = asyncio.Event()
        self._has_all = asyncio.Event()

    async def on_message(self, _: object) -> None:
        if not self._awaited:  # none is handled before the clock runs
            await self._is_awaited.wait()
        self._awaited -= 1
        if not self._awaited:
            self._is_awaited.clear()
            self._has_all.set()

    async def receive(self, count: int) -> None:
        self._awaited = count
        self._has_all.clear()
        self._is_awaited.set()
        await self._has_all.wait()


async def program(name: str, case: str, port: int, count: int) -> None:
    opened = {"riverbus": riverbus_client, REDIS: redis_client, NATS: nats_client}[name](port, case)
    async with opened as work:
        if case == "receive":
            print("ready", flush=True)
            await work(1)
            count -= 1
        else:
            await work(TOGETHER)
        step = count if case == "receive" else TOGETHER
        started_at, used = time.perf_counter(), time.process_time()
        for start in range(0, count, step):
            await work(min(step, count - start))
        seconds, used = time.perf_counter() - started_at, time.process_time() - used
        print(json.dumps([count / seconds, used / count * 1e6]), flush=True)


if __name__ == "__main__":
    asyncio.run(program(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
