"""Parts of an application for a test: a web route, and a program that is driven line by line."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from urllib.parse import parse_qsl, urlsplit

from tests.kit.deadlines import within
from tests.kit.launcher import die_with_parent


@asynccontextmanager
async def json_route(respond):
    """Serves GET for any origin, and yields the URL. `respond(**query)` returns a status and a value."""

    async def serve(reader, writer):
        with suppress(asyncio.IncompleteReadError, ConnectionError):  # a browser opens some connections in advance
            target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            status, value = await respond(**dict(parse_qsl(urlsplit(target).query)))
            writer.write(f"HTTP/1.0 {status} -\r\naccess-control-allow-origin: *\r\n\r\n{json.dumps(value)}".encode())
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"


class DrivenProgram:
    def __init__(self, process):
        self._process = process

    def send(self, line):
        self._process.stdin.write(f"{line}\n".encode())

    async def receive(self):
        async with within(40):
            line = await self._process.stdout.readline()
        assert line, "the program has ended"
        return line.decode().strip()


@asynccontextmanager
async def driven(*command):
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, preexec_fn=die_with_parent)
    try:
        yield DrivenProgram(process)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()
