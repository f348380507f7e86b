"""A TCP proxy on loopback, which stands for a DNS name or a load balancer in front of a database.

    with tcp_proxy(server.port) as proxy:
        relay = Relay(proxy.url(url))

It runs in a thread, so it also works while a test blocks its own event loop.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

from tests.kit.databases import with_port
from tests.kit.ports import free_ports


class TcpProxy:
    def __init__(self, target_port):
        [self.port] = free_ports(1)
        self._target_port = target_port
        self._silences = 0  # a connection forwards only while this has the value that it had at the start
        self._ending = asyncio.Event()

    def url(self, url):
        """Returns a URL that connects through the proxy."""
        return with_port(url, self.port)

    def point_at(self, port):
        """Sends new connections to another port. The existing connections stay where they are."""
        self._target_port = port

    def silence(self):
        """Keeps the existing connections open, but forwards nothing on them, not even a close. New connections work."""
        self._silences += 1

    async def _serve(self, listener):
        async with listener:
            await self._ending.wait()
            listener.close()
            connections = asyncio.all_tasks() - {asyncio.current_task()}
            for connection in connections:
                connection.cancel()
            await asyncio.gather(*connections, return_exceptions=True)

    async def _connect(self, reader, writer):
        silences = self._silences
        with closing(writer), suppress(OSError, asyncio.CancelledError):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._target_port)
            with closing(far_writer):
                await asyncio.gather(self._copy(reader, far_writer, silences), self._copy(far_reader, writer, silences))

    async def _copy(self, reader, writer, silences):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if silences == self._silences:
                    writer.write(data)
                    await writer.drain()
        if silences == self._silences:
            writer.close()


@contextmanager
def tcp_proxy(target_port):
    proxy = TcpProxy(target_port)
    with closing(asyncio.new_event_loop()) as loop, ThreadPoolExecutor(1) as pool:
        listening = asyncio.start_server(proxy._connect, "127.0.0.1", proxy.port)
        listener = pool.submit(loop.run_until_complete, listening).result()
        serving = pool.submit(loop.run_until_complete, proxy._serve(listener))
        try:
            yield proxy
        finally:
            loop.call_soon_threadsafe(proxy._ending.set)
            serving.result()
