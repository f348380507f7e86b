"""Clients that break the protocol, send too much, go silent, never read, or come by the thousand.

Each gets a clear error or nothing, the node's memory stays bounded, and a well-behaved client beside them is answered.
"""

from __future__ import annotations

import asyncio
import random
import resource
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from redis.exceptions import ResponseError

from riverbus.client.connection import encode_command
from tests.faults.fresh import running_fresh
from tests.faults.workload import client_of
from tests.kit.cluster import KEEP_EVERYTHING, POLL_S, READY_S, Node, make_cluster, running, supervised
from tests.kit.deadlines import deadline, within
from tests.kit.plugin import variation
from tests.kit.waiting import pace, until

pytestmark = pytest.mark.full

MIB = 1024 * 1024
PAYLOAD_BYTES = 1024
ANSWER_S_MAX = 1.0  # checked in the long form
PUBLISHES_AFTER = 20  # that the well-behaved client makes after the hostile ones did their worst
MALFORMED = [
    b"*1\r\n$-5\r\nPING\r\n",
    b"*1\r\n:5\r\n",
    b"*2\r\n$4\r\nPINGXX$1\r\na\r\n",
    b"*99999999999999999999\r\n",
    b"*1048577\r\n",
    b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$999999999999\r\n",
    b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$536870912\r\n",
    b"*1\r\n*1\r\n*1\r\n$4\r\nPING\r\n",
    b"A" * (128 * 1024),
    b"*2\r\n$4\r\nECHO\r\n$" + b"9" * 70_000,
]
NONSENSE = [
    b"\xff\xfe\x00\x01" * 100 + b"\r\n",
    b"GET / HTTP/1.1\r\n",
    b"*1\r\n$0\r\n\r\n",
]  # well formed, an error and no more


async def connect(node: Node) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection("127.0.0.1", node.resp_port)


async def answer_to(node: Node, data: bytes, timeout_s: float = READY_S) -> tuple[bytes, bool]:
    """What a node says to `data`, and whether it then closed the connection."""
    reader, writer = await connect(node)
    answer, is_closed = b"", False
    try:
        writer.write(data)
        async with within(timeout_s):
            while part := await reader.read(65_536):
                answer += part
            is_closed = True
    except TimeoutError:
        pass
    except ConnectionError:
        is_closed = True
    finally:
        writer.transport.abort()
    return answer, is_closed


class _Publisher:
    """One client that publishes now and then, and how it was answered. -UNKNOWN is counted; other errors are raised."""

    def __init__(self, node: Node) -> None:
        self._client = client_of(node, READY_S)
        self.worst_s = 0.0
        self.count = self.unknown = 0
        self.is_stopping = False  # a flag: redis-py can lose a cancellation that meets its own timeouts

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        begun = loop.time()
        while not self.is_stopping:
            try:
                await self._client.publish("well-behaved", "x")
            except ResponseError as error:
                if not str(error).startswith("UNKNOWN"):
                    raise
                self.unknown += 1
            self.worst_s, self.count, begun = max(self.worst_s, loop.time() - begun), self.count + 1, loop.time()
            await pace(0.005)  # counts, too: a stall of this process must show in each of its clients
        await self._client.aclose()

    async def wait_served(self) -> None:
        wanted = self.count - self.unknown + PUBLISHES_AFTER
        await until(lambda: self.count - self.unknown >= wanted, "the well-behaved client is still served")

    def __str__(self) -> str:
        return f"{self.count} publishes, {self.unknown} unknown, worst {self.worst_s * 1000:.0f} ms"


@asynccontextmanager
async def _publishing(node: Node) -> AsyncIterator[_Publisher]:
    publisher = _Publisher(node)
    async with asyncio.TaskGroup() as group:
        group.create_task(publisher.run())
        try:
            await publisher.wait_served()
            yield publisher
            await publisher.wait_served()
        finally:
            publisher.is_stopping = True


