"""The PROXY protocol at a port: whose header counts, what the others are answered, and what a balancer exposes."""

from __future__ import annotations

import asyncio
import gc
import pickle
import ssl
from contextlib import suppress
from ipaddress import ip_network
from pathlib import Path
from random import Random

import msgspec
import pytest
from structlog.testing import capture_logs

from riverbus import limits
from riverbus.runtime.clients.balancers import Balancers, _Header, client_of
from riverbus.runtime.clients.handshakes import _Handshake
from riverbus.runtime.config.config import Config, ConfigError, client_exposures, load
from riverbus.runtime.config.units import Address, as_reached
from riverbus.runtime.config.users import ClientTls
from riverbus.runtime.feeds.login import ClientPorts
from riverbus.runtime.reload import changed, merged
from riverbus.runtime.security.tls import Certificates
from tests.kit import http
from tests.kit.cluster import parse_response
from tests.kit.proxy_headers import LOCAL, v1, v2
from tests.runtime.certificates import Authority
from tests.runtime.clients.serving import LOOPBACK, Client, Front, serving
from tests.runtime.pusher import edges

pytestmark = pytest.mark.uvloop

HERE, ELSEWHERE = (Balancers("resp", [ip_network(each)]) for each in ("127.0.0.1", "192.0.2.0/24"))
HEADERS = [v1("203.0.113.7", 4711), v2("203.0.113.7", 4711)]
UNTRUSTED = [*HEADERS, v1("::1", 1), b"PROXY UNKNOWN\r\n", LOCAL]
MISSING = "127.0.0.1 is in resp.proxy_protocol, so it must send a PROXY protocol header first: connect through"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


def certificates_of(authority: Authority) -> Certificates:
    cert, key = authority.issue("server")
    return Certificates("tls", ClientTls(cert=cert, key=key))


async def sending(front: Front, data: bytes) -> Client:
    client = await front.connect()
    client.writer.write(data)
    return client


def addresses(front: Front) -> list[str]:
    return [session.address for session in front.node.registry.by_id.values()]


def waiting(front: Front) -> int:
    return len(front.clients._ports[0]._gate.waiting)


def reasons(logs: list) -> list[str]:
    return [entry["reason"] for entry in logs]


@pytest.mark.parametrize("write", [v1, v2])
@pytest.mark.parametrize(
    ("host", "shown"),
    [("203.0.113.7", "203.0.113.7:9"), ("2001:db8::7", "[2001:db8::7]:9"), ("::ffff:203.0.113.7", "203.0.113.7:9")],
)
async def test_a_session_has_the_address_in_the_header(write, host: str, shown: str) -> None:
    async with serving(balancers=HERE) as front:
        client = await sending(front, write(host, 9) + b"PING\r\n")
        assert await client.line() == b"+PONG"
        assert addresses(front) == [shown]


@pytest.mark.parametrize("header", [LOCAL, b"PROXY UNKNOWN\r\n", v2("0.0.0.0", 0)])
async def test_a_header_without_a_client_leaves_the_address_of_the_balancer(header: bytes) -> None:
    async with serving(balancers=HERE) as front:
        client = await sending(front, header)
        assert await client.ask(b"PING") == b"+PONG"
        assert addresses(front) == [str(Address(*client.writer.get_extra_info("sockname")))]


@pytest.mark.parametrize("claimed", ["127.0.0.1", "127.8.0.1", "::1", "::ffff:127.0.0.1"])
def test_only_a_balancer_on_loopback_has_clients_on_loopback(claimed: str) -> None:
    assert client_of(Address("10.0.0.5", 1), (claimed, 2)) == ("10.0.0.5", 1)
    assert client_of(Address("::ffff:127.0.0.2", 1), (claimed, 2)) == (claimed.removeprefix("::ffff:"), 2)


def test_a_balancer_is_known_on_a_port_of_both_families() -> None:
    assert [ELSEWHERE.has(host) for host in ("::ffff:192.0.2.9", "192.0.3.9", "2001:db8::9")] == [True, False, False]


@pytest.mark.parametrize("header", HEADERS)
async def test_the_header_and_the_client_hello_may_be_cut_anywhere(authority: Authority, header: bytes) -> None:
    random, context = Random(1), authority.client()
    async with serving(tls=certificates_of(authority), balancers=HERE) as front:
        for at in (0, len(header), *random.sample(range(1, len(header) + 20), 6)):
            incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
            with suppress(ssl.SSLWantReadError):
                tls.do_handshake()
            data, count = header + outgoing.read(), len(addresses(front))
            client = await sending(front, data[:at])
            await front.until(lambda: waiting(front) or len(front.clients._ports[0]._handshakes))
            client.writer.write(data[at:])
            while tls.version() is None:
                assert incoming.write(await client.reader.read(1 << 16))
                with suppress(ssl.SSLWantReadError):
                    tls.do_handshake()
                client.writer.write(outgoing.read())  # the server may have asked for a second hello
            await front.until(lambda count=count: len(addresses(front)) > count)
        assert set(addresses(front)) == {"203.0.113.7:4711"}
        front.clients.abort()  # these clients would never answer a close_notify


