"""HTTP framing, limits and timeouts, which are the same on the edge port and for ASGI applications."""

from __future__ import annotations

import asyncio
import re
from contextlib import asynccontextmanager, closing
from random import Random
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlencode

import pytest
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.runtime.asgi import asgi_server
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.config.units import Address
from riverbus.runtime.config.users import Tls
from riverbus.runtime.http_server import Connection
from riverbus.runtime.security.tls import Certificates
from tests.kit.deadlines import within
from tests.kit.half_close import half_closed
from tests.kit.waiting import until
from tests.runtime.certificates import Authority
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.serving import Backend
from tests.runtime.pusher.test_input_scheduler import UPGRADE

pytestmark = pytest.mark.usefixtures("no_loop_errors")

POST = b"POST /pusher/user-auth HTTP/1.1\r\nhost: localhost\r\n"  # the response quotes the body's user_id
H2C = b"connection: upgrade\r\nupgrade: h2c\r\n"
SIZED = b"content-length: 13\r\n\r\nuser_id=user%d"
CHUNKED = b"transfer-encoding: chunked\r\n\r\n8\r\nuser_id=\r\n5\r\nuser%d\r\n0\r\norigin: http://trailer\r\n\r\n"
LAST = b"HEAD /nothing HTTP/1.0\r\n\r\n"


@asynccontextmanager
async def edge_port(certificates=None):
    async with serving(certificates=certificates) as front:
        yield front.server.http, front.address


@asynccontextmanager
async def asgi_port(certificates=None):
    async def echo(request):
        body = await request.body()
        for _ in range(2):  # as handlers that ask the cluster do, it lets the loop read
            await asyncio.sleep(0)
        return Response(body)

    server = asgi_server(Starlette(routes=[Route("/pusher/user-auth", echo, methods=["POST"])]))
    try:
        yield server, await server.start(Address("127.0.0.1", 0), certificates)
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


def statuses(responses):
    return [int(status) for status in re.findall(rb"HTTP/1.1 (\d+) ", responses)]


def posts(count):
    """Requests whose responses quote their numbers."""
    return b"".join(POST + b"content-length: 16\r\n\r\nuser_id=user%04d" % number for number in range(count))


def tls_of(folder):
    """The server's certificates, and the client's context."""
    authority = Authority(folder)
    certificate, key = authority.issue("server")
    return Certificates("http.tls", Tls(cert=certificate, key=key)), authority.client()


def quoted_numbers(responses):
    return [int(number) for number in re.findall(rb"user(\d{4})", responses)]


@both_ports
@pytest.mark.uvloop
async def test_pipelined_requests_are_answered_in_order_however_they_are_framed_and_split(port) -> None:
    async with within(30), port() as (_, address):
        for seed in range(30):
            random, data, expected = Random(seed), b"", []
            for number in range(10):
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
    async with within(30), port() as (_, address):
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
        for data, expected in (
            (whole, [200]),
            (b"", []),
            (POST, [408]),
            (whole[:-1], [408]),
            (whole + POST, [200, 408]),
            (whole.replace(b"POST", b"PUT")[:-1], [405]),
        ):
            began = loop.time()
            assert statuses(await responses_to(address, data)) == expected
            assert loop.time() - began == pytest.approx(server.settings.idle_s if data == whole else 10, abs=1)


@both_ports
@pytest.mark.parametrize("offer", [b"", H2C])
@pytest.mark.parametrize("framing", [b"transfer-encoding:", b"transfer-encoding: gzip", b"content-length: 0"])
async def test_a_body_with_ambiguous_framing_is_not_taken_for_a_request(port, offer, framing) -> None:
    head = POST + offer + b"transfer-encoding: chunked\r\n%b\r\n\r\n" % framing
    async with within(30), port() as (_, address):
        assert statuses(await responses_to(address, head + LAST)) == [400]


