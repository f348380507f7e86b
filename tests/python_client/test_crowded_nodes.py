"""A client keeps its place in the queue of a busy node, and does not retry in step with other clients."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from riverbus.client import dialer
from riverbus.client.address import parse_url
from riverbus.client.commander import randomized
from tests.kit.waiting import keep_up


@pytest.mark.virtual_time
async def test_attempts_get_more_time_once_a_node_has_repeatedly_answered_too_late() -> None:
    delay_s, answering = 3 * dialer.CONNECT_TIMEOUT_S, set()

    async def answer_late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answering.add(asyncio.current_task())
        with suppress(ConnectionError):
            await reader.read(1)
            await keep_up("the node is busy", delay_s)
            writer.write(b"%0\r\n")
            await reader.read()
        writer.close()

    async def attempt() -> tuple[bool, int]:
        began = loop.time()
        with suppress(ConnectionError):
            (await node.dial()).close("the test is over")
            return True, round(loop.time() - began)
        return False, round(loop.time() - began)

    loop = asyncio.get_running_loop()
    async with await asyncio.start_server(answer_late, "127.0.0.1", 0) as server:
        node = dialer.SocketDialer(parse_url(f"redis://127.0.0.1:{server.sockets[0].getsockname()[1]}"))
        outcomes = [await attempt() for _ in range(6)]
        await asyncio.gather(*answering)
    assert outcomes == [(False, 2), (False, 2), (False, 4), (False, 4), (True, 6), (False, 2)]


def test_pauses_differ_and_never_exceed_their_nominal_length() -> None:
    pauses = [randomized(1.0) for _ in range(200)]
    assert 0.5 <= min(pauses) < 0.6
    assert 0.9 < max(pauses) <= 1.0
