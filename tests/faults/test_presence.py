"""Pages in a presence channel on several nodes, of which one is killed: who comes back is never reported gone."""

from __future__ import annotations

import asyncio
import hmac
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.client import ClientConnection, connect

from riverbus.core.pusher.signatures import sign
from tests.kit.cluster import READY_S, Node, running
from tests.kit.deadlines import within
from tests.kit.plugin import variation
from tests.kit.waiting import until

pytestmark = pytest.mark.full

ROOM = "presence-room"
GONE_S = 15.0
CONFIG = """
[[app]]
id = "1"
key = "app-key"
secret = "app-secret"
webhooks = [{ url = "%s", events = ["member_*"] }]
"""


@asynccontextmanager
async def backend(told: list[tuple[str, str]]) -> AsyncIterator[str]:
    """Takes webhooks. `told` has their names and users, once each."""
    numbers: set[str] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(asyncio.IncompleteReadError):
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
                headers = dict(line.split(": ", 1) for line in head.splitlines()[1:-1])
                body = await reader.readexactly(int(headers["content-length"]))
                assert headers["x-pusher-signature"] == hmac.new(b"app-secret", body, "sha256").hexdigest()
                [event] = json.loads(body)["events"]
                if headers["x-riverbus-hook"] not in numbers:
                    numbers.add(headers["x-riverbus-hook"])
                    told.append((event["name"], event["user_id"]))
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


async def next_event(page: ClientConnection) -> tuple[str, Any]:
    message = json.loads(await page.recv())
    return message["event"].partition(":")[2], json.loads(message["data"])


@asynccontextmanager
async def joined(node: Node, user: str) -> AsyncIterator[tuple[ClientConnection, list[str]]]:
    """A page in the channel, and whom it sees there."""
    async with connect(f"ws://127.0.0.1:{node.http_port}/app/app-key?protocol=7") as page:
        event, data = await next_event(page)
        assert event == "connection_established"
        channel_data = json.dumps({"user_id": user})
        auth = "app-key:" + sign("app-secret", f"{data['socket_id']}:{ROOM}:{channel_data}")
        wanted = {"channel": ROOM, "auth": auth, "channel_data": channel_data}
        await page.send(json.dumps({"event": "pusher:subscribe", "data": wanted}))
        event, data = await next_event(page)
        assert event == "subscription_succeeded"
        yield page, data["presence"]["ids"]


@pytest.mark.timeout(90)
@pytest.mark.parametrize("shards", [1, variation(4)])
async def test_of_the_pages_of_a_killed_node_only_those_that_stay_away_are_gone(
    is_long: bool, shards: int, tmp_path: Path
) -> None:
    told: list[tuple[str, str]] = []
    async with backend(told) as url, running(tmp_path, shards=shards, config=CONFIG % url) as cluster:
        one, killed, other = cluster.nodes
        async with joined(one, "ann") as (ann, seen), joined(killed, "bob"), joined(killed, "cleo"):
            assert seen == ["ann"]
            assert [(await next_event(ann))[1]["user_id"] for _ in range(2)] == ["bob", "cleo"]
            await killed.kill()
            async with within(GONE_S if is_long else 2 * READY_S), joined(other, "bob") as (_, seen):
                assert seen == ["ann", "bob", "cleo"]
                assert await next_event(ann) == ("member_removed", {"user_id": "cleo"})
                came = [("member_added", user) for user in ("ann", "bob", "cleo")]
                await until(lambda: told == [*came, ("member_removed", "cleo")], "the webhook has all")
