"""The balancers of deploy/balancers, in front of a real node, its workers and an edge."""

from __future__ import annotations

import asyncio
import json
import re
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx2
import pytest
import redis.asyncio as redis
from websockets.asyncio.client import connect

from riverbus.runtime.provision.proxy import haproxy_scripts
from tests.kit.cluster import Cluster, Node, make_cluster, supervised
from tests.kit.deadlines import within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.haproxy import HAPROXY, running_haproxy
from tests.kit.launcher import die_with_parent
from tests.kit.plugin import variation
from tests.kit.ports import free_ports
from tests.kit.programs import need
from tests.kit.proxies import BALANCER, STREAM_MODULE
from tests.kit.proxy_headers import v2
from tests.kit.waiting import until
from tests.runtime.certificates import Authority
from tests.runtime.clients.serving import Client

FILES = Path(__file__).parents[2] / "deploy/balancers"
NGINX = Path("/usr/sbin/nginx")
CLIENT = "127.0.0.9"
CONFIG = """
[admin]
operator_token = "a token of this test"
[limits]
failed_logins = 2
[[user]]
password = "secret"
[[user]]
name = "ann"
password = "her secret"
rules = "~* &* +@all"
"""
APP = '[[app]]\nid = "1"\nkey = "key"\nsecret = "a long secret of this test\'s app"\n'
TLVS = "send-proxy-v2 proxy-v2-options crc32c,unique-id"
HOST_AS_SERVER_NAME = """
listen browsers
    mode http
    bind 127.0.0.1:{port}
    timeout connect 20s
    timeout client 20s
    timeout server 20s
    server node1 127.0.0.1:{node_port} ssl verify none sni req.hdr(host) send-proxy-v2 source {source}
"""


@asynccontextmanager
async def behind_balancer(path: Path, kind: str, authority: Authority | None, config: str) -> AsyncIterator[Cluster]:
    """The first process is the node, and the last one has the balanced ports."""
    cluster = make_cluster(path, 1, config=config, workers=2 if kind == "workers" else 0)
    if kind == "edge":
        take_edges(cluster.nodes[0])
        cluster.nodes.append(new_edge(path, 101, [home_of(cluster.nodes[0])]))
    environment = cluster.nodes[-1].environment
    environment |= {f"RIVERBUS_{port}_PROXY_PROTOCOL": BALANCER for port in ("RESP", "HTTP")}
    if kind != "edge":
        environment["RIVERBUS_SENTINEL_PROXY_PROTOCOL"] = BALANCER
        environment["RIVERBUS_SENTINEL_LISTEN"] = f"127.0.0.1:{free_ports(1)[0]}"
    if authority is not None:
        cert, key = map(str, authority.issue("server"))
        for prefix in ("RIVERBUS_TLS", "RIVERBUS_HTTP_TLS"):
            environment |= {f"{prefix}_CERT": cert, f"{prefix}_KEY": key}
    async with supervised(cluster), within(60):
        yield cluster


@asynccontextmanager
async def balancer(path: Path, sends: str, server: Node) -> AsyncIterator[list[int]]:
    """Its two ports, once HAProxy's checks have passed. `sends` is "nginx", or HAProxy's option."""
    ports, file, log = free_ports(2), path / "balancer.conf", path / "balancer.log"
    if sends == "nginx":
        text = f"load_module {STREAM_MODULE};\ndaemon off;\nmaster_process off;\npid pid;\n"
        text += (FILES / "nginx.conf").read_text().replace("stream {", f"stream {{ proxy_bind {BALANCER};")
        command = NGINX, "-p", path, "-e", "stderr", "-c", file
    else:
        text = (FILES / "haproxy.cfg").read_text().replace("send-proxy-v2", f"{sends} source {BALANCER}")
        text = text.replace("defaults\n", "defaults\nlog stdout format raw local0\noption log-health-checks\n")
        text = text.replace("fall 2", "fall 1000")  # a busy machine must not cut the test's clients off
        (path / "reloads.lua").write_bytes(haproxy_scripts()["reloads.lua"])
        command = HAPROXY, "-db", "-f", file
    text = re.sub(r".*10\.0\.0\.[23]:.*\n", "", text)
    text = re.sub(r":?\b(6379|443)\b", lambda found: f"127.0.0.1:{ports[found[1] == '443']}", text)
    text = text.replace("port 6001", f"port {server.http_port}")
    text = text.replace("10.0.0.1:6380", f"127.0.0.1:{server.resp_port}")
    file.write_text(text.replace("10.0.0.1:6001", f"127.0.0.1:{server.http_port}"))

    def is_up() -> bool:
        assert process.returncode is None, log.read_text()
        if sends == "nginx":
            return (path / "pid").exists()
        return {"redis", "listeners"} <= set(re.findall(r"server (\w+)/node1 succeeded", log.read_text()))

    with log.open("wb") as output:
        process = await asyncio.create_subprocess_exec(
            *command, stdout=output, stderr=output, preexec_fn=die_with_parent
        )
    try:
        await until(is_up, "the balancer is up")
        yield ports
    finally:
        process.kill()
        await process.wait()


@asynccontextmanager
async def connected(port: int, host: str, tls: ssl.SSLContext | None, header: bytes = b"") -> AsyncIterator[Client]:
    raw = socket.create_connection(("127.0.0.1", port), source_address=(host, 0))
    raw.sendall(header)
    client = Client(*await asyncio.open_connection(sock=raw, ssl=tls, server_hostname=tls and "localhost"))
    try:
        yield client
    finally:
        await client.close()