@both_ports
@pytest.mark.uvloop
async def test_any_number_of_pipelined_requests_is_answered_in_order(port) -> None:
    async with within(30), port() as (_, address):
        for count in (16, 1000):
            assert quoted_numbers(await responses_to(address, posts(count) + LAST)) == list(range(count))


async def unsent_bytes_after(address, request, responses):
    """Pipelines 48 MiB of requests, which is far more than the sockets' buffers hold, and reads some responses."""
    reader, writer = await asyncio.open_connection(*address, limit=limits.MIB)
    writer.write(request * (48 * limits.MIB // len(request)))
    for _ in range(responses):
        await reader.readuntil(b"HTTP/1.1 200 ")
    unsent = writer.transport.get_write_buffer_size()
    writer.transport.abort()
    return unsent


@pytest.mark.uvloop
async def test_pipelined_bodies_are_read_no_faster_than_they_are_answered() -> None:
    request = POST + b"content-length: 70000\r\n\r\n" + bytes(70_000)
    async with within(30), asgi_port() as (_, address):
        assert await unsent_bytes_after(address, request, 200) > 16 * limits.MIB


@pytest.mark.uvloop
async def test_pipelined_queries_are_read_no_faster_than_a_busy_node_answers_them(monkeypatch) -> None:
    monkeypatch.setattr(limits, "WEB_TURN_S", 0)
    query = urlencode(Backend(None, BUILT_IN).signed("GET", "/apps/1/channels", {}, b""))
    request = f"GET /apps/1/channels?{query} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode()
    async with within(30), edge_port() as (_, address):
        assert await unsent_bytes_after(address, request, 200) > 16 * limits.MIB


LONG = b"x" * (limits.ADMIN_HEAD_BYTES_MAX + 1)
REFUSALS = (
    (b"nonsense\r\n\r\n", 400, b"Invalid method"),
    (b"\x16\x03\x01\x02\x00\x01", 400, b"no TLS"),
    (POST + b"no colon\r\n\r\n", 400, b"header"),
    (POST + b"content-length: five\r\n\r\n", 400, b"Content-Length"),
    (POST + b"transfer-encoding: gzip\r\n\r\n", 400, b"must end with chunked"),
    (POST + b"transfer-encoding: chunked\r\n\r\n1\r\na\r\nzz\r\n", 400, b"chunk size"),
    (POST + b"transfer-encoding: chunked\r\n\r\n" + b"1\r\na\r\n" * (limits.HTTP_CHUNKS_MAX + 1), 400, b"chunks"),
    (b"GET /%b HTTP/1.1\r\n\r\n" % LONG, 414, b"the URL is too long"),
    (POST + b"expect: a miracle\r\n\r\n", 417, b"Expect"),
    (POST + b"cookie: %b\r\n\r\n" % LONG, 431, b"the headers are too long"),
    (POST + b"a: b\r\n" * len(LONG), 431, b"the headers are too long"),
    (b"BREW /up HTTP/1.1\r\n\r\n", 501, b"the method BREW"),
    (b"CONNECT localhost:1 HTTP/1.1\r\n\r\n", 501, b"CONNECT"),
    (POST + b"transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501, b"Transfer-Encoding"),
    (POST + b"transfer-encoding:\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", 501, b"Transfer-Encoding"),
    (b"GET /up HTTP/2.0\r\n\r\n", 505, b"HTTP/2.0"),
    (b"GET /up HTTP/3.0\r\n\r\n", 505, b"HTTP/3.0"),
    (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505, b"HTTP/2.0"),
)


@both_ports
@pytest.mark.uvloop
async def test_a_refusal_has_the_standard_status_names_its_cause_and_follows_earlier_responses(port) -> None:
    async with within(30), port() as (_, address):
        for request, status, cause in REFUSALS:
            alone = await responses_to(address, request)
            assert statuses(alone) == [status], request[:100]
            assert cause in alone.partition(b"connection: close\r\n\r\n")[2], alone
            assert statuses(await responses_to(address, posts(3) + request + LAST)) == [200, 200, 200, status]


@both_ports
@pytest.mark.uvloop
async def test_a_client_that_reads_only_after_it_has_sent_everything_gets_its_refusal(port) -> None:
    async with within(30), port() as (_, address):
        request = POST + b"cookie: %b\r\n\r\n" % (b"x" * 16 * limits.MIB)
        assert statuses(await half_closed(address, request)) == [431]


async def test_a_body_that_is_declared_too_long_is_refused_before_it_is_sent() -> None:
    head = POST + b"connection: close\r\ncontent-length: %d\r\n" % (16 * limits.MIB)
    async with within(30), edge_port() as (_, address):
        assert statuses(await responses_to(address, head + b"expect: 100-continue\r\n\r\n")) == [413]
        assert statuses(await half_closed(address, head + b"\r\n" + bytes(16 * limits.MIB))) == [413]


@both_ports
@pytest.mark.uvloop
async def test_harmless_variants_of_a_request_are_served(port) -> None:
    request = POST + b"connection: close\r\n" + SIZED % 1
    async with within(30), port() as (_, address):
        for old, new in (
            (b"POST /", b"\r\nPOST /"),
            (b"POST /", b"POST http://localhost:6001/"),
            (b"HTTP/1.1", b"HTTP/1.2"),
            (b"HTTP/1.1", b"HTTP/1.0\r\nexpect: 100-continue"),
            (b"host: localhost", b"HOST:\tlocalhost "),
            (b"connection: close", b"connection: upgrade, close\r\nupgrade: websocket"),
        ):
            response = await responses_to(address, request.replace(old, new), size=7)
            assert (statuses(response), b"user1" in response) == ([200], True), new


@both_ports
@pytest.mark.parametrize("end", ["fin", "fin under tls", "close_notify"])
@pytest.mark.uvloop
async def test_a_half_closed_client_gets_all_its_responses(port, end, tmp_path) -> None:
    certificates, tls = (None, None) if end == "fin" else tls_of(tmp_path)
    async with within(25), port(certificates) as (server, address):
        for count, rest, last in (
            (0, b"", []),
            (1, b"", []),
            (300, b"", []),
            (2, POST, [400]),
            (2, posts(1)[:-1], [400]),
        ):
            responses = await half_closed(address, posts(count) + rest, tls, notifies=end == "close_notify")
            assert statuses(responses) == [200] * count + last
            assert quoted_numbers(responses) == list(range(count))
        await until(lambda: not server.connections, "the server has closed its sockets")


@pytest.mark.uvloop
async def test_a_websocket_whose_client_has_closed_before_the_handshake_ends(tmp_path) -> None:
    certificates, tls = tls_of(tmp_path)
    async with within(25), serving(certificates=certificates) as front:
        for notifies in (False, True):
            assert statuses(await half_closed(front.address, posts(50) + UPGRADE, tls, notifies))[-1] == 101
        await until(lambda: not front.server.pusher.sessions, "no session is left")


async def test_a_handler_that_raises_costs_only_its_request(monkeypatch) -> None:
    monkeypatch.setattr(Engine, "is_unfit", Mock(side_effect=KeyError))
    async with within(30), serving() as front:
        assert [(await front.client.get(path)).status_code for path in ("/ready", "/up")] == [500, 200]


async def test_all_addresses_of_an_ipv6_network_are_one_stranger() -> None:
    """Whoever has one address of such a network has all of them."""
    server = asgi_server(Mock())
    server.connections_max = 3
    transports: list[Any] = []
    for host in ("10.0.0.1", "2001:db8::1", "2001:db8::2", "2001:db8::3"):
        transports.append(transport := Mock(get_extra_info={"peername": (host, 1)}.get))
        Connection(server).connection_made(transport)
    assert [each.abort.called for each in transports] == [False, True, False, False]
