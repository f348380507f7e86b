"""`riverbus edge` as a process, in front of one node."""

import asyncio
import json
import os
import re
import signal

import pytest
import redis
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

from riverbus.messages.feed import VERSION
from riverbus.runtime.feeds.login import EdgeLogin, Hello, encode
from tests.kit.cluster import READY_S, Cluster, make_cluster, operate, supervised
from tests.kit.deadlines import within
from tests.kit.edges import SECRET, current_home, home_of, new_edge, secret_file, take_edges, with_edges
from tests.kit.processes import dev, read_line, stop
from tests.kit.waiting import until
from tests.runtime.certificates import Authority
from tests.runtime.feeds.test_login import DOORS

pytestmark = pytest.mark.full

OTHER = "another secret of this test's edges"


def client_of(server, **options):
    """It never connects again by itself, so a lost connection is an error."""
    return redis.asyncio.Redis(port=server.resp_port, host="127.0.0.1", retry=Retry(NoBackoff(), 0), **options)


async def next_message(subscriber):
    async with within(READY_S):
        return await subscriber.get_message(timeout=None)


def page_of(server):
    return connect(f"ws://127.0.0.1:{server.http_port}/app/app-key?protocol=7", proxy=None)


async def answer_to(home, data):
    reader, writer = await asyncio.open_connection(*home.split(":"))
    try:
        writer.write(data)
        return await reader.read()
    finally:
        writer.close()


async def bad_feed(home):
    """Logs in, and sends a frame that is none. Returns all that the home sends then."""
    reader, writer = await asyncio.open_connection(*home.split(":"))
    try:
        login = EdgeLogin(Hello(VERSION, b"nonce", "babbler", "", DOORS), SECRET.encode(), writer.write)
        login.start()
        while not login.is_done:
            login.receive(await reader.readuntil())
        login.accept()
        writer.write(b"\0\0\0\2\xc1\xc1")
        return await reader.read()
    finally:
        writer.close()


async def test_refusals_are_in_both_logs_and_a_secret_is_rotated_and_revoked(tmp_path):
    async with with_edges(tmp_path, nodes=1) as (cluster, [edge]):
        [node], secrets = cluster.nodes, tmp_path / "edge-secrets"
        home = home_of(node)
        for data, reason in (
            (b"PING\r\n", "another protocol"),
            (encode(Hello(VERSION + 1, b"")), "feed protocol version"),
        ):
            assert reason.encode() in await answer_to(home, data)
            await node.wait_says(reason)
        told = await bad_feed(home)
        await until(
            lambda: re.search(r"an edge disconnected.*babbler|babbler.*an edge disconnected", node.log_text()), "logged"
        )
        assert b"frame" in told

        async with client_of(edge) as client, client.pubsub() as subscriber, client_of(node) as publisher:
            await subscriber.subscribe("news")
            await next_message(subscriber)
            secret_file(secrets, (tmp_path / "secret").read_text())
            assert "has the cluster's secret" in await operate(node, "config", "reload", code=1)
            secret_file(secrets, OTHER)
            node.process.send_signal(signal.SIGHUP)
            await node.wait_says("its secret is revoked")
            for server in (node, edge):
                await server.wait_says("secret is not in the upstream node's gateway.secret_file")
            code, body = await edge.get("/readyz")
            assert (code, b"secret is not in" in body) == (503, True)
            await publisher.publish("news", "meanwhile")

            secret_file(edge.data, OTHER, SECRET)
            edge.process.send_signal(signal.SIGHUP)
            assert (await next_message(subscriber))["data"] == b"meanwhile"
        assert not any(secret in server.log_text() for secret in (SECRET, OTHER) for server in (node, edge))


async def test_tls_protects_the_link_and_all_ports_and_each_mistake_is_named(tmp_path):
    authority = Authority(tmp_path / "tls")
    cert, key = map(str, authority.issue("server"))
    cluster = make_cluster(tmp_path, 1)
    [node] = cluster.nodes
    take_edges(node)
    node.environment |= {"RIVERBUS_GATEWAY_TLS_CERT": cert, "RIVERBUS_GATEWAY_TLS_KEY": key}
    homes = [home_of(node), f"127.0.0.1:{node.admin_port}"]
    edge = new_edge(tmp_path, 101, homes[:1], "--homes-ca", str(authority.ca), "--tls-cert", cert, "--tls-key", key)
    edge.environment |= {"RIVERBUS_HTTP_TLS_CERT": cert, "RIVERBUS_HTTP_TLS_KEY": key}
    without_tls = new_edge(tmp_path, 102, homes)
    wary = new_edge(tmp_path, 103, homes, "--homes-ca", str(Authority(tmp_path / "other").ca))
    async with supervised(Cluster([node, edge])) as all_:
        all_.nodes += [without_tls, wary]
        await all_.start()
        async with client_of(edge, ssl=True, ssl_ca_certs=str(authority.ca)) as client:
            large = os.urandom(1_000_000)
            await client.set("key", large)
            assert await client.get("key") == large
        url = f"wss://127.0.0.1:{edge.http_port}/app/app-key?protocol=7"
        async with connect(url, ssl=authority.client(), proxy=None) as page:
            assert "connection_established" in await page.recv()
        await node.wait_says("it does not speak TLS")
        await without_tls.wait_says("that it has TLS enabled")
        await without_tls.wait_says("the upstream node speaks another protocol")
        await wary.wait_says("its certificate is refused")
        assert (await without_tls.get("/livez"))[0] == 200
        assert await without_tls.stop() == 0


