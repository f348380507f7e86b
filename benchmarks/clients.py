"""How many messages a second does a Python program publish and receive, and how much processor time does each cost it?

Riverbus' client against redis-py and nats-py, each at one server of its own kind, on asyncio as it comes, with messages
of 100 B. The program is a process of its own (`python -m benchmarks.clients NAME CASE PORT COUNT`). Its processor time
says what the client costs, whatever the server does. redis-py publishes by pipelines, nats-py by `publish` and `flush`.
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
from pathlib import Path
from typing import Any

from benchmarks.harness import (
    PEERS,
    BenchmarkError,
    Budget,
    Row,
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
MESSAGES = 30_000  # of one case
CASES = {
    "many": f"publish, {TOGETHER} in each call",
    "spread": f"publish, {TOGETHER} calls at once, each to another channel",
    "receive": "receive",
}
AGAINST = dict.fromkeys(CASES, "many") | {"receive": "receive"}  # the peers' case that each is compared with
CHILD_SECONDS_MAX = 60


def measure(budget: Budget) -> list[Row]:
    def figures(name: str, port: int) -> dict[str, float]:
        found: dict[str, float] = {}
        for case in CASES if name == "riverbus" else dict.fromkeys(AGAINST.values()):
            rate, microseconds = run_program(name, case, port, budget.scaled(MESSAGES))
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
            row = Row("clients", f"Python: {text}", "messages/s", name)
            row.details = {
                "CPU us": pairs.ours.get(f"{case} cost"),
                f"{name}'s CPU us": pairs.peers[name].get(f"{AGAINST[case]} cost"),
            }
            rows.append(pairs.fill(row, f"{case} rate", f"{AGAINST[case]} rate"))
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
    """Its port. It keeps nothing."""
    program = find_program("nats-server", "make peers")
    with scratch_directory() as directory:
        port, log = free_ports(1), directory / "log"
        with child([program, "-a", "127.0.0.1", "-p", str(port)], log) as process:
            wait_until(lambda: b"INFO" in _first_line(port), "nats-server", process, log)
            yield port


def _first_line(port: int) -> bytes:
    with socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
        return connection.makefile("rb").readline()


# --- the program that is measured -------------------------------------------------------------------------------------

Publish = Callable[[int], Awaitable[Any]]


@contextlib.asynccontextmanager
async def riverbus_client(port: int, case: str) -> AsyncIterator[tuple[Publish, Any]]:
    import riverbus

    async with riverbus.connect(f"redis://127.0.0.1:{port}") as bus:
        if case == "many":
            yield lambda size: bus.publish_many(CHANNEL, [PAYLOAD] * size), None
        elif case == "spread":
            names = [f"{CHANNEL}.{at}" for at in range(TOGETHER)]
            yield lambda size: asyncio.gather(*[bus.publish(name, PAYLOAD) for name in names[:size]]), None
        else:
            async with bus.subscribe(CHANNEL) as messages:
                yield _nothing, messages


@contextlib.asynccontextmanager
async def redis_client(port: int, case: str) -> AsyncIterator[tuple[Publish, Any]]:
    from redis.asyncio import Redis

    async with Redis(port=port) as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:

        async def publish(size: int) -> None:
            pipeline = client.pipeline(transaction=False)
            for _ in range(size):
                pipeline.publish(CHANNEL, PAYLOAD)
            await pipeline.execute()

        if case == "receive":
            await subscriber.subscribe(CHANNEL)
        yield publish, subscriber.listen()


@contextlib.asynccontextmanager
async def nats_client(port: int, case: str) -> AsyncIterator[tuple[Publish, Any]]:
    import nats  # type: ignore[import-not-found,unused-ignore]

    client = await nats.connect(f"nats://127.0.0.1:{port}")

    async def publish(size: int) -> None:
        for _ in range(size):
            await client.publish(CHANNEL, PAYLOAD)
        await client.flush()

    try:
        subscription = await client.subscribe(CHANNEL) if case == "receive" else None
        await client.flush()  # the server knows of it
        yield publish, None if subscription is None else subscription.messages
    finally:
        await client.close()


async def _nothing(size: int) -> None: ...


async def program(name: str, case: str, port: int, count: int) -> None:
    opened = {"riverbus": riverbus_client, REDIS: redis_client, NATS: nats_client}[name](port, case)
    async with opened as (publish, messages):
        if case == "receive":
            print("ready", flush=True)
            await anext(messages)
            count -= 1
        else:
            await publish(TOGETHER)
        started_at, used = time.perf_counter(), time.process_time()
        if case == "receive":
            left = count
            async for _ in messages:
                left -= 1
                if not left:
                    break
        else:
            for start in range(0, count, TOGETHER):
                await publish(min(TOGETHER, count - start))
        seconds, used = time.perf_counter() - started_at, time.process_time() - used
        print(json.dumps([count / seconds, used / count * 1e6]), flush=True)


if __name__ == "__main__":
    asyncio.run(program(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
