"""Proxies without active health checks, in front of real nodes of which one is cut off."""

from __future__ import annotations

import json
import re
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from random import Random

import httpx2
import pytest
import redis.asyncio as redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from websockets.asyncio.client import connect

from tests.faults.proxy import Network
from tests.faults.scenarios import put_behind_proxies
from tests.kit.cluster import Cluster, make_cluster, supervised
from tests.kit.deadlines import deadline, within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.plugin import variation
from tests.kit.ports import free_ports
from tests.kit.proxies import BALANCER, HTTP_SAMPLES, TCP_SAMPLES, http_proxy, is_listening, running_proxy, upstreams
from tests.kit.waiting import pace, until
from tests.runtime.certificates import Authority
from tests.runtime.pusher.serving import Backend
from tests.runtime.streams.streaming import APP, WRITER

pytestmark = pytest.mark.full

CONFIG = f'[[user]]\npassword = "secret"\n[[app]]\nid = "{APP.id}"\nkey = "{APP.key}"\nsecret = "{APP.secret}"\n'
CLIENTS = 9  # each has its own /24 network, because `ip_hash` ignores the last byte of an address
EVENT_SOURCE = {"accept": "text/event-stream", "cache-control": "no-cache"}
FORWARDED = {"x-forwarded-for": "203.0.113.7"}
# As the guides of other servers print it: no X-Forwarded-For, no proxy_next_upstream and no error page.
FOREIGN_NGINX = """
upstream bus {{
    {method}
    server 10.0.0.1:6001 fail_timeout=1s;
    server 10.0.0.2:6001 fail_timeout=1s;
    server 10.0.0.3:6001 fail_timeout=1s;
    keepalive 8;
}}
map $http_upgrade $connection_header {{ default upgrade; "" ""; }}
server {{
    listen 80;
    location / {{
        proxy_pass {scheme}://bus;
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $connection_header;
        proxy_set_header Host $host;
    }}
}}
"""


def foreign_nginx(method, scheme="http"):
    sample = HTTP_SAMPLES["nginx"]
    return sample.edited(sample.text(), FOREIGN_NGINX.format(method=method, scheme=scheme))


@pytest.fixture(autouse=True)
def _own_fronts(monkeypatch):
    """The proxies connect to the nodes themselves."""
    monkeypatch.delenv("TEST_EDGE", raising=False)
    monkeypatch.delenv("TEST_TLS", raising=False)


@dataclass
class Site:
    cluster: Cluster
    network: Network

    @property
    def ports(self):
        return [node.http_port for node in self.cluster.nodes]

    async def follower(self):
        leader = await self.cluster.busiest_leader()
        return next(node for node in self.cluster.nodes if node is not leader)

    @contextmanager
    def cutting_off(self, *nodes):
        with self.network.refused(pair for pair in self.network.ways if any(node.id in pair for node in nodes)):
            yield


@asynccontextmanager
async def running_site(path, workers=0, **environment):
    cluster, network = make_cluster(path, config=CONFIG, workers=workers), Network(Random(0))
    try:
        for node in cluster.nodes:
            # A node also dials the addresses that its peers advertise, which must not bypass the network.
            node.environment |= environment | {"RIVERBUS_PEER_ADVERTISE": f"127.0.0.1:{free_ports(1)[0]}"}
            await put_behind_proxies(node, cluster, network)
        async with supervised(cluster), within(90):
            yield Site(cluster, network)
    finally:
        await network.close()


def client_of(url, number=0):
    """Loads no certificates, which would block the event loop that also relays the traffic between the nodes."""
    limits = httpx2.Limits(keepalive_expiry=0)
    transport = httpx2.AsyncHTTPTransport(verify=False, local_address=f"127.0.{number}.1", limits=limits)
    return httpx2.AsyncClient(base_url=url, transport=transport, timeout=deadline(10), trust_env=False)


async def publish(client, channel="news", headers=None):
    return await Backend(client, APP).post("/events", {"name": "n", "channel": channel, "data": "hello"}, headers)


@asynccontextmanager
async def browser(address, number=0):
    """A WebSocket that is subscribed to `news`, at the first attempt."""
    async with connect(
        f"ws://{address}/app/{APP.key}?protocol=7", local_addr=(f"127.0.{number}.1", 0), proxy=None, max_queue=None
    ) as page:
        assert "connection_established" in await page.recv()
        await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": "news"}}))
        assert "subscription_succeeded" in await page.recv()
        yield page