async def check_redis_client(port: int, tls: ssl.SSLContext | None, operator: redis.Redis) -> None:
    async with connected(port, CLIENT, tls) as client:
        address = "{}:{}".format(*client.writer.get_extra_info("sockname"))
        await operator.acl_log_reset()
        assert (await client.ask(b"AUTH", b"wrong")).startswith(b"-WRONGPASS")
        assert await client.ask(b"AUTH", b"secret") == b"+OK"
        assert [entry["client-info"]["addr"] for entry in await operator.acl_log()] == [address]
        assert address in [each["addr"] for each in await operator.client_list()]
        assert await operator.client_kill_filter(addr=address) == 1
        assert await client.rest() == b""


async def check_browser(port: int, tls: ssl.SSLContext | None, node: Node) -> None:
    async with (
        connect(f"{'wss' if tls else 'ws'}://127.0.0.1:{port}/app/key", ssl=tls, local_addr=(CLIENT, 0)) as page,
        httpx2.AsyncClient(headers={"authorization": "Bearer a token of this test"}, verify=False) as admin,
    ):
        assert json.loads(await page.recv())["event"] == "pusher:connection_established"
        address = "{}:{}".format(*page.local_address)

        async def is_listed() -> bool:
            return f'"{address}"' in (await admin.get(f"http://127.0.0.1:{node.admin_port}/api/clients")).text

        await until(is_listed, "the browser is listed with its address")


@pytest.fixture(autouse=True)
def _own_fronts(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests choose their edges and TLS themselves."""
    monkeypatch.delenv("TEST_EDGE", raising=False)
    monkeypatch.delenv("TEST_TLS", raising=False)


@pytest.mark.parametrize(
    ("program", "kind", "has_tls"),
    [
        ("haproxy", "node", False),
        ("haproxy", "workers", True),
        ("haproxy", "edge", True),
        ("nginx", "node", True),
        pytest.param("nginx", "workers", False, marks=pytest.mark.variation),
        pytest.param("nginx", "edge", False, marks=pytest.mark.variation),
    ],
)
@pytest.mark.full
async def test_clients_keep_their_addresses(tmp_path: Path, program: str, kind: str, has_tls: bool) -> None:
    need(HAPROXY) if program == "haproxy" else need(NGINX, STREAM_MODULE, optional=True)
    authority = Authority(tmp_path / "tls") if has_tls else None
    tls = authority and authority.client()
    async with behind_balancer(tmp_path, kind, authority, CONFIG + APP) as cluster:
        node, server = cluster.nodes[0], cluster.nodes[-1]
        sealed = {"ssl": True, "ssl_ca_certs": authority.ca} if authority else {}
        async with redis.Redis(host="127.0.0.1", port=server.resp_port, password="secret", **sealed) as operator:
            for sends in ("send-proxy", TLVS) if program == "haproxy" else ("nginx",):
                async with balancer(tmp_path, sends, server) as (resp_port, http_port):
                    await check_redis_client(resp_port, tls, operator)
                    await check_browser(http_port, tls, node)
        assert not re.search("handshake failed|PROXY protocol", server.log_text()), "health checks are not logged"

        async def log_in(host: str, password: bytes) -> bytes:
            async with connected(server.resp_port, BALANCER, tls, v2(host, 9)) as client:
                return await client.ask(b"AUTH", b"ann", password)

        for password in (b"one", b"two", b"three", b"her secret"):
            assert (await log_in("203.0.113.7", password)).startswith(b"-")
        assert await log_in("203.0.113.8", b"her secret") == b"+OK"

        if listen := server.environment.get("RIVERBUS_SENTINEL_LISTEN"):
            for header, answer in ((v2("203.0.113.7", 9), b"+PONG"), (b"", b"is in sentinel.proxy_protocol")):
                async with connected(int(listen.partition(":")[2]), BALANCER, tls, header) as client:
                    assert answer in await client.ask(b"PING")


@pytest.mark.needs(HAPROXY)
@pytest.mark.parametrize("kind", ["node", variation("workers"), variation("edge")])
async def test_haproxy_may_send_the_host_header_as_the_server_name(tmp_path: Path, kind: str) -> None:
    [port] = free_ports(1)
    async with behind_balancer(tmp_path, kind, Authority(tmp_path / "tls"), CONFIG + APP) as cluster:
        config = HOST_AS_SERVER_NAME.format(port=port, node_port=cluster.nodes[-1].http_port, source=BALANCER)
        async with running_haproxy(tmp_path, config, port):
            for host in ("bus.example", "bus.example:6001", "[::1]"):
                async with connect(f"ws://{host}/app/key", sock=socket.create_connection(("127.0.0.1", port))) as page:
                    assert json.loads(await page.recv())["event"] == "pusher:connection_established"


@pytest.mark.parametrize("kind", ["node", "edge", pytest.param("workers", marks=pytest.mark.variation)])
@pytest.mark.full
async def test_a_balanced_port_on_loopback_has_no_built_in_app(tmp_path: Path, kind: str) -> None:
    async with (
        behind_balancer(tmp_path, kind, None, CONFIG) as cluster,
        connected(cluster.nodes[-1].http_port, BALANCER, None, v2("127.0.0.1", 9)) as client,
    ):
        client.writer.write(b"GET /sse/app-key/news HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert await client.line() == b"HTTP/1.1 403 Forbidden"


@pytest.mark.full
async def test_a_home_without_passwords_refuses_an_edge_behind_a_balancer(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, 1)
    take_edges(cluster.nodes[0])
    edge = new_edge(tmp_path, 101, [home_of(cluster.nodes[0])])
    edge.environment["RIVERBUS_RESP_PROXY_PROTOCOL"] = BALANCER
    async with supervised(cluster):
        await edge.start()
        try:
            await edge.wait_says("would allow unauthorized access through the edge: resp.proxy_protocol")
        finally:
            await edge.kill()
