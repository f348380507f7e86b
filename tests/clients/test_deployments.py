"""Recipes of docs/use/redis-clients.md that need a deployment of their own: real clients, and a killed node."""

import subprocess
from contextlib import AsyncExitStack

import pytest
from redis.asyncio import Redis

from tests.clients.test_applications import HERE, INSTALLED, Application, copy_scripts
from tests.clients.test_failover import GO, QUICK, WAYS, go_on, talking, ways
from tests.kit.cluster import KEEP_EVERYTHING, make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.haproxy import HAPROXY, haproxy
from tests.kit.ports import free_ports

PYTHON = INSTALLED / "bin/python"
pytestmark = [pytest.mark.needs("node", GO, HAPROXY, PYTHON), pytest.mark.timeout(240)]


def give_ports(cluster, variable):
    ports = free_ports(len(cluster.nodes))
    for node, port in zip(cluster.nodes, ports, strict=True):
        node.environment[variable] = f"127.0.0.1:{port}"
    return ports, ",".join(node.environment[variable] for node in cluster.nodes)


def failure_of(way, mode, places):
    """What a client says that can't connect without its recipe."""
    command = [*way.command, "publish", way.library, mode, places]
    return subprocess.run(
        command, env={"CHANNEL": "c"}, capture_output=True, text=True, timeout=deadline(60), check=False
    ).stderr


async def test_sentinel_clients_with_a_password_for_the_master_only(tmp_path):
    copy_scripts(Application("", ["node"], INSTALLED))
    cluster = make_cluster(tmp_path, config=KEEP_EVERYTHING + '[[user]]\npassword = "pw"')
    ports, sentinels = give_ports(cluster, "RIVERBUS_SENTINEL_LISTEN")
    chosen = [way for way in WAYS if way.library in QUICK and way.mode == "sentinel"]
    async with supervised(cluster), AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(talking(way, sentinels, PASSWORD="pw")) for way in chosen]
        async with Redis(host="127.0.0.1", port=ports[0]) as sentinel:
            _, port = await sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        await next(node for node in cluster.nodes if node.resp_port == int(port)).kill()
        await go_on(clients)
    assert not [client.way.name for client in clients if client.lost]


@pytest.mark.variation
async def test_glide_and_rueidis_behind_port_mappings(tmp_path):
    """Cluster clients use each node's mapped port. The others use a proxy, which prefers the leader."""
    cluster = make_cluster(tmp_path)
    ports, mapped = give_ports(cluster, "RIVERBUS_RESP_ADVERTISE")
    chosen = [
        *ways("glide", PYTHON, "-P", HERE / "apps/glide_failover.py", needs=PYTHON, modes="cluster haproxy"),
        *ways("rueidis", GO, "failover", needs=GO, modes="cluster haproxy"),
    ]
    async with supervised(cluster), AsyncExitStack() as stack:
        assert "Primary conflict" in failure_of(chosen[0], "haproxy", cluster.url.removeprefix("redis://"))
        leader = await cluster.busiest_leader()
        in_order = sorted(cluster.nodes, key=lambda node: node is not leader)
        balanced = f"127.0.0.1:{await stack.enter_async_context(haproxy(tmp_path, in_order, 'first'))}"
        clients = [await stack.enter_async_context(talking(way, balanced)) for way in chosen if way.mode == "haproxy"]
        for node, port in zip(cluster.nodes, ports, strict=True):  # until now no advertised address could be reached
            await stack.enter_async_context(haproxy(tmp_path, [node], port=port))
        clients += [await stack.enter_async_context(talking(way, mapped)) for way in chosen if way.mode == "cluster"]
        await leader.kill()
        await go_on(clients)
    print(*(client.row() for client in clients), sep="\n")
    assert not [client.way.name for client in clients if client.lost]