async def read_until(lines, text):
    async for line in lines:
        if text in line:
            return
    raise AssertionError(f"the stream ended before {text!r}")


async def check_every_kind_of_client(proxy, number):
    """No request may need a second attempt."""
    stream = f"/streams/{APP.key}/run-{proxy.address.partition(':')[2]}-{number}"
    async with client_of(proxy.url, number) as client:
        assert (await publish(client, "other")).status_code == 200
        assert (await client.put(stream, headers=WRITER)).status_code == 201
        async with (
            browser(proxy.address, number) as page,
            client.stream("GET", f"/sse/{APP.key}/news", headers=EVENT_SOURCE) as events,
            client.stream("GET", f"{stream}?offset=-1&live=sse", headers=WRITER) as reader,
        ):
            assert (await publish(client)).status_code == 200
            assert (await client.post(stream, headers=WRITER, content=b'"hello"')).status_code == 204
            assert "hello" in await page.recv()
            await read_until(events.aiter_lines(), "hello")
            await read_until(reader.aiter_lines(), "hello")


async def metric(node, pattern):
    return sum(map(float, re.findall(rf"^{pattern} (\S+)$", (await node.get("/metrics"))[1].decode(), re.M)))


async def until_used_again(node, proxy):
    before = await metric(node, 'riverbus_api_answers_total.*"200".*')

    async def is_used():
        for number in range(CLIENTS):
            async with client_of(proxy.url, number) as client:
                assert (await publish(client, "other")).status_code == 200
        return await metric(node, 'riverbus_api_answers_total.*"200".*') > before

    await until(is_used, "the proxy uses the node again")


async def warm_up(proxy):
    """Sends requests for several ticks, of which each node inspects one per tick."""
    for number in range(CLIENTS):
        async with client_of(proxy.url, number) as client:
            assert (await publish(client, "other")).status_code == 200
        await pace(0.02)


@pytest.mark.parametrize(
    ("workers", "scheme"), [(0, "http"), (1, "https"), variation(0, "https"), variation(2, "http")]
)
async def test_no_request_fails_behind_nginx_with_any_balancing_method(tmp_path, workers, scheme):
    cert, key = map(str, Authority(tmp_path / "tls").issue("server"))
    tls = {"RIVERBUS_HTTP_TLS_CERT": cert, "RIVERBUS_HTTP_TLS_KEY": key} if scheme == "https" else {}
    async with running_site(tmp_path, workers, **tls) as site, AsyncExitStack() as stack:
        enter, node = stack.enter_async_context, await site.follower()
        proxies = [
            await enter(http_proxy(foreign_nginx(method, scheme), tmp_path / f"nginx{at}", site.ports))
            for at, method in enumerate(("", "least_conn;", "ip_hash;"))
        ]
        pages = [await enter(browser(proxies[0].address)) for _ in range(6)]  # two for each node
        for proxy in proxies:
            await warm_up(proxy)
        with site.cutting_off(node):
            await until(lambda: sum(page.close_code is not None for page in pages) == 2, "the node's browsers leave")
            for proxy in proxies:
                for number in range(CLIENTS):
                    await check_every_kind_of_client(proxy, number)
        await until(lambda: is_listening(node.http_port), "the node listens again")
        for proxy in proxies:
            await until_used_again(node, proxy)
        assert sum(page.close_code is None for page in pages) == 4, "the other nodes' browsers stay"


@pytest.mark.parametrize("workers", [0, variation(2)])
async def test_a_polled_node_keeps_its_port_open_and_hangs_up_only_on_proxies(tmp_path, workers):
    async with running_site(tmp_path, workers) as site:
        node = await site.follower()
        async with (
            client_of(f"http://127.0.0.1:{node.http_port}") as direct,
            http_proxy(foreign_nginx("least_conn;"), tmp_path / "nginx", site.ports) as proxy,
        ):

            async def refuses_listeners():
                await direct.get("/ready")
                async with direct.stream("GET", f"/sse/{APP.key}/news") as response:
                    assert response.status_code == 200
                    return response.headers.get("riverbus-error") == "no_majority"

            await warm_up(proxy)
            with site.cutting_off(node):
                await until(refuses_listeners, "the node sends its listeners away")
                for number in range(3):
                    await direct.get("/ready")
                    async with browser(proxy.address, number):
                        pass
                with pytest.raises(httpx2.TransportError):
                    await publish(direct, headers=FORWARDED)
                await until(lambda: metric(node, 'riverbus_dropped_total.*"node_unfit".*'), "the refusals are counted")

                checks = [await direct.get(path, headers=FORWARDED) for path in ("/ready", "/up", "/")]
                assert [each.status_code for each in checks] == [503, 200, 200]
                assert (await publish(direct)).status_code == 503
                async with connect(f"ws://127.0.0.1:{node.http_port}/app/{APP.key}?protocol=7") as page:
                    await page.wait_closed()
                    assert page.close_code == 4100


