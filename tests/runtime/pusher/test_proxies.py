"""The proxies of docs/operate/proxies.md, with the configurations that stand there, while nodes stop."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import httpx2
import pytest
from websockets.asyncio.client import connect

from riverbus.core.engine import Engine
from riverbus.messages.pusher import App
from riverbus.runtime.pusher.drain import Period
from tests.kit.deadlines import within
from tests.kit.proxies import HTTP_SAMPLES, http_proxy
from tests.kit.waiting import until
from tests.runtime.pusher.edges import Front, serving

APP = App(id="1", key="key", secret="a secret of this app", prefix=b"1:")
BROWSER = "127.0.0.9"


@pytest.mark.parametrize("name", ["nginx", "haproxy", "caddy"])
@pytest.mark.uvloop
@pytest.mark.full
async def test_pages_come_back_through_the_proxy_while_nodes_stop(name: str, tmp_path: Path) -> None:
    async def stop(front: Front) -> None:
        await front.server.send_away(Period(0, 0))
        await front.server.close()

    def is_here(front: Front) -> bool:
        return f"{BROWSER}:0" in [session.address for session in front.server.pusher.sessions.values()]

    def is_gone(front: Front) -> bool:
        return not is_here(front)

    async def visit(address: str, fronts: Sequence[Front]) -> Front:
        """Some pages, one after the other. Returns the node of the last one, which is told to come back."""
        for _ in range(6):
            async with connect(f"ws://{address}/app/key", local_addr=(BROWSER, 0)) as page:
                assert json.loads(await page.recv())["event"] == "pusher:connection_established"
                [front] = [front for front in fronts if is_here(front)]
            await until(partial(is_gone, front), "the page is gone")
        return front

    async def listen(client: httpx2.AsyncClient, fronts: Sequence[Front]) -> None:
        """To event streams, whose events arrive at once."""
        for _ in range(6):
            async with client.stream("GET", "/sse/key/news") as answer:
                assert answer.status_code == 200
                lines = answer.aiter_lines()
                while not (await anext(lines)).startswith("id: "):
                    pass
                for front in fronts:
                    front.publish(b"1:news", b"hello")
                while await anext(lines) != "data: hello":
                    pass

    async with within(60), AsyncExitStack() as stack:
        fronts = [await stack.enter_async_context(serving(APP, proxies=("127.0.0.1/32",))) for _ in range(3)]
        ports = [front.address.port for front in fronts]
        address = (await stack.enter_async_context(http_proxy(HTTP_SAMPLES[name], tmp_path, ports))).address
        client = await stack.enter_async_context(httpx2.AsyncClient(base_url=f"http://{address}"))

        async def is_up() -> bool:
            try:
                return (await client.get("/resume.js")).status_code == 200
            except httpx2.TransportError:
                return False

        await until(is_up, f"{name} answers")
        await stop(await visit(address, fronts))
        await visit(address, fronts)
        await listen(client, fronts)
        for front in fronts:
            await stop(front)
        later = await client.get("/sse/key/news?token=never-logged", headers={"origin": "https://app.example"})
        assert (later.status_code, later.headers["content-type"]) == (200, "text/event-stream")
        assert later.headers["access-control-allow-origin"] == "https://app.example"
        assert (await client.post("/apps/1/events")).status_code in (502, 503)
    logged = "".join(file.read_text() for file in tmp_path.glob("*.log"))  # noqa: ASYNC240
    assert "/sse/key/news" in logged
    assert "never-logged" not in logged


@pytest.mark.parametrize("name", ["haproxy", "caddy"])  # nginx has no active checks
@pytest.mark.uvloop
@pytest.mark.full
async def test_the_proxy_avoids_a_node_that_runs_but_is_not_ready(name, tmp_path, monkeypatch):
    async with AsyncExitStack() as stack:
        fronts = [await stack.enter_async_context(serving(APP)) for _ in range(3)]
        monkeypatch.setattr(fronts[0].server.http.service, "is_draining", True)
        monkeypatch.setattr(Engine, "is_last_resort", lambda _: True)  # that excuses only a full disk
        ports = [front.address.port for front in fronts]
        address = (await stack.enter_async_context(http_proxy(HTTP_SAMPLES[name], tmp_path, ports))).address
        client = await stack.enter_async_context(httpx2.AsyncClient())
        assert (await client.get(f"http://{fronts[0].address}/ready")).status_code == 503

        async def all_reach_a_ready_node():
            try:
                for _ in range(30):
                    (await client.get(f"http://{address}/ready")).raise_for_status()
            except httpx2.HTTPError:
                return False
            return True

        await until(all_reach_a_ready_node, f"{name} avoids the node", 10)


@pytest.mark.uvloop
async def test_with_a_drain_delay_the_port_answers_checks_until_the_last_browser_has_left():
    """HAProxy would take a closed port for a dead node, and disconnect the remaining browsers at once."""
    async with within(30), AsyncExitStack() as stack:
        front = await stack.enter_async_context(serving(APP))
        for _ in range(2):
            await stack.enter_async_context(connect(f"ws://{front.address}/app/key"))
        leaving = asyncio.create_task(front.server.send_away(Period(1, 1), delay_s=0.01))
        await until(lambda: len(front.server.pusher.sessions) < 2, "the first browser leaves")
        assert bool(front.server.pusher.sessions) != front.server.http.service.is_draining
        assert front.server.is_about_to_drain
        await leaving
        assert front.server.http.service.is_draining
