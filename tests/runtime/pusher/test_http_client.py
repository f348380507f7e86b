"""A node's requests over real sockets: certificates, proxies, and what answers and errors may cause."""

import asyncio
import gc
import gzip
import socket
import ssl
import subprocess
import threading
import weakref
from base64 import b64encode
from contextlib import closing, suppress
from urllib.parse import urlsplit

import pytest

from riverbus.certificates import client_context
from riverbus.runtime import outgoing
from riverbus.runtime.pusher.http_client import client_factory
from riverbus.runtime.pusher.http_connection import HttpConnection
from tests.kit.deadlines import deadline
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.runtime.certificates import Authority
from tests.runtime.pusher.test_webhooks import answering

EMPTY = b"HTTP/1.1 204 No Content\r\n\r\n"


@pytest.fixture(autouse=True)
def _plain_environment(monkeypatch):
    for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy", "ssl_cert_file", "ssl_cert_dir"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@pytest.fixture
def self_signed(tmp_path):
    """A server's context, with the certificate `trusted/cert.pem`. It is its own authority."""
    (tmp_path / "trusted").mkdir()
    make = "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out trusted/cert.pem -subj /CN=backend"
    for command in (f"{make} -addext subjectAltName=IP:127.0.0.1", "x509 -in trusted/cert.pem -noout -hash"):
        output = subprocess.check_output(["openssl", *command.split()], cwd=tmp_path, text=True)
    (tmp_path / f"trusted/{output.strip()}.0").symlink_to("cert.pem")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(tmp_path / "trusted/cert.pem", tmp_path / "key.pem")
    return tls


async def post(url, times=1):
    client = client_factory()()
    try:
        posts = [
            client.request("POST", url, {}, b"body", timeout_s=deadline(20), bytes_max=65536) for _ in range(times)
        ]
        [answer] = set(await asyncio.gather(*posts))
        return answer
    finally:
        await client.close()


@pytest.mark.parametrize(("variable", "path"), [("SSL_CERT_FILE", "trusted/cert.pem"), ("SSL_CERT_DIR", "trusted")])
async def test_a_self_signed_certificate_needs_trust_and_the_right_name(
    variable, path, self_signed, tmp_path, monkeypatch
):
    async with answering(EMPTY, [], tls=self_signed) as plain:
        url = plain.replace("http:", "https:")
        assert "certificate verify failed" in (await post(url)).error
        monkeypatch.setenv(variable, str(tmp_path / path))
        assert (await post(url)).status == 204
        assert "mismatch" in (await post(url.replace("127.0.0.1", "localhost"))).error


@pytest.mark.parametrize(("variable", "path"), [("SSL_CERT_FILE", "trusted/cert.pem"), ("SSL_CERT_DIR", "trusted")])
@pytest.mark.usefixtures("self_signed")
async def test_an_authority_that_openssl_made_without_a_key_usage_is_trusted(variable, path, tmp_path, monkeypatch):
    issue = "req -x509 -CA trusted/cert.pem -CAkey key.pem -newkey ed25519 -nodes -keyout own.key -out own.pem"
    names = "-subj /CN=own -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    await asyncio.to_thread(subprocess.check_output, ["openssl", *issue.split(), *names.split()], cwd=tmp_path)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(tmp_path / "own.pem", tmp_path / "own.key")
    monkeypatch.setenv(variable, str(tmp_path / path))
    async with answering(EMPTY, [], tls=tls) as plain:
        assert await post(plain.replace("http:", "https:")) == (204, b"", "")
        _, writer = await asyncio.open_connection("127.0.0.1", urlsplit(plain).port, ssl=client_context())
        writer.close()
        await writer.wait_closed()


async def test_a_proxy_s_status_is_never_taken_for_that_of_the_receiver(monkeypatch):
    async def tunnel(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * 5000 + b"\r\n")

    async with await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy:
        address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        monkeypatch.setenv("https_proxy", address)
        status, _, error = await post(f"https://{address}/")
    assert (status, error.partition(":")[0]) == (0, "the proxy failed")


@pytest.mark.uvloop
async def test_a_host_with_several_addresses_is_verified_by_its_name(tmp_path, monkeypatch):
    authority, tls = Authority(tmp_path), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(*authority.issue("server"))
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, 0)) for host in ("::1", "127.0.0.1", "::1")]
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    outgoing.lookups.forget("localhost")
    async with answering(EMPTY, [], tls=tls) as plain:
        url = plain.replace("http:", "https:")
        assert await post(url.replace("127.0.0.1", "localhost")) == (204, b"", "")
        assert "mismatch" in (await post(url.replace("127.0.0.1", "other.test"))).error
    outgoing.lookups.forget("localhost")


