"""The proxies of docs/operate/proxies.md, with the configurations that stand there, while nodes stop."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import httpx
import pytest
from websockets.asyncio.client import connect

from riverbus.messages.pusher import App
from riverbus.runtime.config.units import Address
from tests.kit.cluster import die_with_parent, until
from tests.kit.ports import free_ports
from tests.kit.programs import need
from tests.runtime.pusher.edges import Front, serving

PAGE = Path(__file__).parents[3] / "docs/operate/proxies.md"
COMMANDS = {
    "nginx": ("-p", ".", "-e", "stderr", "-c"),
    "haproxy": ("-db", "-f"),
    "caddy": ("run", "--adapter", "caddyfile", "--config"),
}
PLACES = "".join(f"{kind}_temp_path {kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
AROUND = {  # what Debian's files have
    "nginx": "daemon off;\npid pid;\nevents {{}}\nhttp {{\naccess_log off;\n" + PLACES + "{}}}\n",
    "haproxy": "{}",
    "caddy": "{}",
}
APP = App(id="1", key="key", secret="a secret of this app", prefix=b"1:")
BROWSER = "127.0.0.9"


@asynccontextmanager
async def proxy(
    name: str, path: Path, nodes: Sequence[Address | str], balance: str = "leastconn", page: Path = PAGE
) -> AsyncIterator[str]:
    """Its address. `balance` is for HAProxy: with `first`, all requests go to the first node that is up."""
    program = shutil.which(name, path="/usr/sbin") or name
    need(program)
    [port] = free_ports(1)
    found = re.search(rf"^```{name}\n(.*?)^```", await asyncio.to_thread(page.read_text), re.M | re.S)
    assert found is not None
    text = re.sub(r"10\.0\.0\.(\d):6001", lambda node: str(nodes[int(node[1]) - 1]), found[1])
    text = re.sub(r"\b(80|443)\b", str(port), text).replace("balance leastconn", f"balance {balance}")
    text = re.sub(r"\A{", "{\nadmin off\nauto_https off", text).replace("/var/log/nginx", str(path))
    (path / "config").write_text(AROUND[name].format(text))
    command = program, *COMMANDS[name], str(path / "config")
    with (path / "output.log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            *command, cwd=path, stdout=log, stderr=log, preexec_fn=die_with_parent
        )
    try:
        yield f"127.0.0.1:{port}"
    finally:
        process.terminate()
        await process.wait()


@pytest.mark.parametrize("name", COMMANDS)
@pytest.mark.uvloop
@pytest.mark.full
async def test_pages_come_back_through_the_proxy_while_nodes_stop(name: str, tmp_path: Path) -> None:
    async def stop(front: Front) -> None:
        await front.server.send_away(0)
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

    async def listen(client: httpx.AsyncClient, fronts: Sequence[Front]) -> None:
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

    async with asyncio.timeout(60):
        async with AsyncExitStack() as stack:
            fronts = [await stack.enter_async_context(serving(APP, proxies=("127.0.0.1/32",))) for _ in range(3)]
            address = await stack.enter_async_context(proxy(name, tmp_path, [front.address for front in fronts]))
            client = await stack.enter_async_context(httpx.AsyncClient(base_url=f"http://{address}"))

            async def is_up() -> bool:
                try:
                    return (await client.get("/resume.js")).status_code == 200
                except httpx.TransportError:
                    return False

            await until(is_up, f"{name} answers")
            await stop(await visit(address, fronts))
            await visit(address, fronts)
            await listen(client, fronts)
            for front in fronts:
                await stop(front)
            later = await client.get("/sse/key/news?token=never-logged")
            assert (later.status_code, later.headers["content-type"]) == (200, "text/event-stream")
            assert later.headers["access-control-allow-origin"] == "*"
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
        address = await stack.enter_async_context(proxy(name, tmp_path, [front.address for front in fronts]))
        client = await stack.enter_async_context(httpx.AsyncClient())
        assert (await client.get(f"http://{fronts[0].address}/ready")).status_code == 503

        async def all_reach_a_ready_node():
            try:
                for _ in range(30):
                    (await client.get(f"http://{address}/ready")).raise_for_status()
            except httpx.HTTPError:
                return False
            return True

        await until(all_reach_a_ready_node, f"{name} avoids the node", 10)
