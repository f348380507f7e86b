"""The Lua scripts of the generated HAProxy configuration, in front of stand-ins for nodes."""

import asyncio
import os
import re
import signal
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from riverbus.runtime.provision.proxy import haproxy_scripts
from tests.kit.ports import free_ports
from tests.kit.proxies import HTTP_SAMPLES, http_proxy, is_listening
from tests.kit.waiting import until

pytestmark = pytest.mark.full

WINDOW = int(re.search(rb"WINDOW = (\d+)", haproxy_scripts()["newcomers.lua"])[1])
UPGRADE = b"upgrade: websocket\r\nconnection: upgrade\r\n"
# The key and its answer are the example in RFC 6455.
WEBSOCKET = b"GET /app/key HTTP/1.1\r\nhost: bus\r\n" + UPGRADE + b"sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
ACCEPTANCE = b"HTTP/1.1 101 OK\r\n" + UPGRADE + b"sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
EVENT_SOURCE = b"GET /sse/key/news HTTP/1.1\r\nhost: bus\r\n\r\n"
PUBLISH = b"POST /apps/1/events HTTP/1.1\r\nhost: bus\r\ncontent-length: 0\r\n\r\n"


class Site(AsyncExitStack):
    """Three stand-ins that accept each WebSocket only when `permits` allows it, and answer other requests at once."""

    def __init__(self):
        super().__init__()
        self.permits = asyncio.Semaphore(0)
        self.arrived = self.accepted = 0
        self.tasks = []

    async def serve(self, reader, writer):
        self.tasks.append(asyncio.current_task())
        with suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.CancelledError):
            if b"websocket" in await reader.readuntil(b"\r\n\r\n"):
                self.arrived += 1
                await self.permits.acquire()
                self.accepted += 1
                writer.write(ACCEPTANCE)
                await reader.read()
            else:
                writer.write(b"HTTP/1.1 200 OK\r\nx-node: yes\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
        writer.close()

    async def send(self, request):
        """Returns a task for the head of the response."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.proxy.ports[80])
        self.callback(writer.close)
        writer.write(request)
        self.tasks.append(asyncio.create_task(reader.readuntil(b"\r\n\r\n")))
        return self.tasks[-1]

    async def ask(self, request):
        return await (await self.send(request))

    def cancel(self):
        for task in self.tasks:
            task.cancel()


@asynccontextmanager
async def site_behind(sample, path):
    async with Site() as site:
        ports = free_ports(3)
        for port in ports:
            site.callback((await asyncio.start_server(site.serve, "127.0.0.1", port, backlog=1024)).close)
        site.proxy = await site.enter_async_context(http_proxy(sample, path, ports))
        site.callback(site.cancel)
        yield site


async def test_a_crowd_waits_in_the_proxy_while_publishes_pass(tmp_path):
    async with site_behind(HTTP_SAMPLES["haproxy"], tmp_path) as site:
        clock, crowd = asyncio.get_running_loop().time, 12 * WINDOW
        began = clock()
        browsers = [await site.send(WEBSOCKET) for _ in range(crowd)]
        await until(lambda: site.arrived >= 3 * WINDOW, "each node works on a window")
        assert b"x-node" in await site.ask(PUBLISH)
        assert site.arrived <= 3 * WINDOW * 2 ** (clock() - began), "a stalled window doubles at most once a second"

        for _ in browsers:
            site.permits.release()
        assert {head.split()[1] for head in await asyncio.gather(*browsers)} == {b"101"}


async def test_attempts_that_browsers_abandon_in_the_queue_never_reach_a_node(tmp_path):
    async with site_behind(HTTP_SAMPLES["haproxy"], tmp_path) as site:
        clock = asyncio.get_running_loop().time
        began = clock()
        crowd = [await asyncio.open_connection("127.0.0.1", site.proxy.ports[80]) for _ in range(12 * WINDOW)]
        for _, writer in crowd:
            writer.write(WEBSOCKET)
        await until(lambda: site.arrived >= 3 * WINDOW, "each node works on a window")
        await site.ask(PUBLISH)
        for _, writer in reversed(crowd):  # the queue's end first, because each other departure frees a node's slot
            writer.close()
            await writer.wait_closed()
        await site.ask(PUBLISH)
        windows = 3 * WINDOW * 2 ** (clock() - began)

        for _ in range(len(crowd) + 1):
            site.permits.release()
        assert (await site.ask(WEBSOCKET)).split()[1] == b"101"
        assert site.arrived <= 2 * windows + 1


async def test_requests_that_get_no_response_cannot_block_other_browsers(tmp_path):
    async with site_behind(HTTP_SAMPLES["haproxy"], tmp_path) as site:
        for _ in range(4 * WINDOW):
            await site.send(WEBSOCKET)
        assert b"x-node" in await site.ask(EVENT_SOURCE)
        assert (site.arrived >= 3 * WINDOW, site.accepted) == (True, 0)


async def test_a_replaced_process_answers_the_next_publish_on_a_kept_connection(tmp_path):
    async with site_behind(HTTP_SAMPLES["haproxy"], tmp_path) as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.proxy.ports[80])
        site.callback(writer.close)
        writer.write(PUBLISH)
        assert b"connection: close" not in await reader.readuntil(b"\r\n\r\n")
        os.kill(site.proxy.pid, signal.SIGUSR1)  # what the old process receives at a reload
        await until(lambda: not is_listening(site.proxy.ports[80]), "the process stops listening")
        writer.write(PUBLISH)
        head = await reader.readuntil(b"\r\n\r\n")
        assert (b"x-node" in head, b"connection: close" in head) == (True, True)


async def test_a_full_proxy_says_so_and_still_serves_backends(tmp_path):
    async with site_behind(HTTP_SAMPLES["haproxy"].edited("global\n", "global\n    maxconn 200\n"), tmp_path) as site:
        site.permits = asyncio.Semaphore(200)
        for _ in range(189):
            assert (await site.ask(WEBSOCKET)).split()[1] == b"101"
        idle = await asyncio.open_connection("127.0.0.1", site.proxy.ports[80])
        site.callback(idle[1].close)
        log = tmp_path / "output.log"

        async def is_refused():
            reader, writer = await asyncio.open_connection("127.0.0.1", site.proxy.ports[80])
            writer.write(EVENT_SOURCE)
            head = await reader.readuntil(b"\r\n\r\n")
            writer.close()
            assert head.split()[1] == b"200", "an EventSource must keep trying"
            return b"x-node" not in head

        await until(is_refused, "the proxy refuses browsers")
        assert (await site.ask(WEBSOCKET)).split()[1] == b"503"
        assert b"x-node" in await site.ask(PUBLISH)
        assert "new browsers are refused: this machine's open files or memory allow 190" in log.read_text()