@pytest.mark.parametrize("variable", ["https_proxy", "ALL_PROXY"])
async def test_a_tunnel_keeps_the_logins_of_proxy_and_webhook_apart(variable, self_signed, tmp_path, monkeypatch):
    heads = []

    async def tunnel(reader, writer):
        with closing(writer), suppress(OSError):
            heads.append(await reader.readuntil(b"\r\n\r\n"))
            if b64encode(b"bob:s@cret") not in heads[-1]:
                writer.write(b"HTTP/1.1 407 Who\r\ncontent-length: 0\r\n\r\n")
                return
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await writer.start_tls(self_signed)
            heads.append(await reader.readuntil(b"body"))
            writer.write(EMPTY)
            await reader.read()

    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted/cert.pem"))
    async with await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy:
        address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        url = f"https://ann:hers@{address}/hook"
        for start, status, error in [
            ("http://bob:s%40cret", 204, ""),
            ("http://bob:wrong", 0, "the proxy answered with status 407"),
            ("socks5://bob:wrong", 0, "the proxy's scheme must be http or https, got socks5"),
        ]:
            monkeypatch.setenv(variable, f"{start}@{address}")
            assert await post(url) == (status, b"", error)
    outer, inner, _refused = heads
    assert outer.startswith(b"CONNECT ")
    assert [b64encode(b"ann:hers") in head for head in (outer, inner)] == [False, True]
    assert b"proxy-authorization" not in inner.lower()


