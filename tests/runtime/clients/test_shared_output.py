"""A large message for many slow clients counts once against `limits.client_memory`, at nodes, workers and edges."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from random import Random

import pytest

from riverbus.client.connection import encode_command
from riverbus.limits import CLIENT_MEMORY_BYTES_MIN, KIB, MESSAGE_BYTES_MAX, MIB
from tests.kit.cluster import READY_S, Cluster, Node, make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.edges import fronted
from tests.kit.plugin import variation
from tests.kit.polling import wait_readable
from tests.runtime.certificates import Authority
from tests.runtime.pusher.test_input_scheduler import UPGRADE

SECRET = "a secret that is long enough for tokens"
CLIENTS = 24  # a copy of the message for each would exceed the limit several times
HEADERS = f"host: localhost\r\nauthorization: Bearer {SECRET}\r\ncontent-type: text/plain\r\n".encode()
JOIN = b'{"event":"pusher:subscribe","data":{"channel":"a"}}'
PUBLISH = b"PUBLISH", b"1:a"


def text(seed: int) -> bytes:
    return Random(seed).randbytes((MESSAGE_BYTES_MAX - KIB) // 2).hex().encode()


def request(line: str, body: bytes = b"") -> bytes:
    return b"%b HTTP/1.1\r\n%bcontent-length: %d\r\n\r\n%b" % (line.encode(), HEADERS, len(body), body)


def has_received(client: socket.socket, expected: bytes) -> bool:
    """Reads until the expected bytes have arrived. False if the connection ends first."""
    received, searched, ending = bytearray(), 0, expected[-64:]
    with suppress(ConnectionError, ssl.SSLError):
        while piece := client.recv(MIB):
            received += piece
            if (at := received.find(ending, searched)) >= 0:
                return received.endswith(expected, 0, at + len(ending))
            searched = max(0, len(received) - len(ending))
    return False


class Site:
    """Opens blocking connections that read only when the test says so."""

    def __init__(self, node: Node, tls: ssl.SSLContext | None, opened: ExitStack) -> None:
        self.node, self._tls, self._opened = node, tls, opened

    def talk(self, port: int, *steps: tuple[bytes, bytes]) -> socket.socket:
        """Connects, and for each step sends its first part and reads up to its second part."""
        client = self._opened.enter_context(socket.socket())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * KIB)
        client.settimeout(deadline(READY_S))
        client.connect(("127.0.0.1", port))
        if self._tls is not None:
            client = self._opened.enter_context(self._tls.wrap_socket(client, server_hostname="localhost"))
        for sent, expected in steps:
            client.sendall(sent)
            assert has_received(client, expected)
        return client

    def redis(self, *commands: tuple[bytes, ...], until: bytes = b"\r\n") -> socket.socket:
        return self.talk(self.node.resp_port, (b"".join(encode_command(*each) for each in commands), until))

    def http(self, line: str, until: bytes, body: bytes = b"") -> socket.socket:
        return self.talk(self.node.http_port, (request(line, body), until))

    def listen(self, kind: str) -> socket.socket:
        match kind:
            case "subscribe":
                return self.redis((b"SUBSCRIBE", b"1:a"), until=b"1:a\r\n:1\r\n")
            case "pattern":
                return self.redis((b"HELLO", b"3"), (b"PSUBSCRIBE", b"1:*"), until=b"1:*\r\n:1\r\n")
            case "durable":
                name = b"durable:%d" % Random().getrandbits(64)
                return self.redis((b"CLIENT", b"SETNAME", name), (b"SUBSCRIBE", b"1:a"), until=b"1:a\r\n:1\r\n")
            case "xread":
                return self.redis((b"PING",), (b"XREAD", b"BLOCK", b"0", b"STREAMS", b"s", b"0-0"))
            case "websocket":
                frame = bytes([0x81, 0x80 | len(JOIN), 0, 0, 0, 0]) + JOIN
                return self.talk(self.node.http_port, (UPGRADE, b"socket_id"), (frame, b"subscription_succeeded"))
            case "sse":
                return self.http("GET /sse/app-key/a", b"id: ")
            case _:
                return self.http("GET /streams/app-key/s?offset=-1&live=sse", b"upToDate")

    def send(self, kind: str, message: bytes) -> None:
        if kind == "stream":
            self.http("POST /streams/app-key/s", b" 204 ", message)
        else:
            self.redis((b"XADD", b"s", b"*", b"field", message) if kind == "xread" else (*PUBLISH, message))


def wait_for_output(clients: list[socket.socket]) -> None:
    """Waits until the server has begun to send each client the message, or has disconnected that client."""
    for client in clients:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, KIB)  # more than a keepalive
        assert wait_readable(client, deadline(READY_S))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)


@asynccontextmanager
async def site_at(place: str, path: Path, has_tls: bool, memory: int = CLIENT_MEMORY_BYTES_MIN) -> AsyncIterator[Site]:
    config = f'[limits]\nclient_memory = {memory}\n[[app]]\nid = "1"\nkey = "app-key"\nsecret = "{SECRET}"\n'
    authority = Authority(path / "tls")
    if has_tls:
        cert, key = authority.issue("server")
        config += "".join(f'[{section}]\ncert = "{cert}"\nkey = "{key}"\n' for section in ("tls", "http.tls"))
    [node] = make_cluster(path, count=1, config=config, workers=int(place == "worker")).nodes
    if place == "edge":
        node = fronted(node)
    async with supervised(Cluster([node])):
        with ExitStack() as opened:
            yield Site(node, authority.client() if has_tls else None, opened)


def count_receivers(site: Site, kind: str, count: int = CLIENTS) -> int:
    message = text(1)
    clients = [site.listen(kind) for _ in range(count)]
    site.send(kind, message)
    wait_for_output(clients)
    received = sum(has_received(client, message) for client in clients)
    for client in clients:
        client.close()
    return received


@pytest.mark.timeout(300)
@pytest.mark.full
@pytest.mark.parametrize(
    ("place", "has_tls"),
    [
        ("node", True),
        ("edge", False),
        *(variation(*each) for each in [("node", False), ("edge", True), ("worker", False), ("worker", True)]),
    ],
)
async def test_all_slow_clients_receive_a_large_message(tmp_path: Path, place: str, has_tls: bool) -> None:
    kinds = ["subscribe", "pattern", "durable", "xread", "websocket", "sse", "stream"]
    async with site_at(place, tmp_path, has_tls) as site:
        await asyncio.to_thread(site.http, "PUT /streams/app-key/s", b" 201 ")
        received = {kind: await asyncio.to_thread(count_receivers, site, kind) for kind in kinds}
    assert received == dict.fromkeys(kinds, CLIENTS)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("readers", [1, 2], ids=["own", "shared"])
async def test_different_replies_still_exceed_the_limit(tmp_path: Path, readers: int, has_tls: bool) -> None:
    def count_served(site: Site) -> int:
        start, endings, groups = text(1), [b"end %d" % number for number in range(CLIENTS)], []
        for key in endings:
            site.redis((b"SET", key, start + key), until=b"+OK\r\n")
        for key in endings:
            groups.append([site.redis((b"PING",)) for _ in range(readers)])
            for client in groups[-1]:
                client.sendall(encode_command(b"GET", key))
            wait_for_output(groups[-1])
        served = [
            [has_received(each, start + key) for each in group] for key, group in zip(endings, groups, strict=True)
        ]
        return sum(map(any, served))

    async with site_at("node", tmp_path, has_tls) as site:
        served = await asyncio.to_thread(count_served, site)
    assert 0 < served <= 2 * CLIENT_MEMORY_BYTES_MIN // MESSAGE_BYTES_MAX  # the kernel holds up to half of a message