async def test_the_limit_for_an_address_counts_clients_and_not_their_balancer() -> None:
    async with serving(balancers=HERE, per_host_max=1) as front:
        hosts = "203.0.113.7", "203.0.113.8", "::ffff:203.0.113.7"
        lines = [await (await sending(front, v2(host, 9) + b"PING\r\n")).line() for host in hosts]
        assert lines == [b"+PONG", b"+PONG", b"-ERR max number of clients of this address reached"]


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_client_at_the_address_of_a_balancer_reads_why_it_is_refused(
    authority: Authority, has_tls: bool
) -> None:
    async with serving(tls=certificates_of(authority) if has_tls else None, balancers=HERE) as front:
        with capture_logs() as logs:
            client = await front.connect(authority.client() if has_tls else None)
            assert (await client.ask(b"PING")).startswith(b"-ERR " + MISSING.encode())
            assert await client.rest() == b""
        assert [(entry["setting"], entry["reason"][: len(MISSING)]) for entry in logs] == [(HERE.setting, MISSING)]
        assert front.node.registry.counters.connections_opened == 0


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"PROXY UNKNOWN\nPING\r\n", "the PROXY protocol header is invalid: its line must end with CR and LF"),
        (HEADERS[1][:-1], "no PROXY protocol header within 0.05 s, although resp.proxy_protocol requires one"),
    ],
)
async def test_an_invalid_or_late_header_ends_the_connection(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, has_tls: bool, data: bytes, reason: str
) -> None:
    if "within" in reason:
        monkeypatch.setattr(limits, "PROXY_HEADER_S", 0.05)
    async with serving(tls=certificates_of(authority) if has_tls else None, balancers=HERE) as front:
        with capture_logs() as logs:
            client, answer = await sending(front, data), b""
            with suppress(ConnectionError):  # with TLS, the deadline may close it before its input is read
                answer = await client.rest()
        assert answer == (b"" if has_tls else f"-ERR {reason}\r\n".encode())
        assert (reasons(logs), waiting(front), addresses(front)) == ([reason], 0, [])


@pytest.mark.parametrize("header", [b"", LOCAL])
async def test_health_checks_of_a_port_with_tls_are_not_logged(authority: Authority, header: bytes) -> None:
    async with serving(tls=certificates_of(authority), balancers=HERE) as front:
        with capture_logs() as logs:
            client = await sending(front, header)
            client.writer.write_eof()
            await client.rest()
            await front.until(lambda: not waiting(front) and not len(front.clients._ports[0]._handshakes))
        assert logs == []


async def test_connections_that_wait_for_a_header_are_limited_and_keep_nobody_out(monkeypatch) -> None:
    monkeypatch.setattr(limits, "PROXY_HEADERS_MAX", 3)
    async with serving(balancers=HERE) as front:
        with capture_logs() as logs:
            silent = [await front.connect() for _ in range(5)]
            assert await (await sending(front, HEADERS[0] + b"PING\r\n")).line() == b"+PONG"
        assert (reasons(logs), waiting(front)) == (
            ["too many connections are waiting to send a PROXY protocol header"],
            2,
        )
        front.clients.refuse_all()
        assert [await client.rest() for client in silent] == [b""] * 5


