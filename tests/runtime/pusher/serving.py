"""Nodes in this process, each with a port for pages and their backends."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any
from urllib.parse import urlencode

import httpx2
from websockets.asyncio.client import ClientConnection, connect

from riverbus import limits
from riverbus.client.embedded import configuration
from riverbus.conformance.pusher.site import Backend as SigningBackend
from riverbus.messages.pusher import App
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.config.units import Address
from riverbus.runtime.embedded.cluster import EmbeddedCluster
from riverbus.runtime.pusher.server import PusherServer
from tests.kit.deadlines import deadline


class Backend(SigningBackend):
    """Also sends what no library sends."""

    def request(self, path: str, body: object) -> bytes:
        """A request as its bytes."""
        path, content = f"/apps/{self.app.id}{path}", json.dumps(body).encode()
        query = urlencode(self.signed("POST", path, {}, content))
        head = f"POST {path}?{query} HTTP/1.1\r\nhost: {self.client.base_url.host}\r\ncontent-length: {len(content)}"
        return f"{head}\r\n\r\n".encode() + content

    async def post_a_part(self, path: str, part: bytes, length: int = limits.API_BODY_BYTES_MAX) -> int:
        """The status of a request whose body is this, and never ends unless that is its length."""
        path = f"/apps/{self.app.id}{path}"
        url = self.client.base_url
        reader, writer = await asyncio.open_connection(url.host, url.port)
        query = urlencode(self.signed("POST", path, {}, part[:1000]))
        writer.write(f"POST {path}?{query} HTTP/1.1\r\nhost: {url.host}\r\ncontent-length: {length}\r\n\r\n".encode())
        writer.write(part)
        status = int((await reader.readline()).split()[1])
        writer.close()
        return status

    @asynccontextmanager
    async def page(self, *channels: str) -> AsyncIterator[ClientConnection]:
        """Subscribed to public channels."""
        url = f"{self.client.base_url}/app/{self.app.key}?protocol=7".replace("http", "ws", 1)
        async with connect(url) as page:
            await page.recv()
            for channel in channels:
                await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": channel}}))
                assert "succeeded" in str(await page.recv())
            yield page


class Served:
    """`backends` are of the first app, one for each node."""

    def __init__(self, cluster: EmbeddedCluster, clients: list[httpx2.AsyncClient], apps: tuple[App, ...]) -> None:
        self.cluster = cluster
        self.apps = apps
        self.backends = [Backend(client, apps[0]) for client in clients]


@asynccontextmanager
async def serving(*apps: App, nodes: int = 1, settings: Mapping[str, Any] | None = None) -> AsyncIterator[Served]:
    apps = apps or (BUILT_IN,)
    async with AsyncExitStack() as stack:
        cluster = EmbeddedCluster([configuration(settings, id=number) for number in range(1, nodes + 1)])
        stack.push_async_callback(cluster.close)
        await cluster.start()
        clients = []
        for node in cluster.nodes.values():
            assert node.engine is not None
            pusher = PusherServer(node.engine, node.turn, 1000)
            pusher.configure(apps)
            address = await pusher.start(Address("127.0.0.1", 0), None, False)
            stack.push_async_callback(pusher.close)
            clients.append(
                await stack.enter_async_context(httpx2.AsyncClient(base_url=f"http://{address}", timeout=deadline(10)))
            )
        yield Served(cluster, clients, apps)