@asynccontextmanager
async def well_behaved(node: Node, is_timed: bool) -> AsyncIterator[_Publisher]:
    """One client that publishes beside the block, and is never refused or disconnected.

    If `is_timed`, it waits at most ANSWER_S_MAX longer than a client of an undisturbed node on the same machine.
    """
    if not is_timed:
        async with _publishing(node) as here:
            yield here
        return
    path = node.data.with_name("unharmed")
    path.mkdir()
    async with running(path, count=1) as unharmed, _publishing(unharmed.nodes[0]) as there, _publishing(node) as here:
        yield here
    print(f"well-behaved client: {here}; at a node that nobody harms: {there}")
    assert here.unknown <= there.unknown
    assert here.worst_s < ANSWER_S_MAX + there.worst_s


@pytest.mark.timeout(120)
async def test_malformed_input_gets_an_error_and_a_close_and_harms_nobody(is_long: bool, tmp_path: Path) -> None:
    async with running(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        async with well_behaved(node, is_long):
            for data in MALFORMED:
                answer, is_closed = await answer_to(node, data)
                assert is_closed, f"the connection stays open after {data[:60]!r}; it said {answer[:100]!r}"
                assert answer.startswith(b"-ERR"), f"no clear error to {data[:60]!r} but {answer[:100]!r}"
            for data in NONSENSE:
                answer = await asyncio.wait_for(_end_of(node, data, is_reading=True), deadline(READY_S))
                assert answer.startswith(b"-ERR"), f"no clear error to {data[:60]!r} but {answer[:100]!r}"
            rng = random.Random(1)
            for _ in range(300):
                mutated = bytearray(b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$5\r\nhello\r\n" * 3)
                for _ in range(rng.randrange(1, 5)):
                    mutated[rng.randrange(len(mutated))] = rng.randrange(256)
                await answer_to(node, bytes(mutated[: rng.randrange(1, len(mutated) + 1)]), timeout_s=0.02)
        assert node.process is not None
        assert node.process.returncode is None


@pytest.mark.timeout(120)
async def test_an_oversized_payload_is_refused_before_it_is_buffered(is_long: bool, tmp_path: Path) -> None:
    async with running_fresh(tmp_path) as cluster:
        (node,) = cluster.nodes
        before = node.rss_bytes()
        async with well_behaved(node, is_long):
            for _ in range(8):
                head = b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$%d\r\n" % (256 * MIB)
                answer, is_closed = await answer_to(node, head + bytes(32 * MIB))
                assert is_closed
                assert answer == b"" or answer.startswith(b"-ERR")  # a reset may overtake the error
        assert node.rss_bytes() - before < 64 * MIB


@pytest.mark.timeout(120)
async def test_two_thousand_idle_and_half_open_connections_cost_little(is_long: bool, tmp_path: Path) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

    async with running_fresh(tmp_path) as cluster:
        (node,) = cluster.nodes
        before, descriptors = node.rss_bytes(), node.descriptors()
        writers: list[asyncio.StreamWriter] = []
        async with well_behaved(node, is_long) as bystander:
            for at in range(2000):
                _, writer = await connect(node)
                writers.append(writer)
                if at % 2:  # half a command, and never the rest
                    writer.write(b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$100\r\nhalf")
            await bystander.wait_served()
            grown = node.rss_bytes() - before
            assert grown < 100 * MIB, f"{grown // 2000} bytes a connection"
            for writer in writers:
                writer.transport.abort()
            await until(lambda: node.descriptors() <= descriptors + 20, "the descriptors are closed")


async def test_strangers_on_all_ports_leave_files_for_the_log(tmp_path: Path) -> None:
    """A node that can open no file for its log stops."""
    files = 160

    async def crowd(port: int, said: bytes = b"") -> list[asyncio.StreamWriter]:
        writers = []
        for _ in range(2 * files):
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(said)
            writers.append(writer)
        return writers

    (node,) = (cluster := make_cluster(tmp_path, 1, 1, KEEP_EVERYTHING)).nodes
    few = tmp_path / "few"
    few.write_text(f'#!/bin/sh\nulimit -n {files}\nexec {node.python} "$@"\n')
    few.chmod(0o700)
    node.python = str(few)
    async with supervised(cluster):
        client = client_of(node, READY_S)
        await client.ping()
        writers = await crowd(node.resp_port, b"*1\r\n!\r\n")  # refused, and they stay
        for port in (node.resp_port, node.http_port, node.admin_port):
            writers += await crowd(port)
        answer, is_closed = await answer_to(node, b"")
        assert (answer, is_closed) == (b"-ERR max number of clients reached\r\n", True)
        for _ in range(80):  # a new file of the log
            await client.publish("well-behaved", bytes(MIB))
        assert node.descriptors() < files - 16
        assert await node.is_ready()
        await client.aclose()
        for writer in writers:
            writer.transport.abort()


@pytest.mark.timeout(120)
@pytest.mark.parametrize("command", ["SUBSCRIBE flood", variation("BUS.SUBSCRIBE flood"), variation("PSUBSCRIBE fl*")])
async def test_a_subscriber_that_never_reads_costs_no_more_than_its_buffer(
    is_long: bool, tmp_path: Path, command: str
) -> None:
    """Four deaf subscribers while 192 MiB go through a window of 16 MiB; one that reads gets all of it."""
    messages = 192 * 1024
    small_window = '[[channel]]\nmatch = "*"\nhistory = { count = 1000000, age = "1h", bytes = "16MiB" }\n'

    async with running_fresh(tmp_path, config=small_window) as cluster:
        (node,) = cluster.nodes
        deaf = []
        for _ in range(4):
            reader, writer = await connect(node)
            writer.write(b"HELLO 3\r\n" + command.encode() + b"\r\n")
            await reader.readuntil(b"flood" if "PSUB" not in command else b"fl*")
            writer.transport.pause_reading()
            deaf.append(writer)
        before = node.rss_bytes()
        peak = before
        async with well_behaved(node, is_long):
            publisher = client_of(node, READY_S)
            for _ in range(messages // 512):
                pipeline = publisher.pipeline(transaction=False)
                for _ in range(512):
                    pipeline.publish("flood", bytes(PAYLOAD_BYTES))
                await pipeline.execute()
                peak = max(peak, node.rss_bytes())
            await publisher.aclose()
        print(f"{command}: {before // MIB} MiB before, at most {peak // MIB} MiB")
        assert peak - before < 160 * MIB
        for writer in deaf:
            writer.transport.abort()


@pytest.mark.timeout(120)
async def test_a_client_that_never_reads_its_replies_is_stopped(is_long: bool, tmp_path: Path) -> None:
    """It asks for a long history again and again: it is not read further, or cut; its replies are not held."""

    async with running_fresh(tmp_path) as cluster:
        (node,) = cluster.nodes
        client = client_of(node, READY_S)
        for _ in range(20):
            await client.publish("long", bytes(256 * 1024))
        await client.aclose()
        before = node.rss_bytes()
        async with well_behaved(node, is_long) as bystander:
            _, writer = await connect(node)
            writer.transport.pause_reading()
            asked, ends_at = 0, asyncio.get_running_loop().time() + 5
            try:
                while asked < 2000 and asyncio.get_running_loop().time() < ends_at:  # 10 GiB of replies
                    writer.write(b"XRANGE long - + CHANNEL\r\n" * 10)
                    asked += 10
                    async with asyncio.timeout(0.1):
                        await writer.drain()
                    assert node.rss_bytes() - before < 256 * MIB
            except ConnectionError, TimeoutError:
                pass
            await bystander.wait_served()
            assert node.rss_bytes() - before < 256 * MIB
            writer.transport.abort()


HOGS = 24
HOG_BYTES = 6 * MIB
PIECE_BYTES = MIB // 8
CLIENT_MEMORY = '[limits]\nclient_memory = "64MiB"\n'


async def _end_of(node: Node, data: bytes, is_reading: bool) -> bytes:
    """Sends, and then waits: the first error that it is told, or b"" if it is only disconnected."""
    reader, writer = await connect(node)
    if not is_reading:
        writer.transport.pause_reading()
    try:
        for at in range(0, len(data), PIECE_BYTES):  # to copy all at once would hold up the well-behaved client here
            writer.write(data[at : at + PIECE_BYTES])
            await writer.drain()
            await asyncio.sleep(0)
        while is_reading and (line := await reader.readline()):
            if line.startswith(b"-"):
                return line
        await writer.wait_closed()
    except ConnectionError:
        pass
    finally:
        writer.transport.abort()
    return b""


@pytest.mark.timeout(180)
@pytest.mark.parametrize("kind", ["behind MULTI", "unfinished payload", "unread replies"])
async def test_clients_that_together_hold_too_much_are_held_back_and_the_others_are_served(
    is_long: bool, tmp_path: Path, kind: str
) -> None:
    """24 clients with 6 MiB each, where all of them may hold 64."""
    payload = bytes(HOG_BYTES // 2)
    data = {
        "behind MULTI": encode_command(b"MULTI") + encode_command(b"PUBLISH", b"c", payload) * 2,
        "unfinished payload": encode_command(b"PUBLISH", b"c", bytes(HOG_BYTES))[:-3],
        "unread replies": encode_command(b"XRANGE", b"long", b"-", b"+", b"CHANNEL"),
    }[kind]

    async with running_fresh(tmp_path, config=CLIENT_MEMORY) as cluster:
        (node,) = cluster.nodes
        client = client_of(node, READY_S)
        for _ in range(HOG_BYTES // MIB):
            await client.publish("long", bytes(MIB))
        await client.aclose()
        before = peak = node.rss_bytes()
        async with well_behaved(node, is_long) as bystander:
            hogs = [asyncio.ensure_future(_end_of(node, data, kind != "unread replies")) for _ in range(HOGS)]
            status = await node.status()
            ends_at = asyncio.get_running_loop().time() + deadline(READY_S)
            while not status["sessions"]["held_back"] or not status["warnings"]:
                assert asyncio.get_running_loop().time() < ends_at, "nobody is held back"
                await pace(POLL_S)
                status = await node.status()
                peak = max(peak, node.rss_bytes())
            assert status["sessions"]["memory_bytes"] <= 64 * MIB
            assert "limits.client_memory" in status["warnings"][0]
            await bystander.wait_served()
            for hog in hogs:
                hog.cancel()
            ends = await asyncio.gather(*hogs, return_exceptions=True)
        assert {end[:5] for end in ends if isinstance(end, bytes)} <= {b"", b"-OOM "}
        print(f"{kind}: {before // MIB} MiB before, at most {peak // MIB} MiB")
        assert peak - before < 128 * MIB


@pytest.mark.timeout(180)
async def test_large_messages_from_many_clients_at_once_are_all_taken(tmp_path: Path) -> None:
    """Together they are more than clients may hold: they are let in one after the other.

    A busy disk may leave the outcome of some unknown; none is refused.
    """

    async def publish(node: Node) -> object:
        client = client_of(node, READY_S)
        try:
            return await client.publish("large", bytes(HOG_BYTES))
        except ResponseError as error:
            return str(error).split()[0]
        finally:
            await client.aclose()

    async with running(tmp_path, count=1, config=CLIENT_MEMORY) as cluster:
        (node,) = cluster.nodes
        assert set(await asyncio.gather(*(publish(node) for _ in range(HOGS // 2)))) <= {0, "UNKNOWN"}
        assert (await node.status())["sessions"]["dropped"]["clients_memory"] == 0
