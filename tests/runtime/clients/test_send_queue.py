"""What the kernel says has arrived, on real sockets; and durable subscribers that rely on it, also over TLS."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
from pathlib import Path

import pytest

from riverbus.client.connection import encode_command
from riverbus.commands import Publish
from riverbus.core.ports.interfaces import Output
from riverbus.messages import Kind
from riverbus.runtime.config.users import ClientTls
from riverbus.runtime.security.tls import Certificates
from tests.core.fakes import FakeNode
from tests.runtime.certificates import Authority
from tests.runtime.clients.serving import Client, Front, serving

pytestmark = pytest.mark.uvloop

RESET = struct.pack("ii", 1, 0)  # SO_LINGER: closing sends RST


def certificates_of(path: Path) -> tuple[Certificates, ssl.SSLContext]:
    """A server's, and what its clients need."""
    authority = Authority(path)
    certificate, key = authority.issue("server")
    return Certificates("tls", ClientTls(cert=certificate, key=key)), authority.client()


async def become_durable(client: Client) -> None:
    assert await client.ask(b"CLIENT", b"SETNAME", b"durable:n") == b"+OK"
    await client.subscribe(b"c")


async def payloads(client: Client, count: int) -> list[bytes]:
    return [[await client.line() for _ in range(7)][-1] for _ in range(count)]


async def let_save(front: Front) -> None:
    """Twice: over TLS what was written before the first look counts at the second."""
    for _ in range(2):
        front.node.now += 1
        front.turn.enter()
        before = front.turns
        await front.until(lambda before=before: front.turns > before and not front.node.is_busy)


@pytest.mark.full
@pytest.mark.parametrize("is_secret", [False, True])
async def test_what_arrived_is_not_sent_again_and_the_rest_is(is_secret: bool, tmp_path: Path) -> None:
    certificates, tls = certificates_of(tmp_path) if is_secret else (None, None)
    node = FakeNode()
    async with serving(node, tls=certificates) as front:
        publisher, client = await front.connect(tls), await front.connect(tls)
        await become_durable(client)
        for text in (b"1", b"2"):
            await publisher.ask(b"PUBLISH", b"c", text)
        assert await payloads(client, 2) == [b"1", b"2"]
        await let_save(front)
        await client.close()
        await front.until(lambda: len(node.registry.by_id) == 1)
        await publisher.ask(b"PUBLISH", b"c", b"3")
        again = await front.connect(tls)
        await become_durable(again)
        assert await payloads(again, 1) == [b"3"]


async def test_a_client_that_stops_reading_and_is_reset_misses_nothing() -> None:
    node = FakeNode()
    async with serving(node) as front:
        publisher, client = await front.connect(), await front.connect()
        await become_durable(client)
        client.writer.transport.pause_reading()
        count, size = 600, 20_000  # more than the sockets and the outbox hold
        for at in range(count):
            await publisher.ask(b"PUBLISH", b"c", b"%d " % at + bytes(size))
        await let_save(front)
        await let_save(front)
        raw = client.writer.get_extra_info("socket")
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        client.writer.transport.abort()
        await front.until(lambda: len(node.registry.by_id) == 1)
        again = await front.connect()
        await become_durable(again)
        first = int((await payloads(again, 1))[0].split(b" ")[0])
        rest = await payloads(again, count - first - 1)
        assert [int(each.split(b" ")[0]) for each in rest] == list(range(first + 1, count))
        assert first * size < 8 * 2**20, "more counts as received than the client's kernel holds"


def publish_at_once(node: FakeNode, *payloads: bytes) -> None:
    """Delivered and written before the loop learns of anything else."""
    publisher = node.connect()
    for payload in payloads:
        publisher.do(Publish(b"c", Kind.PUBLISH, [payload]))
    publisher.disconnect()


def output_of(node: FakeNode) -> Output:
    [output] = [session.output for session in node.registry.by_id.values() if session.durable is not None]
    return output


