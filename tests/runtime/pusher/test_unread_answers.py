"""Strangers at the port for pages, who send requests and read no answer."""

from __future__ import annotations

import socket
import time
from contextlib import suppress

import pytest

from riverbus import limits
from tests.kit.deadlines import within
from tests.kit.waiting import until
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.test_input_scheduler import UPGRADE

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]


async def test_answers_do_not_pile_up_for_a_stranger_who_reads_none() -> None:
    """A refusal quotes the request. So each is long."""
    query = f"auth_key=app-key&auth_timestamp={time.time():.0f}&auth_signature=0&a={'%00' * 5000}"
    request = f"POST /apps/1/events?{query} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode()
    async with within(30), serving() as front:
        with socket.socket() as stranger:
            stranger.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            stranger.connect(front.address)
            connections = front.server.http.connections
            await until(lambda: bool(connections), "the connection is accepted")
            (connection,) = connections
            connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
            for _ in range(30):
                with suppress(BlockingIOError):
                    stranger.send(request, socket.MSG_DONTWAIT)
                await front.client.get("/resume.d.ts")  # the node has read what came before
            assert 0 < connection.transport.get_write_buffer_size() < 128 * limits.KIB


async def test_a_stranger_who_does_not_read_his_refusal_makes_room_for_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "API_REQUESTS_MAX", 1)
    request = f"GET /sse/app-key/private-a?expires={'9' * 15000} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode()
    async with within(30), serving() as front:
        with socket.socket() as stranger:
            stranger.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
            stranger.connect(front.address)
            connections = front.server.http.connections
            await until(lambda: bool(connections), "the connection is accepted")
            transport = next(iter(connections)).transport
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1024)
            stranger.sendall(request)
            await until(transport.is_closing, "the request is refused")
            assert transport.get_write_buffer_size()
            await front.client.get("/resume.d.ts")
            assert not transport.get_write_buffer_size()


async def test_nothing_is_left_of_a_stranger_who_asks_for_a_websocket_behind_answers_that_he_does_not_read() -> None:
    query = f"auth_key=app-key&auth_timestamp={time.time():.0f}&auth_signature=0&a={'%00' * 5000}"
    request = f"POST /apps/1/events?{query} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode()
    async with within(30), serving() as front:
        state = front.server.http
        with socket.socket() as stranger:
            stranger.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
            stranger.connect(front.address)
            await until(lambda: bool(state.connections), "the connection is accepted")
            (connection,) = state.connections
            connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1024)
            connection.transport.set_write_buffer_limits(1)
            stranger.sendall(request)
            await until(lambda: connection.is_write_paused, "an answer is blocked")
            stranger.sendall(b"GET /resume.d.ts HTTP/1.1\r\nhost: localhost\r\n\r\n" + UPGRADE)
            await until(lambda: connection.held_bytes > len(UPGRADE), "the upgrade is read")
            assert not front.server.pusher.sessions
        await until(lambda: not state.connections and not state.tasks, "the connection has ended")
