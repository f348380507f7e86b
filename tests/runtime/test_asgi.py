"""What an ASGI application sees of its clients, and they of it. test_http_server.py has framing and limits."""

from __future__ import annotations

import asyncio
import gc
from contextlib import asynccontextmanager, closing

import httpx2
import pytest
from starlette.responses import JSONResponse, StreamingResponse
from structlog.testing import capture_logs

from riverbus import limits
from riverbus._native import HttpConnection, Request
from riverbus.runtime.asgi import asgi_server
from riverbus.runtime.config.units import Address
from tests.kit.deadlines import within
from tests.kit.waiting import until

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]


@asynccontextmanager
async def serving(app):
    server = asgi_server(app)
    try:
        address = await server.start(Address("127.0.0.1", 0))
        async with within(30), httpx2.AsyncClient(base_url=f"http://{address}", trust_env=False) as client:
            yield server, address, client
    finally:
        await server.close()


def streaming(parts):
    return lambda scope, receive, send: StreamingResponse(parts())(scope, receive, send)


async def test_a_response_without_a_length_is_chunked_and_keeps_its_connection() -> None:
    async def parts():
        for part in (b"one", b"", b"two"):
            yield part

    async with serving(streaming(parts)) as (server, _, client):
        assert [(await client.request(method, "/")).text for method in ("GET", "HEAD", "GET")] == [
            "onetwo",
            "",
            "onetwo",
        ]
        assert len(server.connections) == 1


async def test_a_client_sees_that_a_response_is_cut_short() -> None:
    async def parts():
        yield b"one"
        raise KeyError

    async with serving(streaming(parts)) as (_, _, client):
        with capture_logs() as logged, pytest.raises(httpx2.RemoteProtocolError, match="incomplete"):
            await client.get("/", headers={"connection": "close"})
    assert [each["event"] for each in logged] == ["an HTTP request failed"]


async def test_an_application_that_gives_no_response_costs_a_500() -> None:
    async with serving(lambda *_: asyncio.sleep(0)) as (_, _, client):
        assert (await client.get("/")).status_code == 500


async def test_a_response_waits_for_its_reader_and_ends_when_that_has_gone() -> None:
    sent = []

    async def parts():
        for number in range(1000):
            sent.append(number)
            yield bytes(limits.MIB)

    async with serving(streaming(parts)) as (server, address, _):
        _, writer = await asyncio.open_connection(*address)
        with closing(writer):
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            await until(lambda: any(each.is_write_paused for each in server.connections), "the response is blocked")
            writer.transport.abort()
        await until(lambda: not server.tasks, "the application has ended")
        assert len(sent) < 100


async def test_a_proxy_on_this_machine_names_its_client_and_scheme() -> None:
    def app(scope, receive, send):
        return JSONResponse([scope["client"][0], scope["scheme"], scope["path"]])(scope, receive, send)

    async with serving(app) as (_, _, client):
        assert (await client.get("/a%20b")).json() == ["127.0.0.1", "http", "/a b"]
        forwarded = {"x-forwarded-for": "192.0.2.1", "x-forwarded-proto": "https"}
        assert (await client.get("/", headers=forwarded)).json() == ["192.0.2.1", "https", "/"]


async def test_a_connection_that_has_ended_needs_no_collector() -> None:
    def alive():
        return sum(issubclass(type(each), HttpConnection | Request) for each in gc.get_objects())  # no lazy proxy runs

    async def app(scope, receive, send):
        await receive()
        await JSONResponse({})(scope, receive, send)

    gc.collect()
    gc.disable()
    try:
        before = alive()
        async with serving(app) as (server, address, _):
            for data in (b"GET / HTTP/1.1\r\n\r\n", b"POST / HTTP/1.1\r\ncontent-length: 1\r\n\r\n", b"no HTTP\r\n"):
                reader, writer = await asyncio.open_connection(*address)
                with closing(writer):
                    writer.write(data)
                    writer.write_eof()
                    assert (await reader.read()).startswith(b"HTTP/1.1 ")
            await until(lambda: not server.connections and not server.tasks, "all have ended")
            assert alive() == before
    finally:
        gc.enable()