@pytest.mark.sampled
@pytest.mark.parametrize("is_secret", [False, True])
@pytest.mark.parametrize("end", ["close", "abort"])
async def test_what_is_delivered_while_a_connection_closes_comes_again(
    is_secret: bool, end: str, tmp_path: Path
) -> None:
    certificates, tls = certificates_of(tmp_path) if is_secret else (None, None)
    node = FakeNode()
    async with serving(node, tls=certificates) as front:
        client = await front.connect(tls)
        await become_durable(client)
        publish_at_once(node, b"1")
        assert await payloads(client, 1) == [b"1"]
        await let_save(front)
        getattr(output_of(node), end)()
        publish_at_once(node, b"2", b"3")
        node.registry.durable.poll()
        await front.until(lambda: not node.registry.by_id)
        again = await front.connect(tls)
        await become_durable(again)
        assert await payloads(again, 2) == [b"2", b"3"]


async def test_what_the_kernel_refuses_after_a_reset_comes_again() -> None:
    node, loop = FakeNode(), asyncio.get_running_loop()
    async with serving(node) as front:
        client = socket.create_connection(front.address)
        client.setblocking(False)
        await loop.sock_sendall(client, encode_command(b"CLIENT", b"SETNAME", b"durable:n"))
        await loop.sock_sendall(client, encode_command(b"SUBSCRIBE", b"c"))
        await front.until(lambda: any(session.is_subscriber for session in node.registry.by_id.values()))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        client.close()
        publish_at_once(node, b"1", b"2")
        await front.until(lambda: not node.registry.by_id)
        again = await front.connect()
        await become_durable(again)
        assert await payloads(again, 2) == [b"1", b"2"]


async def test_what_a_client_discards_by_closing_its_socket_comes_again():
    node, loop = FakeNode(), asyncio.get_running_loop()
    async with serving(node) as front:
        with socket.create_connection(front.address) as client:
            client.setblocking(False)
            await loop.sock_sendall(client, encode_command(b"CLIENT", b"SETNAME", b"durable:n"))
            await loop.sock_sendall(client, encode_command(b"SUBSCRIBE", b"c"))
            await front.until(lambda: any(session.is_subscriber for session in node.registry.by_id.values()))
            [session] = node.registry.by_id.values()
            publish_at_once(node, b"1", b"2")
            await front.until(lambda: session.unconfirmed_messages() is None)
        await front.until(lambda: not node.registry.by_id)
        again = await front.connect()
        await become_durable(again)
        publish_at_once(node, b"3")
        assert await payloads(again, 1) == [b"1"]


class SlowNode(FakeNode):
    """Its log takes some turns for each entry."""

    turns = 0

    def commit(self, shard: int | None = None, most: int = 1_000_000) -> None:
        self.turns += 1
        if self.turns % 50 == 0:
            super().commit(shard, most)


async def test_a_node_that_stops_lets_durable_subscribers_read_what_they_have(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    async with serving(node) as front:
        client = await front.connect()
        await become_durable(client)
        publish_at_once(node, b"1")
        monkeypatch.setattr("riverbus.runtime.clients.server.LAST_READ_S", 3600.0)
        closing = asyncio.create_task(front.clients.close())
        assert await payloads(client, 1) == [b"1"]
        publish_at_once(node, b"2")
        for _ in range(100):
            await asyncio.sleep(0)
        assert not client.reader.at_eof()
        closing.cancel()
        monkeypatch.setattr("riverbus.runtime.clients.server.LAST_READ_S", 0.0)
        await front.clients.close()
        assert await client.reader.read() == b""
    async with serving(node) as front:
        again = await front.connect()
        await become_durable(again)
        [first] = await payloads(again, 1)
        assert first == b"2" or await payloads(again, 1) == [b"2"]


async def test_a_node_that_stops_first_saves_what_its_durable_subscribers_have() -> None:
    node = SlowNode()
    async with serving(node) as front:
        client = await front.connect()
        await become_durable(client)
        publish_at_once(node, b"1")
        assert await payloads(client, 1) == [b"1"]
        await front.clients.close()
        node.queues = [[] for _ in node.queues]  # what it has not done by now it never does
    async with serving(node) as front:
        again = await front.connect()
        await become_durable(again)
        publish_at_once(node, b"2")
        assert await payloads(again, 1) == [b"2"]