async def test_a_connection_that_ends_leaves_no_cycle_behind(authority: Authority, monkeypatch) -> None:
    def alive() -> int:
        return sum(type(each) in (_Header, _Handshake) for each in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = alive()
        async with serving(tls=certificates_of(authority), balancers=HERE) as front:
            await (await front.connect(authority.client())).rest()
            for data in (b"", LOCAL, HEADERS[0], b"PROXY \n"):
                client = await sending(front, data)
                client.writer.write_eof()
                await client.rest()
            monkeypatch.setattr(limits, "PROXY_HEADER_S", 0.01)
            await (await front.connect()).rest()
            await front.until(lambda: alive() == before)
    finally:
        gc.enable()


@pytest.mark.parametrize("balancers", [None, ELSEWHERE])
async def test_the_header_of_anybody_else_gets_an_error_that_names_the_setting(balancers: Balancers | None) -> None:
    async with serving(balancers=balancers) as front:
        for header in UNTRUSTED:
            [line] = (await (await sending(front, header + b"PING\r\n")).rest()).splitlines()
            assert line.startswith(
                b"-ERR Protocol error: a PROXY protocol header is taken only from the addresses in resp."
            )
        assert await (await front.connect()).ask(b"PING") == b"+PONG"


async def test_a_client_behind_a_balancer_can_not_send_a_header_of_its_own() -> None:
    async with serving(balancers=HERE) as front:
        client = await sending(front, HEADERS[0] + v1("10.0.0.1", 1) + b"PING\r\n")
        assert (await client.line()).startswith(b"-ERR Protocol error: a PROXY protocol header")


@pytest.mark.parametrize("header", HEADERS)
async def test_a_port_with_tls_logs_the_setting_that_an_unexpected_header_needs(
    authority: Authority, header: bytes
) -> None:
    async with serving(tls=certificates_of(authority)) as front:
        with capture_logs() as logs:
            await sending(front, header)
            await front.until(lambda: bool(logs))
        assert reasons(logs)[0].startswith("it sent a PROXY protocol header, and its address is not in resp.proxy_")


# --- HTTP -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("piece_bytes", [1, 1000])
@pytest.mark.parametrize("header", UNTRUSTED)
def test_http_refuses_an_unexpected_header_and_names_the_setting(header: bytes, piece_bytes: int) -> None:
    requests, refusal = http.read(header + b"GET /up HTTP/1.1\r\nHost: a\r\n\r\n", piece_bytes)
    assert (requests, refusal[0]) == ([], 400)
    assert "http.proxy_protocol" in refusal[1]


async def test_forwarded_for_is_believed_by_the_address_in_the_header() -> None:
    async with edges.serving(proxies=("127.0.0.1/32", "198.51.100.0/24")) as front:
        address = await front.server.start(LOOPBACK, None, False, HERE._replace(section="http"))
        request = b"GET /sse/app-key/a HTTP/1.1\r\nHost: localhost\r\nX-Forwarded-For: 192.0.2.99\r\n\r\n"
        clients = [Client(*await asyncio.open_connection(*address)) for _ in range(3)]
        for client, header in zip(clients, (v2("203.0.113.7", 9), v1("198.51.100.1", 9)), strict=False):
            client.writer.write(header + request)
            assert await client.line() == b"HTTP/1.1 200 OK"
        assert [each.address for each in front.server.pusher.sessions.values()] == ["203.0.113.7:9", "192.0.2.99:0"]
        clients[2].writer.write(request)
        status, body = parse_response(await clients[2].rest())
        assert (status, body[:36]) == (400, b"127.0.0.1 is in http.proxy_protocol,")
        for client in clients:
            await client.close()


# --- settings ---------------------------------------------------------------------------------------------------------

EXPOSED = "resp.proxy_protocol: port 6380 can be reached from a network, through its balancer: add a [[user]]"


def test_a_redis_port_on_loopback_needs_passwords_behind_a_balancer() -> None:
    with pytest.raises(ConfigError) as raised:
        load(environ={"RIVERBUS_RESP_PROXY_PROTOCOL": "127.0.0.2, 10.0.0.0/24"})
    assert [problem[: len(EXPOSED)] for problem in raised.value.problems] == [EXPOSED]


def test_an_http_port_on_loopback_needs_strong_secrets_behind_a_balancer(tmp_path: Path) -> None:
    (file := tmp_path / "riverbus.toml").write_text('[[app]]\nid = "1"\nkey = "key"\nsecret = "short"\n')
    load(file, environ={})
    with pytest.raises(ConfigError, match=r"http\.proxy_protocol: port 6001 can be reached .* is shorter than"):
        load(file, environ={"RIVERBUS_HTTP_PROXY_PROTOCOL": "127.0.0.2"})


def test_a_home_learns_that_the_port_of_an_edge_is_behind_a_balancer() -> None:
    edge = Config(flags={"resp": {"proxy_protocol": "127.0.0.2"}})
    sent = ClientPorts(as_reached(edge.resp.listen), False, as_reached(edge.http.listen))
    ports = msgspec.json.decode(msgspec.json.encode(sent), type=ClientPorts)
    assert ports.http == edge.http.listen
    assert client_exposures(Config(), ports.resp, False, ports.http)[0].startswith(EXPOSED)


def test_a_reload_leaves_the_balancers_and_what_they_expose() -> None:
    old, new = Config(flags={"http": {"proxy_protocol": "127.0.0.2"}}), Config()
    config = merged(old, new, 1)
    assert changed(config, new) == ["http.proxy_protocol"]
    assert not pickle.loads(pickle.dumps(config)).http.listen.is_loopback  # as a worker gets it
