"""Keepalive on real sockets, with and without TLS. tests/core/pusher/test_keepalive.py tests the deadlines."""

from __future__ import annotations

import json
import random
from contextlib import AsyncExitStack

import pytest
from websockets.asyncio.client import connect

from riverbus import limits
from tests.kit.deadlines import within
from tests.kit.waiting import until
from tests.runtime.clients.test_send_queue import certificates_of
from tests.runtime.pusher.edges import serving

pytestmark = [pytest.mark.uvloop, pytest.mark.parametrize("has_tls", [False, True])]

PONG_BYTES = 6  # an empty masked frame


async def subscribe(page) -> None:
    await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": "news"}}))
    while json.loads(await page.recv())["event"] != "pusher_internal:subscription_succeeded":
        pass


@pytest.mark.parametrize("compresses", [False, True])
async def test_a_client_answers_pings_within_a_burst_as_it_reads(has_tls, compresses, tmp_path) -> None:
    certificates, tls = certificates_of(tmp_path) if has_tls else (None, None)
    texts = [random.Random(number).randbytes(2000).hex() for number in range(500)]
    async with within(30), serving(certificates=certificates, compresses=compresses) as front:
        url = f"{'wss' if has_tls else 'ws'}://{front.address}/app/app-key"
        async with connect(url, ssl=tls, ping_interval=None) as page:
            await subscribe(page)
            [session] = front.server.pusher.sessions.values()
            received, heard_at = session.traffic.received_bytes, session.heard_at
            front.publish(b"news", *[text.encode() for text in texts])
            assert [json.loads(await page.recv())["data"] for _ in texts] == texts
            pongs = session.taken_bytes // limits.WEB_PING_SPACING_BYTES
            assert pongs >= 7
            await until(lambda: session.traffic.received_bytes - received >= pongs * PONG_BYTES, "the pongs", 5)
            assert session.heard_at > heard_at


@pytest.mark.full
async def test_a_dead_client_with_a_full_socket_does_not_linger(has_tls, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(limits, "CLOSE_LINGER_S", 3600)
    certificates, tls = certificates_of(tmp_path) if has_tls else (None, None)
    async with within(60), serving(certificates=certificates) as front, AsyncExitStack() as stack:
        page = await connect(f"{'wss' if has_tls else 'ws'}://{front.address}/app/app-key", ssl=tls, ping_interval=None)
        stack.callback(page.transport.abort)
        await subscribe(page)
        page.transport.pause_reading()
        [session] = front.server.pusher.sessions.values()
        front.publish(b"news", *[b"x" * 8000] * 500)
        await until(lambda: session.is_blocked, "a full socket")
        monkeypatch.setattr(limits, "WEB_SILENT_S", 0)
        monkeypatch.setattr(limits, "WEB_ANSWER_S", 0)
        output = session.output
        await until(lambda: session.is_closed and not output.unsent_bytes(), "the end of the connection", 10)
        assert session.ended_by[0] == 4201
