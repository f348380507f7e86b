"""Publishers and subscribers move from Redis to Riverbus one by one, under load, and a bridge is killed on the way.

The long form runs it with 5,000 messages a second, and prints the bridge's own report with the delays.
"""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from typing import Any

import pytest
import redis.asyncio as redis

from tests.bridge.scene import DEADLINE_S, Listener, Scene
from tests.kit.deadlines import within
from tests.kit.launcher import launch
from tests.kit.plugin import variation
from tests.kit.processes import PROGRAM, environment
from tests.kit.waiting import pace, until

pytestmark = pytest.mark.needs("redis-server")

PAIRS = 10
BATCH_S = 0.02
RENEWED_REPORTS = 6  # in this time the first bridge has said that it still works, after the second one has connected


class Publisher:
    """Numbers its messages, on a channel of its own."""

    def __init__(self, client: redis.Redis, name: str) -> None:
        self.client = client
        self.name = name
        self.count = 0
        self.is_over = False
        self._between_batches = asyncio.Lock()

    async def move(self, client: redis.Redis, subscriber: Listener) -> None:
        """As a program that starts again: what it has published arrives before it goes on at the other side."""
        async with self._between_batches:
            last = self.name.encode(), b"%d" % (self.count - 1)
            await until(lambda: last in subscriber.heard[-100:], "the last message", DEADLINE_S)
            self.client = client

    async def run(self, rate: int) -> None:
        loop = asyncio.get_running_loop()
        at = loop.time()
        while not self.is_over:
            async with self._between_batches, self.client.pipeline(transaction=False) as pipeline:
                for _ in range(int(rate * BATCH_S / PAIRS)):
                    pipeline.publish(self.name, f"{self.count}")
                    self.count += 1
                await pipeline.execute()
            at = max(at + BATCH_S, loop.time() - 1.0)
            await pace(at - loop.time())


@asynccontextmanager
async def bridge(there: Scene, name: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """`riverbus bridge`, which has made its first report."""
    process = await launch(
        *(*PROGRAM, "bridge", *there.urls, "--name", name, "--every", "200ms", "--json"),
        stdout=asyncio.subprocess.PIPE,
        env=environment(),
    )
    try:
        await next_report(process)
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def next_report(process: asyncio.subprocess.Process) -> dict[str, Any]:
    assert process.stdout is not None
    async with within(DEADLINE_S):
        line = await process.stdout.readline()
    assert line, f"the bridge ended with code {process.returncode}"
    found: dict[str, Any] = json.loads(line)
    return found


async def end(process: asyncio.subprocess.Process) -> dict[str, Any]:
    """Stop it, and return its last report."""
    process.send_signal(signal.SIGTERM)
    while not (report := await next_report(process))["is_last"]:
        pass
    assert await process.wait() == (0 if report["is_clean"] else 1)
    return report


class Move:
    """Ten publishers and ten subscribers, of which each one moves when it is told."""

    def __init__(self, there: Scene, is_long: bool) -> None:
        self.there = there
        self.rate = 5000 if is_long else 1000  # messages a second, of all publishers together
        self.publishers = [Publisher(there.old, f"move.{number}") for number in range(PAIRS)]
        self.sessions: list[list[Listener]] = []  # of each subscriber: at Redis, then at Riverbus

    async def __aenter__(self) -> Move:
        for publisher in self.publishers:
            self.sessions.append([await self.there.listen(self.there.old, publisher.name.encode())])
        self._tasks = [asyncio.create_task(publisher.run(self.rate)) for publisher in self.publishers]
        return self

    async def __aexit__(self, *_: object) -> None:
        for publisher in self.publishers:
            publisher.is_over = True
        await asyncio.gather(*self._tasks)

    async def move(self, number: int) -> None:
        """Moves a subscriber and a publisher. The old subscriber stays until it hears the new one's first message."""
        publisher, sessions = self.publishers[number], self.sessions[number]
        sessions.append(await self.there.listen(self.there.new, publisher.name.encode()))
        await sessions[1].wait(10)
        await until(lambda: sessions[1].heard[0] in sessions[0].heard, "the subscribers overlap", DEADLINE_S)
        await sessions[0].stop()
        await self.publishers[-1 - number].move(self.there.new, self.sessions[-1 - number][-1])

    async def check(self, may_repeat: bool) -> None:
        """Every subscriber has heard every message, each session in order."""
        for publisher, sessions in zip(self.publishers, self.sessions, strict=True):
            last = b"%d" % (publisher.count - 1)
            newest = sessions[-1].heard
            await until(lambda: last in {payload for _, payload in newest[-100:]}, "the last message", DEADLINE_S)  # noqa: B023
            heard = [[int(payload) for _, payload in session.heard] for session in sessions]
            assert set().union(*heard) == set(range(publisher.count)), publisher.name
            if not may_repeat:
                assert all(after == before + 1 for each in heard for before, after in pairwise(each)), publisher.name


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_clients_move_one_by_one_and_lose_nothing(there: Scene, is_long: bool) -> None:
    async with bridge(there, "moving") as process:
        async with Move(there, is_long) as moving:
            for number in range(PAIRS):
                await pace(2.0 if is_long else 0.1)
                await moving.move(number)
        await moving.check(may_repeat=False)
        report = await end(process)
    if is_long:
        print(*(f"{way}: {report[way]}" for way in ("to_riverbus", "to_redis")), sep="\n")
    assert report["is_clean"], [report[key] for key in ("to_riverbus", "to_redis", "blind")]
    assert report["to_riverbus"]["mirrored"] + report["to_redis"]["mirrored"] == sum(
        publisher.count for publisher in moving.publishers
    )


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_a_bridge_is_killed_and_the_waiting_one_publishes_what_it_left(there: Scene, is_long: bool) -> None:
    async with bridge(there, "killed") as first, bridge(there, "killed") as second:
        async with Move(there, is_long) as moving:
            await moving.move(0)
            for _ in range(RENEWED_REPORTS):
                await next_report(second)
            first.kill()
            while (await next_report(second))["problems"]:
                pass
            await moving.move(1)
        await moving.check(may_repeat=True)
        report = await end(second)
    assert report["is_clean"], [report[key] for key in ("to_riverbus", "to_redis", "blind")]
