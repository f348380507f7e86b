"""The port for pages and backends, attacked by somebody at another address: nobody else notices, and all is counted.

He holds thousands of connections open with half a request or half a frame, forges signatures, and repeats a request
that he has recorded. Meanwhile a backend publishes, and a page hears all of it once.
"""

from __future__ import annotations

import asyncio
import json
import resource
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx2
import pytest

from riverbus.limits import API_REQUESTS_MAX, MIB
from riverbus.messages.pusher import App
from riverbus.runtime.config.apps import BUILT_IN
from tests.faults.fresh import running_fresh
from tests.kit.cluster import Node
from tests.kit.deadlines import deadline
from tests.kit.waiting import until
from tests.runtime.pusher.serving import Backend

pytestmark = pytest.mark.full

STRANGER = ("127.0.0.2", 0)
EACH = 600  # connections of a kind
HEAD = b"GET /app/app-key?protocol=7 HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: upgrade\r\nupgrade: websocket\r\n"
HALVES = {
    "nothing": b"",
    "half a head": b"POST /apps/1/events HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-le",
    "half a frame": HEAD
    + b"sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n\x81\xfe\xff\xff0000"
    + bytes(50),
}


@asynccontextmanager
async def undisturbed(node: Node) -> AsyncIterator[Backend]:
    """A backend publishes beside the block, and a page gets each event once, in order."""
    async with httpx2.AsyncClient(base_url=f"http://127.0.0.1:{node.http_port}", timeout=deadline(20)) as client:
        backend, is_over, count = Backend(client, BUILT_IN), asyncio.Event(), 0

        async def publish() -> None:
            nonlocal count
            while not is_over.is_set():
                event = {"name": "number", "channel": "numbers", "data": f"{count}", "idempotency_key": f"{count}"}
                status = (await backend.post("/events", event)).status_code
                assert status in (200, 503, 504), "on a busy machine an event may be late: it is sent again"
                count += status == 200

        async with backend.page("numbers") as page, asyncio.TaskGroup() as group:
            group.create_task(publish())
            yield backend
            after = count + 20
            await until(lambda: count > after, "the backend is still answered")
            is_over.set()
            heard = [json.loads(await page.recv())["data"] for _ in range(after)]
        assert heard == [f"{number}" for number in range(after)]


async def dropped(node: Node) -> dict[str, int]:
    found: dict[str, int] = (await node.status())["sessions"]["dropped"]
    return found


@pytest.mark.timeout(120)
async def test_strangers_with_half_requests_forged_and_repeated_ones_harm_nobody(tmp_path: Path) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

    async def flood(node: Node) -> None:
        before, descriptors = node.rss_bytes(), node.descriptors()
        writers = []
        for half in HALVES.values():
            for _ in range(EACH):
                _, writer = await asyncio.open_connection("127.0.0.1", node.http_port, local_addr=STRANGER)
                writer.write(half)
                writers.append(writer)
        await until(lambda: node.descriptors() > descriptors + EACH, "the pages are connected")
        assert node.descriptors() < descriptors + EACH + API_REQUESTS_MAX + 20, "who sends no request makes room"
        assert node.rss_bytes() - before < 64 * MIB
        for writer in writers:
            writer.transport.abort()
        await until(lambda: node.descriptors() < descriptors + 20, "what they held is free")

    async def forge(backend: Backend) -> None:
        guess = Backend(backend.client, App(id="1", key="app-key", secret="guessed", prefix=b""))
        answers = await asyncio.gather(*[guess.post("/events", {}) for _ in range(300)])
        assert {answer.status_code for answer in answers} == {401}

    async def repeat(backend: Backend) -> None:
        """Its key is in the body, so it is signed as well."""
        path = "/apps/1/events"
        content = json.dumps({"name": "pay", "channel": "orders", "data": "once", "idempotency_key": "7"}).encode()
        query = backend.signed("POST", path, {}, content)
        async with backend.page("orders") as page:
            for _ in range(20):
                assert (await backend.client.post(path, params=query, content=content)).status_code == 200
            await backend.post("/events", {"name": "end", "channel": "orders", "data": ""})
            assert [json.loads(await page.recv())["event"] for _ in range(2)] == ["pay", "end"]

    async with running_fresh(tmp_path) as cluster:
        (node,) = cluster.nodes
        async with undisturbed(node) as backend:
            await flood(node)
            await forge(backend)
            await repeat(backend)
        counted = await dropped(node)
        assert counted["api_crowded"] >= 2 * EACH - API_REQUESTS_MAX
        assert counted["api_unsigned"] == 300