async def test_edges_choose_different_nodes_and_leave_a_frozen_one_without_its_tls_shutdown(tmp_path):
    async with with_edges(tmp_path, edges=2, has_tls=True) as (cluster, edges):
        homes = [await current_home(cluster, edge) for edge in edges]
        assert homes[0] is not homes[1]
        async with client_of(edges[0]) as client, client.pubsub() as subscriber:
            await subscriber.subscribe("news")
            await next_message(subscriber)
            homes[0].pause()
            try:
                assert await client.publish("news", "after") >= 1  # the frozen node still counts the subscriber
                assert (await next_message(subscriber))["data"] == b"after"
                assert await current_home(cluster, edges[0]) not in homes
            finally:
                homes[0].resume()


async def test_an_edge_lets_no_stranger_use_what_its_home_offers_only_on_loopback(tmp_path):
    cluster = make_cluster(tmp_path, 1)
    [node] = cluster.nodes
    take_edges(node)
    refused, for_pages = (new_edge(tmp_path, number, [home_of(node)]) for number in (101, 102))
    refused.arguments += ["--resp", f"0.0.0.0:{refused.resp_port}"]
    for_pages.arguments += ["--http", f"0.0.0.0:{for_pages.http_port}"]
    async with supervised(Cluster([node, for_pages])) as all_:
        all_.nodes.append(refused)
        await refused.start()
        async with page_of(for_pages) as page:
            assert json.loads(await page.recv())["event"] == "pusher:error"
        await refused.wait_says("add a [[user]] with a password")
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", refused.resp_port)


async def test_rights_and_durable_names_hold_and_a_stopping_edge_answers_before_it_lets_go(tmp_path):
    async with with_edges(tmp_path, nodes=1, edges=2) as (cluster, [edge, other]), client_of(cluster.nodes[0]) as admin:
        await admin.execute_command("ACL SETUSER ann on >secret &news +@all")
        async with client_of(edge, username="ann", password="secret") as ann, ann.pubsub() as subscriber:
            with pytest.raises(redis.exceptions.NoPermissionError):
                await ann.publish("other", "x")
            await subscriber.subscribe("news")
            await next_message(subscriber)
            await admin.execute_command("ACL SETUSER ann resetchannels")
            with pytest.raises(redis.ConnectionError):
                await next_message(subscriber)
        assert b"riverbus_edge_ready 1" in (await edge.get("/metrics"))[1]

        async with client_of(edge, client_name="durable:billing") as named, named.pubsub() as subscriber:
            await subscriber.subscribe("orders")
            await next_message(subscriber)
        await until(lambda: _is_unheard(admin, "orders"), "the subscriber is gone")

        async with client_of(edge) as publisher, page_of(edge) as page:
            await page.recv()
            await publisher.publish("orders", 0)
            edge.process.terminate()
            await edge.wait_says("the edge stops")
            assert await edge.get("/readyz") == (
                503,
                b'{"ready":false,"reasons":["this edge is stopping"],"warnings":[]}',
            )
            answered = await _publish_until_let_go(publisher)
            assert json.loads(await page.recv())["data"]["code"] == 4200
            with pytest.raises(ConnectionClosed):
                await page.recv()
        assert await edge.wait_exit() == 0
        assert await admin.execute_command("BUS.LEN", "orders") == answered

        async with client_of(other, client_name="durable:billing") as named, named.pubsub() as subscriber:
            await subscriber.subscribe("orders")
            await next_message(subscriber)
            assert [int((await next_message(subscriber))["data"]) for _ in range(answered)] == list(range(answered))


async def _is_unheard(client, channel):
    return (await client.pubsub_numsub(channel))[0][1] == 0


async def _publish_until_let_go(publisher):
    """How many publishes have an answer, with the one before this call."""
    for number in range(1, 100_000):
        try:
            await publisher.publish("orders", number)
        except redis.ConnectionError:
            return number
    raise AssertionError("the edge does not let go")


def test_dev_starts_edges_prints_their_addresses_and_revives_them(tmp_path):
    with dev(tmp_path, "--edges", "1", "--revive", "0", nodes=1) as (url, _, lines, process):
        [(at, pid)] = re.findall(r"^edge 1: (redis://\S+)  http://\S+  \S+  process (\d+)", "\n".join(lines), re.M)
        with redis.from_url(at) as client, redis.from_url(url) as direct:
            client.publish("chat", "hi")
            assert direct.execute_command("BUS.LEN", "chat") == 1
        os.kill(int(pid), signal.SIGKILL)
        assert read_line(process).startswith(b"edge 1 was killed")
        assert stop(process) == 0
