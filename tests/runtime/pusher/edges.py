"""A node in this process, with a port for pages, and what a browser or curl does there."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from ipaddress import ip_network
from typing import Any

import httpx2
from websockets.asyncio.client import ClientConnection, connect

from riverbus.client.embedded import configuration
from riverbus.commands import Publish
from riverbus.core.ports.writes import submit_one
from riverbus.messages import Kind
from riverbus.messages.pusher import App
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.config.units import Address
from riverbus.runtime.embedded.node import EmbeddedNode
from riverbus.runtime.pusher.server import PusherServer
from riverbus.runtime.security.tls import Certificates
from tests.kit.deadlines import deadline


class Front:
    def __init__(self, node: EmbeddedNode, server: PusherServer, address: Address, client: httpx2.AsyncClient) -> None:
        self.node = node
        self.server = server
        self.address = address
        self.client = client

    def publish(self, channel: bytes, *payloads: bytes) -> None:
        assert self.node.engine is not None
        self.node.take(submit_one, self.node.engine, None, Publish(channel, Kind.PUBLISH, list(payloads)))

    @asynccontextmanager
    async def page(self, *channels: str, path: str = "/app/app-key", **more: Any) -> AsyncIterator[ClientConnection]:
        """Subscribed to these channels."""
        async with connect(f"ws://{self.address}{path}", **more) as page:
            for channel in channels:
                await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": channel}}))
                while json.loads(await page.recv())["event"] != "pusher_internal:subscription_succeeded":
                    pass
            yield page

    @asynccontextmanager
    async def stream(self, path: str, **headers: str) -> AsyncIterator[AsyncIterator[str]]:
        """An event stream's lines, without comments and empty ones. The first is `retry`."""
        async with self.client.stream("GET", path, headers=headers) as answer:
            assert answer.status_code == 200, await answer.aread()
            assert answer.headers["content-type"] == "text/event-stream"
            yield (line async for line in answer.aiter_lines() if line.strip(":"))


@asynccontextmanager
async def serving(
    *apps: App,
    web_clients_max: int = 100,
    proxies: Sequence[str] = (),
    certificates: Certificates | None = None,
    compresses: bool = False,
    settings: dict[str, Any] | None = None,
) -> AsyncIterator[Front]:
    async with AsyncExitStack() as stack:
        node = EmbeddedNode(configuration(settings), None)
        stack.push_async_callback(node.close)
        await node.start()
        assert node.engine is not None
        networks = [ip_network(each) for each in proxies]
        server = PusherServer(node.engine, node.turn, web_clients_max, networks, compresses=compresses)
        server.configure(apps or (BUILT_IN,))
        address = await server.start(Address("127.0.0.1", 0), certificates, False)
        stack.push_async_callback(server.close)
        client = await stack.enter_async_context(httpx2.AsyncClient(base_url=f"http://{address}", timeout=deadline(10)))
        yield Front(node, server, address, client)
