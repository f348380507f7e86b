"""Retry storms: every client's connection goes through a proxy that eats acknowledgements, a node is killed on the way,
and each publish has exactly one effect: numbered ones (the Python client's) and those under a key of their own.

The long form has a million publishes, and prints the figures.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import riverbus
from riverbus.client.connection import encode_command
from tests.kit.cluster import Cluster, running
from tests.kit.plugin import variation
from tests.kit.waiting import keep_up

pytestmark = pytest.mark.full

CHANNELS = [f"storm.{at}" for at in range(8)]
TRIES = 3  # of each key, on any nodes, whatever was answered


class AckEater:
    """Passes everything on to a node's port; now and then it eats an answer, and ends that connection.

    It counts bytes and not time. Otherwise it would eat every answer of a client that pauses between its tries.
    """

    def __init__(self, target: int, passed_bytes: int) -> None:
        self._passed_bytes = passed_bytes  # of answers, on average, between two that it eats
        self._target = target
        self._hungry_in = 0.0  # bytes
        self._tasks: set[asyncio.Task[None]] = set()
        self.eaten = 0
        self.port = 0
        self.server: asyncio.Server | None = None

    async def start(self) -> None:
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self.server.sockets[0].getsockname()[1]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            node_reader, node_writer = await asyncio.open_connection("127.0.0.1", self._target)
        except OSError:
            writer.close()
            return
        up = asyncio.create_task(self._pass(reader, node_writer))
        down = asyncio.create_task(self._pass_answers(node_reader, writer))
        self._tasks |= {up, down}
        await asyncio.wait([up, down], return_when=asyncio.FIRST_COMPLETED)
        for end in (writer, node_writer):
            end.transport.abort()
        await asyncio.wait([up, down])
        self._tasks -= {up, down}

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65_536):
                writer.write(data)
                await writer.drain()
        except OSError:
            return

    async def _pass_answers(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65_536):
                if self._hungry_in <= 0 and not data.startswith(b"%"):  # HELLO's answer has no taste
                    self._hungry_in = self._passed_bytes * random.uniform(0.5, 1.5)
                    self.eaten += 1
                    return
                self._hungry_in -= len(data)
                writer.write(data)
                await writer.drain()
        except OSError:
            return

    async def close(self) -> None:
        if self.server is not None:
            self.server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


@asynccontextmanager
async def eating(cluster: Cluster, passed_bytes: int) -> AsyncIterator[list[AckEater]]:
    eaters = [AckEater(node.resp_port, passed_bytes) for node in cluster.nodes]
    for eater in eaters:
        await eater.start()
    try:
        yield eaters
    finally:
        for eater in eaters:
            await eater.close()


async def publish_numbered(bus: riverbus.Bus, count: int) -> dict[tuple[str, riverbus.MessageId], bytes]:
    """What was acknowledged, by channel and id."""
    acknowledged = {}

    async def publish(at: int) -> None:
        channel, payload = CHANNELS[at % len(CHANNELS)], b"n%d" % at
        acknowledged[channel, await bus.publish(channel, payload)] = payload

    for start in range(0, count, 500):
        await asyncio.gather(*(publish(at) for at in range(start, min(count, start + 500))))
    return acknowledged


async def publish_keyed(ports: list[int], count: int) -> int:
    """Each key `TRIES` times, as a client that never looks at an answer. How many answers there were."""
    answers = 0
    for start in range(0, count, 100):
        for _ in range(TRIES):
            answers += await _send_all(random.choice(ports), range(start, min(count, start + 100)))
    return answers


async def _send_all(port: int, numbers: range) -> int:
    answers = 0
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return 0
    try:
        for at in numbers:
            channel = CHANNELS[at % len(CHANNELS)].encode()
            writer.write(encode_command(b"BUS.PUBLISH", channel, b"k%d" % at, b"KEY", b"key-%d" % at))
        async with asyncio.timeout(3):
            while answers < len(numbers) and (line := await reader.readline()):
                answers += line.startswith((b"$", b"-"))
    except OSError, TimeoutError:
        pass
    finally:
        writer.transport.abort()
    return answers


async def kill_one(cluster: Cluster) -> None:
    leader = await cluster.busiest_leader()
    await leader.kill()
    await keep_up("the outage", 0.5)
    await leader.start()
    await leader.wait_ready()


@pytest.mark.parametrize(
    ("numbered", "keys", "passed_bytes"),
    [
        pytest.param(6_000, 500, 10_000, id="short"),
        pytest.param(980_000, 20_000, 200_000, id="long", marks=[pytest.mark.long, pytest.mark.timeout(3600)]),
    ],
)
@pytest.mark.parametrize("shards", [variation(1), 4])
async def test_each_publish_has_one_effect_when_acknowledgements_are_eaten(
    numbered: int, keys: int, passed_bytes: int, shards: int, tmp_path: Path
) -> None:
    async with running(tmp_path, shards=shards) as cluster, eating(cluster, passed_bytes) as eaters:
        url = "redis://" + ",".join(f"127.0.0.1:{eater.port}" for eater in eaters)
        async with riverbus.connect(url, deadline=60) as bus:
            begun = asyncio.get_running_loop().time()
            killing = asyncio.create_task(kill_one(cluster))
            keyed = asyncio.create_task(publish_keyed([eater.port for eater in eaters], keys))
            acknowledged = await publish_numbered(bus, numbered)
            answers = await keyed
            await killing
            seconds = asyncio.get_running_loop().time() - begun
        await _send_in_peace(cluster, keys)  # once more: whichever of the keys never arrived
        found: Counter[bytes] = Counter()
        async with cluster.connect() as bus:
            for channel in CHANNELS:
                for message in await bus.history(channel):
                    found[message.payload] += 1
                    assert acknowledged.get((channel, message.id), message.payload) == message.payload
        wanted = {b"n%d" % at for at in range(numbered)} | {b"k%d" % at for at in range(keys)}
        assert found.keys() == wanted
        twice = {payload: count for payload, count in found.items() if count != 1}
        assert not twice, f"{len(twice)} had more than one effect, such as {next(iter(twice.items()))}"
        eaten = sum(eater.eaten for eater in eaters)
        assert eaten >= 3
        print(
            f"\nretry storm: {numbered} numbered and {keys} keyed publishes (each key {TRIES} times, {answers}"
            f" answers seen), {eaten} answers eaten with their connections, 1 node killed, {seconds:.0f} s:"
            " one effect each"
        )


async def _send_in_peace(cluster: Cluster, keys: int) -> None:
    async with cluster.connect() as bus:
        for start in range(0, keys, 200):
            await asyncio.gather(
                *(
                    bus.publish(CHANNELS[at % len(CHANNELS)], b"k%d" % at, key=f"key-{at}")
                    for at in range(start, min(keys, start + 200))
                )
            )