@pytest.mark.parametrize("workers", [0, variation(2)])
async def test_a_tcp_balancer_without_checks_avoids_the_node_on_both_ports(tmp_path, workers):
    balanced = {f"RIVERBUS_{port}_PROXY_PROTOCOL": BALANCER for port in ("RESP", "HTTP")}
    async with running_site(tmp_path, workers, **balanced) as site:
        node, addresses = await site.follower(), upstreams("10.0.0.{}:6001", site.ports)
        addresses |= upstreams("10.0.0.{}:6380", [each.resp_port for each in site.cluster.nodes])
        async with running_proxy(TCP_SAMPLES["nginx-tcp"], tmp_path / "nginx", addresses) as proxy:
            await warm_up(proxy)
            with site.cutting_off(node):
                await until(lambda: not is_listening(node.resp_port), "the Redis port refuses connections")
                for number in range(3):
                    await check_every_kind_of_client(proxy, number)
                    once = Retry(NoBackoff(), 0)
                    async with redis.Redis(port=proxy.ports[6379], password="secret", retry=once) as client:
                        assert await client.publish("other", "hello") == 0
            await until(lambda: is_listening(node.resp_port), "the Redis port accepts connections again")
            await until_used_again(node, proxy)


async def test_the_manuals_proxies_keep_event_sources_retrying_while_no_node_has_a_quorum(tmp_path):
    passive = "fail_duration 1s\nbuffer_requests\nhealth_uri"
    caddy = HTTP_SAMPLES["caddy"].edited("health_uri", passive).edited("health_", "# health_")
    async with (
        running_site(tmp_path) as site,
        http_proxy(HTTP_SAMPLES["nginx"], tmp_path / "nginx", site.ports) as nginx,
        http_proxy(caddy, tmp_path / "caddy", site.ports) as caddy,
    ):
        node = await site.follower()
        await warm_up(nginx)
        with site.cutting_off(node):
            await until(lambda: not is_listening(node.http_port), "the node refuses connections")
            for number in range(3):
                await check_every_kind_of_client(caddy, number)
            with site.cutting_off(*site.cluster.nodes):
                await until(lambda: not any(map(is_listening, site.ports)), "all nodes refuse connections")
                for proxy in (nginx, caddy):
                    async with client_of(proxy.url) as client:
                        response = await client.get(f"/sse/{APP.key}/news", headers=EVENT_SOURCE)
                    assert (response.status_code, response.headers["content-type"]) == (200, "text/event-stream")
        await until(lambda: all(map(is_listening, site.ports)), "all nodes listen again")
        for proxy in (nginx, caddy):
            async with client_of(proxy.url) as client:

                async def is_published():
                    return (await publish(client)).status_code == 200

                await until(is_published, "the proxy tries the nodes again")
            await check_every_kind_of_client(proxy, 3)


async def test_an_edge_without_an_upstream_node_refuses_connections(tmp_path):
    cluster, network = make_cluster(tmp_path, config=CONFIG), Network(Random(0))
    take_edges(home := cluster.nodes[0])
    port = await network.open(101, home.id, int(home_of(home).partition(":")[2]))
    edge = new_edge(tmp_path, 101, [f"127.0.0.1:{port}"])
    try:
        async with (
            supervised(Cluster([*cluster.nodes, edge])),
            http_proxy(foreign_nginx(""), tmp_path / "nginx", [edge.http_port, *[home.http_port] * 2]) as proxy,
        ):
            await warm_up(proxy)
            with network.refused(network.ways):
                await until(lambda: not is_listening(edge.http_port), "the edge refuses connections")
                await check_every_kind_of_client(proxy, 0)
            await until_used_again(edge, proxy)
    finally:
        await network.close()
