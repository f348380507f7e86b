"""What each sample of an HTTP proxy does by itself when nodes fail. Stand-ins for nodes record what reaches them."""

from __future__ import annotations

import asyncio
import re
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import httpx2
import pytest

from riverbus import limits
from tests.kit.deadlines import deadline
from tests.kit.ports import free_ports
from tests.kit.proxies import TLS_SAMPLES, http_proxy
from tests.kit.waiting import until

ORIGIN = "https://app.example"
ACCEPT = {"accept": "text/event-stream"}
EVENT_SOURCE = ACCEPT | {"cache-control": "no-cache"}  # without TLS, browsers send no Sec-Fetch headers
STREAM = "/streams/key/run?offset=-1&live=sse"

pytestmark = pytest.mark.full


@contextmanager
def stand_ins(ports):
    """Servers that answer a GET with their port, and hang up after a POST. Yields the headers of the POSTs."""
    posts = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            port = b"%d" % self.server.server_address[1]
            self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(port), port))

        def do_POST(self):
            self.rfile.read(int(self.headers["content-length"]))
            posts.append(self.headers)
            self.close_connection = True

    with ExitStack() as stack:
        for port in ports:
            server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", port), Handler))
            Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
            stack.callback(server.shutdown)
        yield posts


@asynccontextmanager
async def client_behind(name, path, ports):
    async with (
        http_proxy(TLS_SAMPLES[name], path, ports) as proxy,
        httpx2.AsyncClient(
            base_url=proxy.url, headers={"origin": ORIGIN}, verify=False, timeout=deadline(30)
        ) as client,
    ):
        yield client


async def until_all_are_used(client, ports):
    unused = set(map(str, ports))

    async def are_all_used():
        unused.discard((await client.get("/up")).text)
        return not unused

    await until(are_all_used, "the proxy uses every node")


def assert_browsers_may_read(response):
    assert response.headers.get("access-control-allow-origin") == ORIGIN
    assert response.headers.get("access-control-allow-credentials") == "true"


@pytest.mark.parametrize("name", TLS_SAMPLES)
async def test_without_nodes_only_event_streams_get_200_and_nodes_are_used_when_back(name, tmp_path):
    ports = free_ports(3)
    async with client_behind(name, tmp_path, ports) as client:
        empty_streams = asyncio.gather(
            client.get("/sse/key/news.html"),  # nginx would take the type from the name
            client.get("/prefix/sse/key/news", headers=EVENT_SOURCE),
            client.get(STREAM, headers=EVENT_SOURCE),
        )
        errors = asyncio.gather(
            client.get(STREAM, headers=ACCEPT),  # PyPI's client would take an empty stream for the whole answer
            client.get("/streams/key/sse/run?offset=-1&live=long-poll"),
            client.post("/streams/key/run", headers=EVENT_SOURCE | {"sec-fetch-mode": "cors"}, json=1),
            client.post("/apps/1/events", json={}),
        )
        await asyncio.gather(empty_streams, errors)
        for response in errors.result():
            assert response.status_code in (502, 503), response.request
        for response in empty_streams.result():
            assert response.status_code == 200, response.request
            assert response.headers["content-type"] == "text/event-stream"
            assert not re.search("^(data|id|event)", response.text, re.M)
        for response in (*empty_streams.result(), *errors.result()):
            assert_browsers_may_read(response)

        with stand_ins(ports):
            await until_all_are_used(client, ports)


@pytest.mark.parametrize("name", TLS_SAMPLES)
async def test_a_post_that_a_node_has_seen_is_not_repeated(name, tmp_path):
    async def post_arrives():
        with suppress(httpx2.TransportError):  # HAProxy passes the hang-up on
            assert (await client.post("/apps/1/events", json={})).status_code in (502, 503)
        return bool(posts)

    ports = free_ports(3)
    with stand_ins(ports) as posts:
        async with client_behind(name, tmp_path, ports) as client:
            await until_all_are_used(client, ports)  # proxies are readier to repeat on a connection that they reuse
            await until(post_arrives, "a node gets the POST")
    assert len(posts) == 1
    assert posts[0]["host"] == f"127.0.0.1:{client.base_url.port}", "nodes compare it with the Origin"


async def test_a_browser_can_read_the_413_of_nginx(tmp_path):
    """Otherwise the official client sees a network error, and repeats the request for ever."""
    async with client_behind("nginx", tmp_path, free_ports(3)) as client:
        response = await client.post("/streams/key/run", content=bytes(limits.STREAM_BODY_BYTES_MAX + 1))
    assert response.status_code == 413
    assert_browsers_may_read(response)
