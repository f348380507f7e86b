"""A crowd's TLS handshakes wait in a queue, which health checks and backends pass."""

import asyncio
import socket
import ssl
from contextlib import ExitStack, asynccontextmanager, suppress
from ipaddress import ip_network

import pytest

from riverbus import limits
from riverbus.runtime.clients.balancers import Balancers
from riverbus.runtime.config.units import Address
from riverbus.runtime.config.users import Tls
from riverbus.runtime.http_server import HttpServer, Settings
from riverbus.runtime.security.tls import Certificates
from tests.kit.waiting import until
from tests.runtime.certificates import Authority

pytestmark = pytest.mark.uvloop

CROWD = 20
BROWSER, BACKEND = "127.0.0.1", "127.0.0.2"
REQUEST = b"POST /events HTTP/1.1\r\nhost: bus\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"


class Front(ExitStack):
    """An HTTPS port that answers every request with its path, and raw clients that send only a ClientHello."""

    def __init__(self, path):
        super().__init__()
        self.authority = Authority(path)
        self.paths = []
        self.server = HttpServer(self.serve, Settings(4096, 4096, 60.0), 100, answers_plain_checks=True)

    def serve(self, requests):
        self.paths += [request.path for request in requests]
        self.server.service.respond([(request, 200, (), request.path.encode()) for request in requests])

    @property
    def handshakes(self):
        return self.server._ports[0]._handshakes

    def send_hello(self, header=b"", source=BROWSER):
        outgoing = ssl.MemoryBIO()
        with suppress(ssl.SSLWantReadError):
            self.authority.client().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
        client = self.enter_context(socket.create_connection(self.address, source_address=(source, 0)))
        client.sendall(header + outgoing.read())
        return client

    async def ask(self, request, source=BROWSER, has_tls=True):
        context = self.authority.client() if has_tls else None
        reader, writer = await asyncio.open_connection(*self.address, ssl=context, local_addr=(source, 0))
        writer.write(request)
        try:
            return await reader.read()
        except ConnectionError:
            return b""
        finally:
            writer.transport.abort()

    async def fill(self, header=b""):
        """Makes a crowd wait behind as many unfinished handshakes as the port allows. Returns those that wait."""
        clients = [self.send_hello(header) for _ in range(CROWD)]
        in_progress = limits.TLS_HANDSHAKES_MAX // 2
        await until(lambda: len(self.handshakes._ordinary) == CROWD - in_progress, "the crowd waits")
        await until(lambda: sum(map(is_answered, clients)) == in_progress, "the first hellos are answered")
        return [client for client in clients if not is_answered(client)]


def is_answered(client):
    with suppress(BlockingIOError):
        return bool(client.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    return False


@pytest.fixture(autouse=True)
def few_in_progress(monkeypatch):
    monkeypatch.setattr(limits, "TLS_HANDSHAKES_MAX", CROWD + 10)
    monkeypatch.setattr(limits, "TLS_HANDSHAKE_S", 1000.0)
    monkeypatch.setattr(limits, "TLS_STALLED_S", 1000.0)


@asynccontextmanager
async def serving(path, balancers=None):
    with Front(path) as front:
        certificate, key = front.authority.issue("server")
        certificates = Certificates("http.tls", Tls(cert=certificate, key=key))
        front.address = await front.server.start(Address("127.0.0.1", 0), certificates, balancers=balancers)
        try:
            yield front
        finally:
            await front.server.close()


async def test_a_health_check_without_tls_passes_the_crowd(tmp_path):
    async with serving(tmp_path) as front:
        waiting = await front.fill()
        answer = await front.ask(b"GET /ready?allow=full-disks HTTP/1.0\r\n\r\n", has_tls=False)
        assert answer.startswith(b"HTTP/1.1 200")
        assert not any(map(is_answered, waiting))


@pytest.mark.parametrize(
    ("request_bytes", "served"),
    [
        (b"GET /ready HTTP/1.1\r\nhost: bus\r\n\r\n" + REQUEST, ["/ready"]),
        (b"GET /ready/../apps/1/channels HTTP/1.1\r\nhost: bus\r\n\r\n", []),
        (b"POST /ready HTTP/1.1\r\nhost: bus\r\n\r\n", []),
        (REQUEST, []),
    ],
)
async def test_nothing_else_is_served_without_tls(tmp_path, request_bytes, served):
    async with serving(tmp_path) as front:
        await front.ask(request_bytes, has_tls=False)
        assert front.paths == served


@pytest.mark.skipif(not hasattr(socket, "SO_DOMAIN"), reason="only Linux has a second loopback address by default")
async def test_a_host_that_has_made_requests_passes_the_crowd(tmp_path):
    async with serving(tmp_path) as front:
        assert (await front.ask(REQUEST, BACKEND)).endswith(b"/events")
        await until(lambda: not front.server.connections, "the backend has left")
        waiting = await front.fill()
        assert (await front.ask(REQUEST, BACKEND)).endswith(b"/events")
        assert not any(map(is_answered, waiting))


async def test_a_balancers_own_handshake_passes_the_crowd(tmp_path):
    async with serving(tmp_path, Balancers("http", [ip_network(BROWSER)])) as front:
        waiting = await front.fill(b"PROXY TCP4 203.0.113.7 10.0.0.1 4711 443\r\n")
        check = front.send_hello(b"PROXY UNKNOWN\r\n")
        await until(lambda: is_answered(check), "the check's hello is answered")
        assert not any(map(is_answered, waiting))


async def test_the_crowd_is_answered_when_earlier_clients_stall_except_for_those_that_left(tmp_path, monkeypatch):
    async with serving(tmp_path) as front:
        gone, *waiting = await front.fill()
        gone.shutdown(socket.SHUT_WR)
        await until(lambda: any(each.client.is_hung_up for each in front.handshakes._ordinary), "its end is noticed")
        monkeypatch.setattr(limits, "TLS_STALLED_S", 0.0)
        await until(lambda: all(map(is_answered, waiting)), "all hellos are answered")
        assert gone.recv(1) == b""


async def test_a_full_queue_refuses_only_the_latest(tmp_path, monkeypatch):
    async with serving(tmp_path) as front:
        waiting = await front.fill()
        monkeypatch.setattr(limits, "TLS_QUEUE_MAX", len(waiting))
        latest = front.send_hello()
        latest.setblocking(False)
        assert await asyncio.get_running_loop().sock_recv(latest, 1) == b""
        monkeypatch.setattr(limits, "TLS_STALLED_S", 0.0)
        await until(lambda: all(map(is_answered, waiting)), "all hellos are answered")


async def test_each_turn_answers_one_hello_even_without_time(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "WEB_TURN_S", 0.0)
    monkeypatch.setattr(limits, "TLS_STALLED_S", 0.0)
    async with serving(tmp_path) as front:
        clients, answered = [front.send_hello() for _ in range(CROWD)], 0
        while answered < CROWD:
            await asyncio.sleep(0)
            before, answered = answered, sum(map(is_answered, clients))
            assert answered - before <= 2
