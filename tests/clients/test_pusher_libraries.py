"""Pusher's own server libraries, unmodified, and pysher, a client for Python programs, with three nodes.

A backend is told one node's address, and the socket id of a page at another node. It first signs what this page needs
to subscribe and to sign in. Then it publishes, asks about channels, reads what a node has posted to a webhook, and
prints the answers. At last it ends the page's connection. All libraries have to come to the same.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import uuid
from collections import defaultdict
from typing import Any

import pytest
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosedError

from riverbus.core.pusher.signatures import sign
from riverbus.messages.pusher import App, Webhook
from tests.clients.test_applications import Application, copy_scripts, go, node, php, python, ruby
from tests.kit.cluster import Cluster
from tests.kit.deadlines import deadline, within
from tests.kit.waiting import until
from tests.runtime.pusher.edges import serving

TIMEOUT_S = 60
GO = go("pusher")  # cannot end connections
BACKENDS = [
    python("pusher_backend").case("python"),
    node("pusher_backend", needs="pusher").case("node"),
    GO.case("go"),
    php("pusher_backend").case("php", optional=True),
    ruby("pusher_backend").case("ruby", optional=True),
]
PYSHER = python("pysher_pages")


async def receive(page: ClientConnection) -> dict[str, Any]:
    message: dict[str, Any] = json.loads(await page.recv())
    return message


async def subscribe(page: ClientConnection, channel: str, **signed: str) -> Any:
    await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": channel, **signed}}))
    answer = await receive(page)
    assert (answer["event"], answer["channel"]) == ("pusher_internal:subscription_succeeded", channel), answer
    return json.loads(answer["data"])


def told(event: dict[str, Any]) -> list[Any]:
    """Libraries write JSON with spaces or without."""
    data = json.loads(event["data"]) if event["data"][0] in "{[" else event["data"]
    return [event["event"], sorted(data) if event["event"] == "sealed" else data]


@pytest.fixture
async def hooks() -> list[dict[str, str]]:
    """Requests of a node to a webhook: a channel is occupied, and a page sends an event there."""
    posted: list[dict[str, str]] = []
    is_over = asyncio.Event()

    async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while head := (await reader.readline() and await reader.readuntil(b"\r\n\r\n")).decode():
            headers = dict(line.split(": ", 1) for line in head.lower().splitlines()[:-1])
            assert headers["content-type"] == "application/json"
            body = (await reader.readexactly(int(headers["content-length"]))).decode()
            posted.append({"key": headers["x-pusher-key"], "signature": headers["x-pusher-signature"], "body": body})
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
        writer.close()
        await writer.wait_closed()
        is_over.set()

    async with within(TIMEOUT_S), await asyncio.start_server(take, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        app = App(id="1", key="app-key", secret="app-secret", prefix=b"1:", webhooks=(Webhook(url=url),))
        async with serving(app) as front, front.page() as page:
            socket_id = json.loads((await receive(page))["data"])["socket_id"]
            await subscribe(page, "private-room", auth=f"app-key:{sign(app.secret, f'{socket_id}:private-room')}")
            event = {"event": "client-typing", "channel": "private-room", "data": {"who": "änn"}}
            await page.send(json.dumps(event, ensure_ascii=False))
            await until(lambda: len(posted) == 2, "the webhook has both")
        await is_over.wait()
    return posted


@pytest.mark.timeout(2 * TIMEOUT_S)
@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.uvloop
async def test_a_backend_with_pushers_library_reaches_pages(
    backend: Application, cluster: Cluster, hooks: list[dict[str, str]]
) -> None:
    copy_scripts(backend)
    run = uuid.uuid4().hex[:8]
    names = ["chat", "private", "private-encrypted", "presence"]
    chat, secret, sealed, room = channels = [f"{name}-{run}" for name in names]
    forged = {**hooks[1], "body": hooks[1]["body"].replace("änn", "bob")}

    def check(outcome: dict[str, Any], secret: str, socket_id: str) -> None:
        assert outcome["channels"] == [secret]
        assert {"occupied": True, "subscription_count": 1}.items() <= outcome["channel"].items()
        assert [user["id"] for user in outcome["users"]] == ["ann"]
        assert any(text in str(outcome["wrong secret"]) for text in ("401", "BadAuth", "AuthenticationError"))
        (occupied,), (typing,), none = outcome["hooks"]
        assert (occupied["name"], occupied["channel"]) == ("channel_occupied", "private-room")
        assert (typing["name"], typing["event"]) == ("client_event", "client-typing")
        assert json.loads(typing["data"]) == {"who": "änn"}
        assert none is None, "its body is not what was signed"

    async with (
        within(TIMEOUT_S),
        connect(f"ws://127.0.0.1:{cluster.nodes[1].http_port}/app/app-key") as page,
    ):
        socket_id = json.loads((await receive(page))["data"])["socket_id"]
        await subscribe(page, chat)
        process = await asyncio.create_subprocess_exec(
            *backend.command,
            env={
                **os.environ,
                "EDGE": f"127.0.0.1:{cluster.nodes[0].http_port}",
                "SOCKET_ID": socket_id,
                "CHANNELS": ",".join(channels),
                "HOOKS": json.dumps([*hooks, forged]),
            },
            stdout=asyncio.subprocess.PIPE,
        )
        assert process.stdout is not None
        for_secret, for_sealed, for_room, for_ann = json.loads(await process.stdout.readline())
        await page.send(json.dumps({"event": "pusher:signin", "data": for_ann}))
        assert (await receive(page))["event"] == "pusher:signin_success"
        await subscribe(page, secret, **for_secret)
        assert len(for_sealed.pop("shared_secret")) == 44
        await subscribe(page, sealed, **for_sealed)
        assert (await subscribe(page, room, **for_room))["presence"]["ids"] == ["ann"]
        events = defaultdict(list)
        for _ in range(4):
            event = await receive(page)
            events[event["channel"]].append(told(event))
        assert events == {
            chat: [["news", {"text": "hällo"}], ["one", "1"]],
            secret: [["two", [2]]],
            sealed: [["sealed", ["ciphertext", "nonce"]]],
        }
        check(json.loads(await process.stdout.readline()), secret, socket_id)
        if backend is not GO:
            assert (await receive(page))["data"]["code"] == 4009
            with pytest.raises(ConnectionClosedError):
                await page.recv()
        assert await process.wait() == 0


@pytest.mark.timeout(2 * TIMEOUT_S)
@pytest.mark.needs(PYSHER.needs)
def test_pysher_hears_a_backend_and_another_page(cluster: Cluster) -> None:
    """It pings before it subscribes, and signs for itself."""
    edges = ",".join(f"127.0.0.1:{each.http_port}" for each in cluster.nodes)
    ended = subprocess.run(
        PYSHER.command, env={**os.environ, "EDGES": edges}, capture_output=True, text=True, timeout=deadline(TIMEOUT_S)
    )
    assert ended.returncode == 0, ended.stderr
    heard = json.loads(ended.stdout)
    assert heard == [["news", "from the backend"], ["client-hello", '{"from": "another page"}']]
