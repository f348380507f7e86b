"""Clients whose hello rustls refuses are served by OpenSSL, under the same rules. The others stay with rustls."""

import asyncio
import socket
import ssl
from contextlib import suppress
from random import Random

import pytest
from structlog.testing import capture_logs

from riverbus.client.connection import encode_command
from riverbus.runtime.clients.server import TLS_FAILED
from riverbus.runtime.config.users import ClientTls
from riverbus.runtime.security import client_tls
from riverbus.runtime.security.tls import Certificates
from tests.kit.deadlines import deadline
from tests.kit.half_close import half_closed
from tests.runtime.certificates import Authority
from tests.runtime.clients.serving import Client, serving
from tests.runtime.security.test_tls import is_let_in, reasons

pytestmark = pytest.mark.uvloop

TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
both_versions = pytest.mark.parametrize("version", [TLS12, TLS13], ids=["1.2", "1.3"])


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


def port_of(authority, **settings):
    cert, key = authority.issue("server")
    return serving(tls=Certificates("tls", ClientTls(cert=cert, key=key, **settings)))


def client_of(authority, version, certificate=None):
    context = authority.client(certificate)
    context.check_hostname = False
    context.maximum_version = version
    return context


def rare_client_of(authority, version, certificate=None):
    """Makes a client that offers only what rustls lacks: the group P-521, or a suite with CBC."""
    context = client_of(authority, version, certificate)
    if version == TLS13:
        context.set_ecdh_curve("secp521r1")
    else:
        context.set_ciphers("ECDHE-ECDSA-AES128-SHA256")
    return context


@both_versions
@pytest.mark.parametrize("name", ["host:6380", "[::1]", "[::1]:443", "10.0.0.1:443", "*.example", "a b", "node.1", "-"])
async def test_any_server_name_is_accepted(authority, version, name):
    async with port_of(authority) as front:
        context = client_of(authority, version)
        client = Client(*await asyncio.open_connection(*front.address, ssl=context, server_hostname=name))
        front.opened.append(client)
        assert await client.ask(b"PING") == b"+PONG"


@both_versions
async def test_usual_clients_stay_with_rustls(authority, version, monkeypatch):
    def fail(*_):
        raise ValueError("there is no fallback")

    monkeypatch.setattr(client_tls, "OpenSslSession", fail)
    async with port_of(authority) as front:
        assert await is_let_in(front, client_of(authority, version))
        assert not await is_let_in(front, rare_client_of(authority, version))


@both_versions
@pytest.mark.parametrize("notifies", [False, True])
async def test_a_long_request_is_answered_after_the_client_has_closed_its_side(authority, version, notifies):
    text = Random(1).randbytes(700_000)
    async with port_of(authority) as front:
        context = rare_client_of(authority, version)
        answer = await half_closed(front.address, encode_command(b"ECHO", text), context, notifies)
        assert answer == b"$700000\r\n%b\r\n" % text
        await front.until(lambda: not front.clients.connections)


@both_versions
async def test_the_server_ends_with_a_close_notify(authority, version):
    def quit_at(address):
        plain = socket.create_connection(address, timeout=deadline(20))
        with rare_client_of(authority, version).wrap_socket(plain, suppress_ragged_eofs=False) as client:
            client.sendall(b"QUIT\r\n")
            return b"".join(iter(client.recv, b""))

    async with port_of(authority) as front:
        assert await asyncio.to_thread(quit_at, front.address) == b"+OK\r\n"


async def test_one_message_reaches_subscribers_of_both_libraries(authority):
    async with port_of(authority) as front:
        subscribers = [await front.connect(make(authority, TLS13)) for make in (client_of, rare_client_of) * 2]
        for subscriber in subscribers:
            await subscriber.subscribe(b"news")
        publisher = await front.connect(authority.client())
        await publisher.ask(b"PUBLISH", b"news", b"hello")
        for subscriber in subscribers:
            assert [await subscriber.line() for _ in range(7)][-1] == b"hello"


async def test_a_hello_that_arrives_byte_by_byte_is_handed_over_whole(authority):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = client_of(authority, TLS13).wrap_bio(incoming, outgoing, server_hostname="host:6380")
    async with port_of(authority) as front:
        client = await front.connect()
        while True:
            with suppress(ssl.SSLWantReadError):
                session.do_handshake()
                break
            while byte := outgoing.read(1):
                client.writer.write(byte)
                await asyncio.sleep(0)
            assert incoming.write(await client.reader.read(65_536))
        client.writer.write(outgoing.read())
        await front.until(lambda: len(front.clients.connections) == 1)


@both_versions
@pytest.mark.parametrize(
    ("days", "reason"),
    [
        (None, "it presented no certificate, but tls.ca requires one"),
        (-1, "its certificate is refused: certificate has expired"),
    ],
)
async def test_a_client_still_needs_a_good_certificate(authority, version, days, reason):
    certificate = days and authority.issue("client", days)
    async with port_of(authority, ca=authority.ca) as front:
        with capture_logs() as logs:
            assert not await is_let_in(front, rare_client_of(authority, version, certificate))
            await front.until(lambda: front.node.registry.counters.dropped[TLS_FAILED] == 1)
        assert reasons(logs) == [reason]
        assert await is_let_in(front, rare_client_of(authority, version, authority.issue("good")))
