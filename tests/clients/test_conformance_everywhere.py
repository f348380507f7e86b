"""The conformance suites of both protocols at a node, at workers and at edges, with and without TLS.

With TEST_WORKERS=2 or TEST_EDGE=1, all other tests of real processes go through gateways, too.
"""

import asyncio
import random
from contextlib import AsyncExitStack

import pytest

from riverbus.client.address import parse_url
from riverbus.conformance.pusher import site
from riverbus.conformance.pusher.promises import judged
from riverbus.conformance.pusher.questions import answers
from riverbus.conformance.pusher.site import site_of
from riverbus.conformance.redis.suite import check_redis
from riverbus.conformance.verdicts import Verdict
from tests.clients.conformance_page import RIVERBUS
from tests.clients.test_conformance import everything, explained, wrong
from tests.faults.proxy import CLIENTS, Network, Weather
from tests.kit.cluster import Cluster, make_cluster, running, supervised
from tests.kit.edges import home_of, new_edge, take_edges
from tests.runtime.certificates import Authority

WITHIN_A_SHARD = ("a transaction over any keys", "any new name", "order between channels")
OTHERS = [("node", False), ("node", True), ("workers", True), ("edge", False), ("edge", True)]
PLACES = [("workers", False), *(pytest.param(*each, marks=pytest.mark.variation) for each in OTHERS)]


@pytest.mark.full
@pytest.mark.parametrize(("place", "has_tls"), PLACES)
async def test_all_promises_are_kept(tmp_path, place, has_tls, is_long):
    count, shards = (3, 4) if is_long else (1, 1)
    nodes = make_cluster(tmp_path, count, shards, workers=2 if place == "workers" else 0).nodes
    expected = explained(RIVERBUS) | dict.fromkeys(WITHIN_A_SHARD if shards > 1 else (), Verdict.NOT_SUPPORTED)
    edges = []
    if place == "edge":
        for node in nodes:
            take_edges(node)
        edges = [new_edge(tmp_path, 100 + node.id, list(map(home_of, nodes))) for node in nodes]
    servers, tls = edges or nodes, None
    if has_tls:
        authority = Authority(tmp_path / "tls")
        (cert, key), tls = map(str, authority.issue("server")), authority.client()
        for server in servers:
            server.arguments += ["--tls-cert", cert, "--tls-key", key]
            server.environment |= {"RIVERBUS_HTTP_TLS_CERT": cert, "RIVERBUS_HTTP_TLS_KEY": key}
    url = Cluster(servers if is_long else servers * 2).url  # some checks want two hosts
    async with supervised(Cluster(nodes + edges)):
        address = parse_url(url.replace("redis:", "rediss:") if tls else url, tls)
        found, of_pusher = await asyncio.gather(
            asyncio.to_thread(wrong, check_redis(address, True, everything)),
            answers(site_of(f"http://app-key:app-secret@127.0.0.1:{servers[0].http_port}/apps/1", tls)),
        )
        assert {name: verdict for name, (verdict, _) in found.items()} == expected, found
        assert wrong(judged(of_pusher)) == {}
        assert "a worker exited" not in nodes[0].log_text()


@pytest.mark.full
async def test_a_server_that_answers_late_keeps_its_promises(tmp_path, monkeypatch):
    monkeypatch.setattr(site, "QUIET_S", 0.05)
    network = Network(random.Random(1))
    async with running(tmp_path, count=1) as cluster, AsyncExitStack() as stack:
        stack.push_async_callback(network.close)
        node = cluster.nodes[0]
        port = await network.open(CLIENTS, node.id, node.http_port)
        with network.under([(node.id, CLIENTS)], Weather(delay_s=0.1, jitter_s=0.2)):
            found = await answers(site_of(f"http://127.0.0.1:{port}"))
    assert wrong(judged(found)) == {}