@pytest.mark.uvloop
async def test_a_tunnel_can_pass_through_a_proxy_with_tls(self_signed, tmp_path, monkeypatch):
    async def forward(reader, writer):
        with closing(writer), suppress(OSError):
            while part := await reader.read(65536):
                writer.write(part)

    async def tunnel(reader, writer):
        port = (await reader.readuntil(b"\r\n\r\n")).split()[1].rpartition(b":")[2]
        from_target, to_target = await asyncio.open_connection("127.0.0.1", int(port))
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(forward(reader, to_target), forward(from_target, writer))
        ended.set()

    ended = asyncio.Event()
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted/cert.pem"))
    async with (
        await asyncio.start_server(tunnel, "127.0.0.1", 0, ssl=self_signed) as proxy,
        answering(EMPTY, [], tls=self_signed) as url,
    ):
        monkeypatch.setenv("https_proxy", f"https://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        assert await post(url.replace("http:", "https:")) == (204, b"", "")
        await ended.wait()


@pytest.mark.parametrize(
    ("no_proxy", "is_direct"),
    [("localhost:{port}", True), ("a.test, localhost", True), ("localhost:1", False), ("a.test:{port}", False)],
)
async def test_no_proxy_may_name_a_port(no_proxy, is_direct, monkeypatch):
    direct, by_proxy = [], []
    async with answering(EMPTY, direct) as url, answering(EMPTY, by_proxy) as proxy:
        monkeypatch.setenv("http_proxy", proxy.removesuffix("/hook"))
        monkeypatch.setenv("no_proxy", no_proxy.format(port=urlsplit(url).port))
        assert (await post(url.replace("127.0.0.1", "localhost"))).status == 204
    assert (len(direct), len(by_proxy)) == (is_direct, not is_direct)


@pytest.mark.parametrize("loop", ["asyncio", pytest.param("uvloop", marks=pytest.mark.uvloop)])
@pytest.mark.parametrize("answer", [EMPTY, b"HTTP/1.0 204 No Content\r\n\r\n"], ids=["idle", "not reusable"])
async def test_tls_ends_with_close_notify_and_does_not_wait_for_the_peer(
    loop, answer, self_signed, tmp_path, monkeypatch
):
    def serve():
        plain, _ = listening.accept()
        plain.settimeout(deadline(10))
        with self_signed.wrap_socket(plain, server_side=True, suppress_ragged_eofs=False) as connection:
            assert connection.recv(65536).endswith(b"body")
            connection.sendall(answer)
            assert connection.recv(1) == b""  # raises SSLEOFError if there was no close_notify
            assert socket.socket.recv(connection, 1) == b""

    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted/cert.pem"))
    self_signed.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(deadline(10))
        url = f"https://127.0.0.1:{listening.getsockname()[1]}/"
        assert await asyncio.gather(post(url), asyncio.to_thread(serve)) == [(204, b"", ""), None]


async def test_bytes_that_precede_tls_are_not_mistaken_for_the_response(self_signed, tmp_path, monkeypatch):
    async def tunnel(reader, writer):
        with closing(writer), suppress(OSError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + EMPTY)
            await writer.start_tls(self_signed)
            await reader.readuntil(b"body")
            writer.write(b"HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n")
            await reader.read()

    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted/cert.pem"))
    async with await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy:
        address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        monkeypatch.setenv("https_proxy", address)
        assert (await post(f"https://{address}/")).status == 500


@pytest.mark.uvloop
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("answer", [EMPTY, b"", b"HTTP/1.1 200 OK\r\n\r\n"], ids=["success", "silence", "slow body"])
async def test_a_request_leaves_no_reference_cycles(scheme, answer, self_signed, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted/cert.pem"))
    client = client_factory()()
    async with answering(answer, [], tls=self_signed if scheme == "https" else None) as url:
        gc.collect()
        gc.disable()
        try:
            await client.request("POST", url.replace("http", scheme), {}, b"body", timeout_s=0.2, bytes_max=100)
            await client.close()
            await until(
                lambda: not any(type(each) is HttpConnection for each in gc.get_objects()), "the socket is freed"
            )
        finally:
            gc.enable()


async def test_a_url_keeps_its_escapes_and_its_login_is_utf8():
    requests = []
    async with answering(EMPTY, requests) as url:
        await post(url.replace("//", "//ann:%E2%82%AC@") + "/%7Ea?sig=a%2Fb%3a#part")
    assert requests[0].startswith(b"POST /hook/%7Ea?sig=a%2Fb%3a HTTP/1.1\r\n")
    assert b64encode("ann:€".encode()) in requests[0]


@pytest.mark.parametrize(("path", "key"), [("", "key\r\nX-Other: 1"), ("", "key\0"), ("/a\x01b", "key")])
async def test_a_control_character_is_never_sent(path, key):
    client, requests = client_factory()(), []
    async with answering(EMPTY, requests) as url:
        answer = await client.request("POST", url + path, {"X-Key": key}, b"body", timeout_s=deadline(20), bytes_max=1)
        await client.close()
    assert (answer.error, requests) == ("its URL or the app's key contains a character that HTTP does not allow", [])


async def test_nothing_is_decompressed():
    packed = gzip.compress(bytes(10_000_000))
    head = b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ncontent-length: %d\r\n\r\n" % len(packed)
    async with answering(head + packed, []) as url:
        assert await post(url) == (200, packed, "")


async def test_a_long_body_is_not_read_to_its_end():
    async with answering(b"HTTP/1.1 200 OK\r\n\r\n" + bytes(4_000_000), []) as url:
        answer = await post(url)
    assert not answer.error
    assert 65536 < len(answer.body) < 2_000_000


@pytest.mark.parametrize(("size", "is_read"), [(200_000, True), (300_000, False)])
async def test_a_header_may_be_long_but_is_bounded(size, is_read):
    async with answering(b"HTTP/1.1 204 No Content\r\nlink: %b\r\n\r\n" % (b"a" * size), []) as url:
        status, _, error = await post(url)
    assert (status, not error) == (204, is_read)


async def test_an_error_quotes_neither_url_nor_answer():
    async with answering(b"a secret\r\n\r\n", []) as url:
        for base in (url, url.replace("http:", "ftp:"), "http://[", "http://"):
            answer = await post(base.replace("//", "//ann:secret@") + "?key=secret")
            assert answer.error
            assert "secret" not in answer.error


async def test_many_requests_run_at_once_without_threads():
    requests, writers = [], []
    threads = set(threading.enumerate())
    async with answering(b"", requests, writers) as url:
        posting = asyncio.create_task(post(url, times=110))
        await until(lambda: len(requests) == 110, "all have arrived")
        assert set(threading.enumerate()) <= threads
        for writer in writers:
            writer.write(EMPTY)
        assert (await posting).status == 204


@pytest.mark.parametrize("answer", [EMPTY, b"no HTTP\r\n\r\n", None], ids=["taken", "garbage", "refused"])
async def test_a_request_is_freed_without_the_collector(answer):
    class Headers(dict):
        """Unlike a dict, it can have a weak reference."""

    headers = Headers()
    held = weakref.ref(headers)
    client = client_factory()()
    gc.disable()
    try:
        async with answering(answer, []) as served:
            url = served if answer else f"http://127.0.0.1:{free_ports(1)[0]}/"
            await client.request("POST", url, headers, b"body", timeout_s=deadline(20), bytes_max=100)
        del headers
        await until(lambda: held() is None, "the request is freed")
    finally:
        gc.enable()
        await client.close()
