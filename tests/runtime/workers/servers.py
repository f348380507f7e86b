"""Clients of a node with workers. Those that connect one after the other get different workers."""

from __future__ import annotations

import json
import os
import signal
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Any

import httpx2

from riverbus.conformance.pusher.site import Backend, Site, WebClient, connected, site_of
from riverbus.conformance.redis.server import Client, Wire
from tests.kit.cluster import READY_S, Node
from tests.kit.deadlines import deadline, within


def app(number: int, *lines: str) -> str:
    return "\n".join(["[[app]]", f"id = {number}", f'key = "key{number}"', f'secret = "{"s" * 20}"', *lines, ""])


async def reload(node: Node, config: str) -> None:
    said = len(node.log_text())
    Path(node.arguments[node.arguments.index("--config") + 1]).write_text(config)  # noqa: ASYNC240
    node.process.send_signal(signal.SIGHUP)
    await node.wait_says("the configuration was reloaded", said)


def is_alive(process: int) -> bool:
    """An orphan that has ended counts as dead, though nobody may wait for it."""
    try:
        os.kill(process, 0)
        stat = Path(f"/proc/{process}/stat")
        return not stat.exists() or stat.read_text().rpartition(")")[2].split()[0] != "Z"
    except ProcessLookupError, FileNotFoundError:
        return False


def worker_of(page: WebClient) -> str:
    return page.socket_id.partition(".")[0]


async def hear(page: WebClient, event: str) -> dict[str, Any]:
    """The next message of this kind."""
    async with within(READY_S):
        while (message := json.loads(await page._connection.recv()))["event"].rpartition(":")[2] != event:
            pass
    return message


async def join(page: WebClient, channel: str, user: str | None = None) -> dict[str, Any]:
    await page.say(page.subscribe(channel, user and json.dumps({"user_id": user})))
    return await hear(page, "subscription_succeeded")


class Clients:
    """They stay connected until the block of `clients_of` ends."""

    def __init__(self, node: Node, stack: AsyncExitStack, tls: ssl.SSLContext | None) -> None:
        self.node = node
        self.tls = tls
        self._stack = stack

    def redis(self) -> Client:
        wire = self._stack.enter_context(closing(Wire(self.node.resp_port, "127.0.0.1", self.tls, READY_S)))
        return Client(wire, time.monotonic() + deadline(READY_S))

    def served(self, count: int) -> list[Client]:
        """So many, each of which is answered before the next connects."""
        clients = []
        for _ in range(count):
            clients.append(self.redis())
            assert clients[-1]("PING") == "PONG"
        return clients

    def site(self, number: int) -> Site:
        url = f"http://key{number}:{'s' * 20}@127.0.0.1:{self.node.http_port}/apps/{number}"
        return site_of(url, self.tls)._replace(run="test")

    async def page(self, number: int = 1) -> WebClient:
        return await self._stack.enter_async_context(connected(self.site(number)))

    async def pages_of_two_workers(self, number: int = 1) -> tuple[WebClient, WebClient]:
        first = await self.page(number)
        for _ in range(50):  # one worker may have more connections
            if worker_of(other := await self.page(number)) != worker_of(first):
                return first, other
        raise AssertionError("one worker gets all")

    async def backend(self, number: int = 1) -> Backend:
        site = self.site(number)
        client = httpx2.AsyncClient(base_url=site.address, verify=self.tls or False, timeout=deadline(READY_S))
        return Backend(await self._stack.enter_async_context(client), site.app)


@asynccontextmanager
async def clients_of(node: Node, tls: ssl.SSLContext | None = None) -> AsyncIterator[Clients]:
    async with AsyncExitStack() as stack:
        yield Clients(node, stack, tls)
