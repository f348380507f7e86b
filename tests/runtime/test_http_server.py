"""HTTP framing, limits and timeouts, which are the same on the edge port and in front of uvicorn."""

from __future__ import annotations

import asyncio
import re
from contextlib import asynccontextmanager, closing
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.runtime.asgi import asgi_server
from riverbus.runtime.config.units import Address
from riverbus.runtime.http_server import REQUEST_DEADLINE_S
from tests.runtime.edge.edges import serving

pytestmark = pytest.mark.usefixtures("no_loop_errors")

POST = b"POST /pusher/user-auth HTTP/1.1\r\nhost: localhost\r\n"  # the response quotes the body's user_id
H2C = b"connection: upgrade\r\nupgrade: h2c\r\n"
SIZED = b"content-length: 13\r\n\r\nuser_id=user%d"
CHUNKED = b"transfer-encoding: chunked\r\n\r\n8\r\nuser_id=\r\n5\r\nuser%d\r\n0\r\norigin: http://trailer\r\n\r\n"
LAST = b"HEAD /nothing HTTP/1.0\r\n\r\n"


@asynccontextmanager
async def edge_port():
    async with serving() as front:
        yield front.server.http, front.address


@asynccontextmanager
async def asgi_port():
    async def echo(request):
        return Response(await request.body())

    server = asgi_server(Starlette(routes=[Route("/pusher/user-auth", echo, methods=["POST"])]))
    try:
        yield server, await server.start(Address("127.0.0.1", 0))
    finally:
        await server.close()


both_ports = pytest.mark.parametrize("port", [edge_port, asgi_port])


async def responses_to(address, data, size=1 << 20):
    reader, writer = await asyncio.open_connection(*address)
    with closing(writer):
        for at in range(0, len(data), size):
            writer.write(data[at : at + size])
            await asyncio.sleep(0)
        return await reader.read()


@both_ports
@pytest.mark.uvloop
async def test_pipelined_requests_are_answered_in_order_however_they_are_framed_and_split(port) -> None:
    async with asyncio.timeout(30), port() as (_, address):
        for seed in range(30):
            random, data, expected = Random(seed), b"", []
            for number in range(limits.HTTP_PIPELINE_MAX):
                is_routed = random.random() < 0.7  # a 404 is sent before the body has arrived
                data += POST if is_routed else POST.replace(b"user-auth", b"nothing")
                data += random.choice((b"", H2C)) + random.choice((SIZED, CHUNKED)) % number
                expected.append(b"user%d" % number if is_routed else b" 404 ")
            received = await responses_to(address, data + LAST, random.choice((3, 17, 200, 5000)))
            assert re.findall(rb"user\d| 404 ", received) == [*expected, b" 404 "], seed
            assert received.endswith(b"\r\n\r\n")


@both_ports
@pytest.mark.uvloop
async def test_a_client_that_expects_100_continue_gets_it_unless_it_is_refused(port) -> None:
    head = POST + b"expect: 100-continue\r\nconnection: close\r\ncontent-length: 13\r\n\r\n"
    async with asyncio.timeout(30), port() as (_, address):
        assert (await responses_to(address, head.replace(b"POST", b"PUT"))).startswith(b"HTTP/1.1 405 ")
        reader, writer = await asyncio.open_connection(*address)
        with closing(writer):
            writer.write(head)
            assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
            writer.write(b"user_id=user1")
            assert b"user1" in await reader.read()


@both_ports
@pytest.mark.virtual_time
async def test_idle_connections_and_unfinished_requests_time_out(port) -> None:
    loop, whole = asyncio.get_running_loop(), POST + SIZED % 1
    async with port() as (server, address):
        for data in (whole, b"", POST, whole + POST, whole.replace(b"POST", b"PUT")[:-1]):
            began = loop.time()
            await responses_to(address, data)
            assert loop.time() - began == pytest.approx(server.idle_s if data == whole else REQUEST_DEADLINE_S, abs=1)


@both_ports
@pytest.mark.parametrize("offer", [b"", H2C])
@pytest.mark.parametrize("framing", [b"transfer-encoding:", b"transfer-encoding: gzip", b"content-length: 0"])
async def test_a_body_with_ambiguous_framing_is_not_taken_for_a_request(port, offer, framing) -> None:
    head = POST + offer + b"transfer-encoding: chunked\r\n%b\r\n\r\n" % framing
    async with asyncio.timeout(30), port() as (_, address):
        assert re.findall(rb"HTTP/1.1 (\d+)", await responses_to(address, head + LAST)) == [b"400"]


async def test_a_handler_that_raises_costs_only_its_request(monkeypatch) -> None:
    monkeypatch.setattr(Engine, "is_unfit", Mock(side_effect=KeyError))
    async with asyncio.timeout(30), serving() as front:
        assert [(await front.client.get(path)).status_code for path in ("/ready", "/up")] == [500, 200]


async def test_all_addresses_of_an_ipv6_network_are_one_stranger() -> None:
    """Whoever has one address of such a network has all of them."""
    server = asgi_server(Mock())
    server.connections_max = 3
    transports: list[Any] = []
    for host in ("10.0.0.1", "2001:db8::1", "2001:db8::2", "2001:db8::3"):
        transports.append(transport := Mock(get_extra_info={"peername": (host, 1)}.get))
        server.connect(server).connection_made(transport)
    assert [each.abort.called for each in transports] == [False, True, False, False]
