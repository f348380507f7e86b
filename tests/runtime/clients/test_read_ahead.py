"""Clients that send a whole pipeline before they read: they get all replies, or a reason."""

from __future__ import annotations

import asyncio
import socket
import ssl
from pathlib import Path

import pytest

from riverbus import limits
from riverbus.client.connection import encode_command
from riverbus.core.model.refusals import CLIENTS_MEMORY_FULL, PIPELINE_TOO_LARGE
from riverbus.limits import KIB, MIB
from riverbus.runtime.config.users import Tls
from riverbus.runtime.security.tls import Certificates
from tests.runtime.certificates import Authority
from tests.runtime.clients.serving import Client, Front, serving

pytestmark = pytest.mark.uvloop

VALUES = [b"%08d" % number * (8 * KIB) for number in range(100)]
BULKS = [b"$%d\r\n%b\r\n" % (len(value), value) for value in VALUES]
PAIRS = b"".join(encode_command(b"SET", b"k", value) + b"GET k\r\n" for value in VALUES)
REPLIES = b"".join(b"+OK\r\n" + bulk for bulk in BULKS)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "READ_AHEAD_AFTER_S", 0.005)
    monkeypatch.setattr(limits, "SESSION_INFLIGHT_BYTES_MAX", 256 * KIB)
    monkeypatch.setattr(limits, "OUTBOX_UNREAD_BYTES", 256 * KIB)


async def send_all(server: Front, data: bytes, tls: ssl.SSLContext | None = None) -> Client:
    """Returns a new client that has sent the data through small kernel buffers, and has read nothing."""
    client = await server.connect(tls)
    assert await client.ask(b"PING") == b"+PONG"
    for transport in (client.writer.transport, list(server.clients.connections)[-1].transport):
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, 128 * KIB)
    client.writer.transport.pause_reading()
    for at in range(0, len(data), 64 * KIB):
        client.writer.write(data[at : at + 64 * KIB])
        await client.writer.drain()
    return client


async def receives(client: Client, expected: bytes) -> bool:
    client.writer.transport.resume_reading()
    return await client.reader.readexactly(len(expected)) == expected


@pytest.mark.parametrize("budget", [100 * MIB, 8 * MIB], ids=["ample memory", "over half of the memory"])
async def test_all_replies_come_in_order_and_the_connection_goes_on(budget: int) -> None:
    async with serving() as server:
        memory = server.node.registry.client_memory
        memory.budget_bytes = budget
        client = await send_all(server, PAIRS)
        assert memory.bytes > 4 * MIB
        assert await receives(client, REPLIES)
        assert await client.ask(b"PING") == b"+PONG"
        assert [each.held_bytes() for each in server.clients.connections] == [0]


async def test_it_works_over_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    cert, key = authority.issue("server")
    async with serving(tls=Certificates("tls", Tls(cert=cert, key=key))) as server:
        assert await receives(await send_all(server, PAIRS, authority.client()), REPLIES)


async def test_a_subscriber_gets_all_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 2 * MIB)
    async with serving() as server:
        pings = b"".join(encode_command(b"PING", value) for value in VALUES)
        client = await send_all(server, b"SUBSCRIBE c\r\n" + pings)
        pongs = b"".join(b"*2\r\n$4\r\npong\r\n" + bulk for bulk in BULKS)
        assert await receives(client, b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n" + pongs)


async def test_a_client_that_closes_its_side_gets_all_replies() -> None:
    async with serving() as server:
        client = await send_all(server, PAIRS)
        client.writer.write_eof()
        await server.until(lambda: bool(server.node.registry.hung_up.sessions))
        assert await receives(client, REPLIES)
        assert await client.rest() == b""


async def test_what_was_read_ahead_is_executed_after_the_client_has_gone() -> None:
    async with serving() as server:
        client = await send_all(server, PAIRS + b"SET last 1\r\n")
        [connection] = server.clients.connections
        client.writer.write_eof()
        await server.until(lambda: bool(server.node.registry.hung_up.sessions))
        client.writer.transport.abort()
        await server.until(lambda: not server.node.registry.by_id)
        assert await (await server.connect()).ask(b"EXISTS", b"last") == b":1"
        assert connection.session is None


async def test_beyond_the_memory_the_first_replies_are_followed_by_the_reason() -> None:
    async with serving() as server:
        server.node.registry.client_memory.budget_bytes = 4 * MIB
        client = await send_all(server, PAIRS)
        server.node.advance(2)
        client.writer.transport.resume_reading()
        replies, _, reason = (await client.rest()).partition(b"-")
        assert reason.decode() == f"{PIPELINE_TOO_LARGE.text}\r\n"
        assert replies.endswith(b"\r\n")
        assert REPLIES.startswith(replies)
        assert server.node.registry.counters.dropped["clients_memory"] == 1


async def test_a_transaction_beyond_the_memory_gets_the_reason_while_it_is_being_sent() -> None:
    async with serving() as server:
        server.node.registry.client_memory.budget_bytes = 2 * MIB
        client = await send_all(server, b"MULTI\r\n" + PAIRS)
        client.writer.transport.resume_reading()
        assert (await client.rest()).decode().endswith(f"-{CLIENTS_MEMORY_FULL.text}\r\n")


async def test_the_output_of_dropped_clients_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LAST_OUTPUT_BYTES_MAX", 64 * KIB)
    monkeypatch.setattr(limits, "CLOSE_LINGER_S", 0.01)
    async with serving() as server:
        server.node.registry.client_memory.budget_bytes = 4 * MIB
        monkeypatch.setattr(server.clients.lingering, "close", lambda *_: pytest.fail("it lingers"))
        with pytest.raises(ConnectionError):
            await send_all(server, 2 * PAIRS)


async def test_a_client_that_keeps_reading_keeps_its_backpressure(monkeypatch: pytest.MonkeyPatch) -> None:
    checks: list[None] = []

    def growing(_: object) -> int:
        checks.append(None)
        return len(checks)

    monkeypatch.setattr("riverbus.runtime.clients.server.ClientConnection.acknowledged_bytes", growing)
    async with serving() as server:
        sending = asyncio.ensure_future(send_all(server, PAIRS))
        await server.until(lambda: len(checks) > 10)
        assert not sending.done()
        assert server.node.registry.client_memory.bytes < 3 * MIB
        assert await receives(server.opened[0], REPLIES)
        await sending
