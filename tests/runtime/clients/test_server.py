"""Clients on real sockets: what they send is answered, and one that is slow or broken harms no other."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import struct
from pathlib import Path
from typing import cast

import pytest

from riverbus import limits
from riverbus.client.connection import encode_command
from riverbus.core.handlers.info import info_text
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.runtime.clients import server as front
from riverbus.runtime.config.users import Tls
from riverbus.runtime.security.tls import Certificates
from tests.core.fakes import FakeNode
from tests.runtime.certificates import Authority
from tests.runtime.clients.serving import serving

pytestmark = pytest.mark.uvloop


async def test_a_published_message_comes_back_and_to_subscribers_of_other_connections() -> None:
    async with serving() as server:
        publisher, subscriber = await server.connect(), await server.connect()
        await subscriber.subscribe(b"chat")
        assert await publisher.ask(b"PUBLISH", b"chat", b"hi") == b":1"
        assert [await subscriber.line() for _ in range(7)][-1] == b"hi"


async def test_info_counts_the_bytes_that_were_read_and_written_since_the_reset() -> None:
    async with serving() as server:
        client = await server.connect()
        assert await client.ask(b"CONFIG", b"RESETSTAT") == b"+OK"
        assert await client.ask(b"PING") == b"+PONG"
        stats = info_text(server.node.registry, (b"stats",), 0)
        assert "total_net_input_bytes:14\r\n" in stats  # the PING
        assert "total_net_output_bytes:12\r\n" in stats  # both replies


async def test_commands_of_many_connections_that_are_ready_together_share_a_turn() -> None:
    async with serving() as server:
        clients = [await server.connect() for _ in range(50)]
        for client in clients:
            assert await client.ask(b"PING") == b"+PONG"
        before = server.turns
        sockets = [client.writer.get_extra_info("socket") for client in clients]
        for each in sockets:  # all at once, before the loop looks
            os.write(each.fileno(), encode_command(b"PUBLISH", b"c", b"x"))
        for client in clients:
            assert await client.line() == b":0"
        assert server.turns - before < 10


async def test_one_connection_too_many_is_told_so_and_counted_and_the_others_stay() -> None:
    async with serving(sessions_max=2) as server:
        first, second = await server.connect(), await server.connect()
        assert await first.ask(b"PING") == b"+PONG"
        assert await second.ask(b"PING") == b"+PONG"
        third = await server.connect()
        assert await third.rest() == b"-ERR max number of clients reached\r\n"
        assert await first.ask(b"PING") == b"+PONG"
        counters = server.node.registry.counters
        assert counters.dropped[front.SESSIONS_FULL] == 1
        await second.close()
        await server.until(lambda: len(server.node.registry.by_id) == 1)
        assert await (await server.connect()).ask(b"PING") == b"+PONG"


async def test_quit_and_protocol_errors_close_after_all_earlier_replies() -> None:
    async with serving() as server:
        client = await server.connect()
        client.writer.write(encode_command(b"PING") + encode_command(b"QUIT") + encode_command(b"PING"))
        assert await client.rest() == b"+PONG\r\n+OK\r\n"
        broken = await server.connect()
        broken.writer.write(encode_command(b"PUBLISH", b"c", b"x") + b"*1\r\n!\r\n")
        answer = await broken.rest()
        assert answer.startswith(b":0\r\n-ERR Protocol error")
        await server.until(lambda: not server.node.registry.by_id)


async def test_a_client_that_closes_its_side_gets_all_answers() -> None:
    async with serving() as server:
        client = await server.connect()
        for command in (b"PING", b"SET k 1", b"GET k", b"PUBLISH c x", b"INCR k"):
            client.send(*command.split())
        client.writer.write_eof()
        assert await client.rest() == b"+PONG\r\n+OK\r\n$1\r\n1\r\n:0\r\n:2\r\n"
        await server.until(lambda: not server.node.registry.by_id)


@pytest.mark.parametrize(
    ("last", "answer"),
    [
        (b"SUBSCRIBE c", b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"),
        (b"XREAD BLOCK 0 STREAMS s $", b""),
        (b"MULTI", b"+OK\r\n"),
    ],
)
async def test_a_client_that_closes_its_side_is_not_kept_for_what_may_never_come(last: bytes, answer: bytes) -> None:
    async with serving() as server:
        client = await server.connect()
        client.writer.write(encode_command(b"SET", b"k", b"1") + encode_command(*last.split()))
        client.writer.write_eof()
        assert await client.rest() == b"+OK\r\n" + answer
        await server.until(lambda: not server.node.registry.by_id)


async def test_what_waited_behind_a_read_is_carried_out_for_a_client_that_has_gone() -> None:
    async with serving() as server:
        subscriber = await server.connect()
        await subscriber.subscribe(b"chat")
        with socket.create_connection(server.address) as client:
            words = (b"SET", b"k", b"1"), (b"GET", b"k"), (b"PUBLISH", b"chat", b"farewell")
            client.sendall(b"".join(encode_command(*each) for each in words))
        assert [await subscriber.line() for _ in range(7)][-1] == b"farewell"
        await server.until(lambda: len(server.node.registry.by_id) == 1)


async def test_publishes_of_a_client_that_goes_away_in_the_same_turn_are_carried_out() -> None:
    async with serving() as server:
        subscriber = await server.connect()
        await subscriber.subscribe(b"chat")
        with socket.create_connection(server.address) as client:
            client.sendall(encode_command(b"PUBLISH", b"chat", b"farewell"))
        assert [await subscriber.line() for _ in range(7)][-1] == b"farewell"
        await server.until(lambda: len(server.node.registry.by_id) == 1)


async def test_a_subscriber_that_is_gone_is_no_receiver_of_what_is_published_after_it() -> None:
    async with serving() as server:
        publisher, subscriber = await server.connect(), await server.connect()
        await subscriber.subscribe(b"chat")
        assert await publisher.ask(b"PUBLISH", b"chat", b"x") == b":1"
        raw = subscriber.writer.get_extra_info("socket")
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # a reset, not a goodbye
        subscriber.writer.transport.abort()
        await server.until(lambda: len(server.node.registry.by_id) == 1)
        assert await publisher.ask(b"PUBLISH", b"chat", b"x") == b":0"


@pytest.mark.virtual_time
async def test_a_client_that_does_not_authenticate_is_closed_at_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "AUTHENTICATION_DEADLINE_S", 0.2)
    node = FakeNode()
    node.users["default"] = b"secret"
    async with serving(node) as server:
        silent, known = await server.connect(), await server.connect()
        assert await known.ask(b"PING") == b"-NOAUTH Authentication required."
        assert await known.ask(b"AUTH", b"secret") == b"+OK"
        assert (await silent.rest()).startswith(b"-NOAUTH")
        assert await known.ask(b"PING") == b"+PONG"
        assert server.node.registry.counters.dropped[front.NOT_AUTHENTICATED] == 1


async def test_a_subscriber_that_never_reads_has_a_small_socket_buffer_and_gets_the_rest_when_it_does() -> None:
    node = FakeNode(Rules(channels=(ChannelRule(match="*", count=1000, bytes=4 * limits.MIB),)))
    payload = b"x" * 64 * limits.KIB
    async with serving(node) as server:
        slow, publisher = await server.connect(), await server.connect()
        await slow.subscribe(b"chat")
        slow_transport = cast(asyncio.Transport, slow.writer.transport)
        slow_transport.pause_reading()
        session = next(iter(node.registry.by_id.values()))
        for _ in range(400):  # 25 MiB
            assert await publisher.ask(b"PUBLISH", b"chat", payload) == b":1"
        assert session.is_blocked
        held = session.output.transport.get_write_buffer_size()
        assert held < limits.OUTBOX_HIGH_BYTES + limits.BEHIND_READ_BYTES
        slow_transport.resume_reading()
        assert await publisher.ask(b"PUBLISH", b"chat", b"the last") == b":1"
        received = 0
        while (line := await slow.line()) != b"the last":
            received += line == payload
        assert received == 400
        assert await slow.ask(b"PING") == b"*2"


async def test_a_client_with_too_much_in_flight_is_not_read_until_it_is_answered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "SESSION_INFLIGHT_COMMANDS_MAX", 10)
    async with serving() as server:
        client = await server.connect()
        for _ in range(20):
            client.writer.write(encode_command(b"PUBLISH", b"c", b"x") * 25)
            await asyncio.sleep(0)
        for _ in range(500):
            assert await client.line() == b":0"
        assert await client.ask(b"PING") == b"+PONG"


async def test_closing_the_front_says_what_is_due_and_closes_every_connection() -> None:
    async with serving() as server:
        clients = [await server.connect() for _ in range(10)]
        for client in clients:
            assert await client.ask(b"PING") == b"+PONG"
        await server.clients.close()
        assert [await client.rest() for client in clients] == [b""] * 10
        assert not server.node.registry.by_id
        with pytest.raises(OSError):
            await server.connect()


async def test_tls_clients_are_served_and_one_without_the_asked_certificate_is_not(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    cert, key = authority.issue("server")
    trusting, known = authority.client(), authority.client((cert, key))
    async with serving(tls=Certificates("tls", Tls(cert=cert, key=key))) as server:
        client, subscriber = await server.connect(trusting), await server.connect(trusting)
        await subscriber.subscribe(b"c")
        assert await client.ask(b"PUBLISH", b"c", b"x" * 100_000) == b":1"
        assert len([await subscriber.line() for _ in range(7)][-1]) == 100_000
        await client.close()
        await subscriber.close()
    async with serving(tls=Certificates("tls", Tls(cert=cert, key=key)), sessions_max=1) as server:
        assert await (await server.connect(trusting)).ask(b"PING") == b"+PONG"
        for _ in range(3):
            assert await (await server.connect(trusting)).rest() == b"-ERR max number of clients reached\r\n"
        await server.until(lambda: not server.clients.lingering.count)
    async with serving(tls=Certificates("tls", Tls(cert=cert, key=key, ca=authority.ca))) as server:
        assert await (await server.connect(known)).ask(b"PING") == b"+PONG"
        stranger = await server.connect(trusting)
        with contextlib.suppress(OSError):  # an alert, or a reset
            assert await stranger.ask(b"PING") == b""
        assert len(server.node.registry.by_id) == 1


async def test_the_usual_input_comes_in_batches_and_monitor_and_reset_change_how_it_is_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    alone: list[bytes] = []
    plain = front.ClientConnection.data_received
    monkeypatch.setattr(front.ClientConnection, "data_received", lambda *call: (alone.append(call[1]), plain(*call)))
    node = FakeNode()
    node.users["default"] = b"secret"
    async with serving(node) as server:
        client, monitor = await server.connect(), await server.connect()
        for each in (client, monitor):
            assert await each.ask(b"AUTH", b"secret") == b"+OK"
            assert await each.ask(b"PING") == b"+PONG"
        alone.clear()
        assert await client.ask(b"PUBLISH", b"c", b"unseen") == b":0"
        assert await monitor.ask(b"MONITOR") == b"+OK"
        assert not alone
        assert await client.ask(b"PUBLISH", b"c", b"seen") == b":0"
        assert (await monitor.line()).endswith(b'"PUBLISH" "c" "seen"')
        await monitor.close()
        await server.until(lambda: server.clients.intake.is_on)
        assert await client.ask(b"PING") == b"+PONG"
        alone.clear()
        assert await client.ask(b"RESET") == b"+RESET"
        assert not alone
        client.writer.write(b"*11\r\n")
        assert await client.line() == b"-ERR Protocol error: unauthenticated multibulk length"


async def test_a_large_command_that_comes_in_small_pieces_counts_as_client_memory() -> None:
    async with serving() as server:
        client, registry = await server.connect(), server.node.registry
        client.writer.write(b"*2\r\n$4\r\nECHO\r\n$1000000\r\n")
        for count in range(1, 40):
            client.writer.write(bytes(900))
            await server.until(lambda count=count: registry.counters.bytes_read > count * 900)
        assert registry.client_memory.bytes >= limits.CLIENT_MEMORY_SMALL_BYTES
