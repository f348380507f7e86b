"""Clients with and without permessage-deflate at one port: what each gets, and how much work that is."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count, pairwise
from typing import Any
from unittest.mock import Mock, patch

import pytest
from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed

from riverbus import limits
from riverbus.core.pusher.signatures import sign
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.pusher import input_scheduler
from riverbus.wire.pusher import deflate
from riverbus.wire.pusher.deflate import Deflater
from tests.kit.deadlines import within
from tests.runtime.pusher.edges import Front, serving
from tests.runtime.pusher.test_handshake import HANDSHAKE, KEY
from tests.runtime.pusher.test_server import ask

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]

LONG = "an order was paid. " * 100
PING = json.dumps({"event": "pusher:ping", "data": {}})


class Page:
    def __init__(self, front: Front, socket: ClientConnection, socket_id: str) -> None:
        self.socket = socket
        self.socket_id = socket_id
        self.session = front.server.pusher.sessions[socket_id]

    async def next(self) -> dict[str, Any]:
        return json.loads(await self.socket.recv())

    async def subscribe(self, channel: str, **more: str) -> dict[str, Any]:
        signed = ":".join([self.socket_id, channel, *([more["channel_data"]] if "channel_data" in more else [])])
        data = {"channel": channel, "auth": f"{BUILT_IN.key}:{sign(BUILT_IN.secret, signed)}", **more}
        await self.socket.send(json.dumps({"event": "pusher:subscribe", "data": data}))
        answer = await self.next()
        assert answer["event"] == "pusher_internal:subscription_succeeded", answer
        return json.loads(answer["data"])

    @property
    def got_compressed(self) -> bool:
        """It tells whether all its bytes so far are fewer than those of one long message."""
        return self.session.taken_bytes < len(LONG)


@asynccontextmanager
async def pages(*compressions: str | None) -> AsyncIterator[tuple[Front, list[Page]]]:
    async with within(30), serving(compresses=True) as front, AsyncExitStack() as stack:
        found = []
        for compression in compressions:
            socket = await stack.enter_async_context(front.page(compression=compression))
            found.append(Page(front, socket, json.loads(json.loads(await socket.recv())["data"])["socket_id"]))
        yield front, found


@pytest.fixture
def compress() -> Iterator[Mock]:
    with patch.object(Deflater, "compress", autospec=True, side_effect=Deflater.compress) as counted:
        yield counted


def event(data: str, socket: str | None = None) -> bytes:
    return json.dumps({"event": "said", "data": data, "socket": socket}).encode()


async def test_offers_are_answered_only_with_the_setting() -> None:
    name, agreed = "Sec-WebSocket-Extensions", "sec-websocket-extensions: permessage-deflate; server_no"
    async with within(30), serving(compresses=True) as on, serving() as off:
        for front, lines, status, is_agreed in (
            (on, f"{name}: permessage-deflate\n{name}: other\n", 101, True),
            (on, f"{name}: permessage-deflate; level=1\n{name}: permessage-deflate\n", 101, True),
            (on, f"{name}: permessage-deflate\nUser-Agent: Mozilla/5.0 Version/15.1 Safari/605\n", 101, False),
            (on, "", 101, False),
            (on, f"{name}: permessage-deflate;;\n", 400, False),
            (off, f"{name}: permessage-deflate\n", 101, False),
            (off, f"{name}: permessage-deflate;;\n", 101, False),
        ):
            answer = (await ask(front, HANDSHAKE.replace(KEY, KEY + lines))).decode("latin-1")
            assert answer.startswith(f"HTTP/1.1 {status} "), answer
            assert (agreed in answer) == ("sec-websocket-extensions:" in answer) == is_agreed


async def test_a_broadcast_is_compressed_once_with_its_id_and_once_without(compress: Mock) -> None:
    async with pages(*["deflate", None] * 9) as (front, everybody):
        plain, resuming, late = everybody[:6], everybody[6:12], everybody[12:]
        for page in plain:
            await page.subscribe("news")
        front.publish(b"news", event(f"{LONG}1"))
        assert [await page.next() for page in plain] == [{"event": "said", "channel": "news", "data": f"{LONG}1"}] * 6
        assert compress.call_count == 1

        for page in resuming:
            await page.subscribe("news", since="now")
        front.publish(b"news", event(f"{LONG}2"))
        heard = [await page.next() for page in plain + resuming]
        assert [(each["data"], "id" in each) for each in heard] == [(f"{LONG}2", at >= 6) for at in range(12)]
        assert compress.call_count == 3

        for page in late:  # each reads the history by itself
            await page.subscribe("news", since="-2")
            assert [(await page.next())["data"] for _ in range(2)] == [f"{LONG}1", f"{LONG}2"]
        assert compress.call_count == 4
        assert [page.got_compressed for page in everybody] == [True, False] * 9


async def test_nothing_is_compressed_for_a_channel_whose_clients_take_no_compression(compress: Mock) -> None:
    async with pages(None, "deflate") as (front, (page, _)):
        await page.subscribe("news")
        front.publish(b"news", event(LONG))
        assert ((await page.next())["data"], compress.call_count) == (LONG, 0)


async def test_events_leave_out_their_senders(compress: Mock) -> None:
    async with pages("deflate", "deflate", None) as (front, everybody):
        for page in everybody:
            await page.subscribe("private-room")
        texts = [f"{LONG}0", "short", f"{LONG}2"]
        senders = [page.socket_id for page in everybody]
        front.publish(b"private-room", *map(event, texts, senders), event("end"))
        for page, own in zip(everybody, texts, strict=True):
            assert [(await page.next())["data"] for _ in range(3)] == [*(it for it in texts if it != own), "end"]

        sender, *others = everybody
        await sender.socket.send(json.dumps({"event": "client-a", "channel": "private-room", "data": LONG}))
        assert [(await page.next())["data"] for page in others] == [LONG, LONG]
        await sender.socket.send(PING)
        assert (await sender.next())["event"] == "pusher:pong"
        assert ([page.got_compressed for page in everybody], compress.call_count) == ([True, True, False], 3)


async def test_lists_of_members_and_their_changes_are_compressed() -> None:
    async with pages("deflate", None, "deflate") as (_, everybody):
        for number, page in enumerate(everybody):
            member = json.dumps({"user_id": str(number), "user_info": LONG})
            listed = await page.subscribe("presence-room", channel_data=member)
            assert listed["presence"]["hash"] == {str(each): LONG for each in range(number + 1)}
            for earlier in everybody[:number]:
                assert json.loads((await earlier.next())["data"]) == json.loads(member)
        assert [page.got_compressed for page in everybody] == [True, False, True]


async def test_the_limit_of_an_inflated_message_rises_with_a_signed_subscription() -> None:
    padded = PING.ljust(limits.WEB_MESSAGE_BYTES_MAX + 1)
    async with pages("deflate", "deflate") as (_, (stranger, member)):
        await member.subscribe("private-room")
        await member.socket.send(padded)
        assert (await member.next())["event"] == "pusher:pong"
        await stranger.socket.send(padded)
        with pytest.raises(ConnectionClosed) as closed:
            await stranger.next()
        assert closed.value.rcvd.code == 1009


async def test_small_frames_that_inflate_to_much_are_heard_over_many_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Here only inflating takes time, and one message takes all that a turn has."""
    loop, turns, turn, inflated_in, inflate = asyncio.get_running_loop(), count(1), 0, [], deflate._inflate

    def count_turns() -> None:
        nonlocal turn
        if (turn := next(turns)) < 100_000 and len(inflated_in) < 40:
            loop.call_soon(count_turns)

    def note(payload: bytes, bytes_max: int) -> bytes:
        inflated_in.append(turn)
        return inflate(payload, bytes_max)

    async with pages("deflate") as (_, (page,)):
        monkeypatch.setattr(deflate, "_inflate", note)
        monkeypatch.setattr(input_scheduler, "perf_counter", lambda: len(inflated_in) * 2 * limits.WEB_TURN_S)
        for _ in range(40):
            page.socket.protocol.send_text(PING.ljust(limits.WEB_MESSAGE_BYTES_MAX).encode())
        page.socket.transport.write(b"".join(page.socket.protocol.data_to_send()))
        count_turns()
        assert [(await page.next())["event"] for _ in range(40)] == ["pusher:pong"] * 40
        assert all(earlier < later for earlier, later in pairwise(inflated_in[1:]))
