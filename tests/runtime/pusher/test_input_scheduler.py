"""Thousands of pages may come at once: each turn hears some of them, in order, and accepts more than one."""

from __future__ import annotations

import asyncio
import socket
from functools import partial
from itertools import pairwise

import pytest

from riverbus import limits
from riverbus.runtime.pusher import input_scheduler
from riverbus.runtime.pusher.input_scheduler import InputScheduler
from tests.kit.deadlines import within
from tests.malformed.edge_world import Transport
from tests.runtime.pusher.edges import serving

MANY = 48
UPGRADE = (
    b"GET /app/app-key HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


class Page(Transport):
    is_read = True

    def pause_reading(self) -> None:
        self.is_read = False

    def resume_reading(self) -> None:
        self.is_read = True


async def test_a_turn_has_some_milliseconds_for_pages_and_the_rest_waits_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now_s = 0.0
    heard: list[bytes] = []

    def hear(data: bytes) -> None:
        nonlocal now_s
        now_s += limits.WEB_TURN_S / 2
        heard.append(data)
        if data == b"5":
            raise ValueError("the others are heard all the same")

    monkeypatch.setattr(input_scheduler, "perf_counter", lambda: now_s)
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda *_: None)
    line, pages = InputScheduler(loop), [Page() for _ in range(12)]
    for number, page in enumerate(pages):
        line.submit(page, partial(hear, b"%d" % number))
    counts = [len(heard)]
    assert [page.is_read for page in pages] == [True] * 2 + [False] * 10
    while len(heard) < len(pages):
        await asyncio.sleep(0)
        counts.append(len(heard))
    assert counts == [2, 4, 6, 8, 10, 12]
    assert all(page.is_read for page in pages)
    assert heard == [b"%d" % number for number in range(12)]


@pytest.mark.uvloop
async def test_a_page_that_says_much_at_once_is_heard_piece_by_piece_and_others_in_between(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An empty frame has six bytes and costs as much as a long one: one write took half a second."""
    monkeypatch.setattr(limits, "WEB_TURN_S", 0.0)
    async with within(30), serving() as front, front.page("a") as loud, front.page("a") as other:
        loud.transport.write(b"\x8a\x80mask" * 10_000)
        await other.send('{"event":"pusher:ping"}')
        assert "pusher:pong" in str(await other.recv())
        assert front.server.scheduler._queue, "the first page has more to say"
        await loud.send('{"event":"pusher:ping"}')
        assert "pusher:pong" in str(await loud.recv())


async def test_what_a_connection_said_is_heard_in_order_and_its_end_comes_last(monkeypatch: pytest.MonkeyPatch) -> None:
    heard: list[bytes] = []
    monkeypatch.setattr(limits, "WEB_TURN_S", 0.0)
    line, loud, other = InputScheduler(asyncio.get_running_loop()), Page(), Page()
    for said in (b"1", b"2", b"end"):
        line.submit(loud, partial(heard.append, said))
    line.submit(other, partial(heard.append, b"other"))
    while len(heard) < 4:
        assert not loud.is_read
        await asyncio.sleep(0)
    assert loud.is_read
    assert heard == [b"1", b"other", b"2", b"end"]


@pytest.mark.uvloop
async def test_pages_that_come_at_once_are_accepted_in_few_turns_and_greeted_over_many(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """uvloop alone accepts one a turn: a busy node took 100 a second, and then heard all of them in one turn."""
    monkeypatch.setattr(limits, "WEB_TURN_S", 0.0)
    monkeypatch.setattr(limits, "HTTP_ACCEPTS", MANY // 3)
    async with serving() as front:
        host, port = front.address
        clients = [socket.create_connection((host, port)) for _ in range(MANY)]
        for client in clients:
            client.sendall(UPGRADE)
        state, sessions = front.server.http, front.server.pusher.sessions
        accepted, greeted = [0], [0]
        while greeted[-1] < MANY:
            await asyncio.sleep(0)
            accepted.append(len(state.connections) + len(sessions))
            greeted.append(len(sessions))
        assert accepted.index(MANY) <= 2 * MANY // limits.HTTP_ACCEPTS
        assert max(later - sooner for sooner, later in pairwise(greeted)) <= 2
        for client in clients:
            client.close()
