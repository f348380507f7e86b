"""No node, worker or edge imports a module on its event loop, once it serves. An import may hold it for a second."""

import asyncio
import os
import ssl
import sys
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta

import httpx2
import pytest
from redis.asyncio import Redis

from riverbus.conformance.pusher.site import Backend, connected, site_of
from tests.cli.stocked import TOKEN, stocked
from tests.cli.test_tour import ask_every_route
from tests.kit.deadlines import deadline
from tests.runtime.certificates import Authority
from tests.runtime.workers.servers import hear, join

SECRET = "s" * 32
# Each process calls gc.freeze when it has started (runtime/collector.py). A finder also sees imports that fail.
SITECUSTOMIZE = """
import gc, os, ssl, sys, threading, traceback

def note(what):
    if threading.current_thread() is threading.main_thread():
        frames = [f"{frame.f_code.co_filename}:{line}" for frame, line in traceback.walk_stack(sys._getframe(2))]
        print(what, *[each for each in frames if "importlib" not in each][:3], file=notes, flush=True)

class Finder:
    def find_spec(self, name, path, target=None):
        note(name)

def create_default_context(*args, create=ssl.create_default_context, **more):
    note("trusted certificates")
    return create(*args, **more)

def freeze(freeze=gc.freeze):
    global notes
    notes = open(os.path.join(os.path.dirname(__file__), f"{os.getpid()}.txt"), "a")
    sys.meta_path.insert(0, Finder())
    ssl.create_default_context = create_default_context
    freeze()

gc.freeze = freeze
"""


async def use_the_ports(node, token):
    site = site_of(f"http://shop:{SECRET}@127.0.0.1:{node.http_port}/apps/7")
    async with connected(site) as browser, site.http(60) as http:
        await join(browser, "presence-room", str(node.id))
        await Backend(http, site.app).post(
            "/events", {"name": "news", "channel": site.own("presence-room"), "data": "ü"}
        )
        await hear(browser, "news")
        stream, bearer = f"/streams/shop/{node.id}", {"authorization": f"Bearer {token}"}
        expiry = {"stream-expires-at": (datetime.now(UTC) + timedelta(hours=1)).isoformat()}
        (await http.put(stream, json=[1], headers=bearer | expiry)).raise_for_status()
        (await http.post(stream, json=2, headers=bearer)).raise_for_status()
        (await http.head(stream, headers=bearer)).raise_for_status()
        for path in (stream, f"{stream}?offset=-1&live=sse", "/sse/shop/news", "/resume.js", "/up", "/ready", "/"):
            async with http.stream("GET", path, headers=bearer) as response:
                assert response.status_code == 200, path
        for path in (stream, "/apps/7/channels", "/nothing"):
            assert (await http.get(path)).is_client_error
    async with Redis(host="127.0.0.1", port=node.resp_port) as redis:
        for line in ("INFO everything", "CLIENT LIST", "CONFIG GET *", "ACL LIST", "BUS.APP 7", "PFADD h a"):
            assert await redis.execute_command(*line.split()) is not None
        assert await redis.eval("return cjson.encode({redis.sha1hex('')})", 0)


async def use_an_app_with_webhooks(made, authority):
    posted = asyncio.Queue()

    async def take(reader, writer):
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head = await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
            await reader.read()
            posted.put_nowait(head.split()[1])

    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(*authority.issue("backend"))
    url = f"http://127.0.0.1:{made.cluster.node(1).admin_port}"
    async with (
        await asyncio.start_server(take, "127.0.0.1", 0) as plain,
        await asyncio.start_server(take, "127.0.0.1", 0, ssl=tls) as secure,
        httpx2.AsyncClient(base_url=url, headers={"authorization": f"Bearer {TOKEN}"}, timeout=deadline(60)) as admin,
    ):
        hooks = [
            f"http://ann:hers@localhost:{plain.sockets[0].getsockname()[1]}/plain",
            f"https://127.0.0.1:{secure.sockets[0].getsockname()[1]}/secure",
        ]
        assert (await admin.post("/api/apps", json={"members": -1, "origins": "https://ü.example"})).status_code == 400
        app = {"id": "7", "key": "shop", "secret": SECRET, "webhooks": hooks}
        (await admin.post("/api/apps", json=app)).raise_for_status()
        signed = await admin.post("/api/apps/7/token", json={"rights": {"read": ["*"], "write": ["*"]}})
        for node in (*made.cluster.nodes[:2], made.edge):
            await use_the_ports(node, signed.json()["token"])
        awaited = {b"/plain", b"/secure"}
        while awaited:
            awaited.discard(await asyncio.wait_for(posted.get(), deadline(60)))
        assert "records" in (await admin.get("/api/apps/7/log")).text
        (await admin.post("/api/apps/7/remove", json={})).raise_for_status()


@pytest.mark.full
async def test_the_loop_imports_nothing_while_it_serves(tmp_path, monkeypatch):
    watch, authority = tmp_path / "watch", Authority(tmp_path)
    watch.mkdir()
    (watch / "sitecustomize.py").write_text(SITECUSTOMIZE)
    monkeypatch.setenv("PYTHONPATH", str(watch), prepend=os.pathsep)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca))
    async with stocked(tmp_path, sys.executable) as made:
        await made.cluster.wait_converged()
        await ask_every_route(made.cluster.node(1), made.edge)
        await use_an_app_with_webhooks(made, authority)
        notes = [file.read_text() for file in watch.glob("*.txt")]
    assert len(notes) >= 5, "three nodes, a worker and an edge"
    assert not any(notes), "".join(notes)
