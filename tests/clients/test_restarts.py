"""Other people's clients know one address, a node's or HAProxy's, while the nodes restart one after the other.

By default, each of these libraries asks for the push MOVING. Their programs are those of test_failover.py. All clients
begin at node 1, so the short form restarts only that. `make failover` runs the long one.
"""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
import redis.asyncio as redis

from tests.clients.test_failover import GO, INSTALLED, PYTHON, go_on, talking, ways
from tests.faults.test_rolling_restart import STOP_S, host_of, on_one_port
from tests.kit.cluster import supervised
from tests.kit.haproxy import HAPROXY, running_haproxy
from tests.kit.js import MODULES, install_scripts
from tests.kit.proxies import REDIS_SAMPLE

PROXY_HOST = "127.0.0.9"
MODES = "direct haproxy"
KEEPERS = ("ioredis", "node-redis", "go-redis")  # they would keep the address of a MOVING
WAYS = [
    *ways("ioredis node-redis", "node", INSTALLED / "node/failover.mjs", needs=MODULES, modes=MODES),
    *ways("redis-py", INSTALLED / "bin/python", PYTHON, needs=PYTHON, modes="haproxy"),  # direct: tests/faults
    *ways("go-redis", GO, "failover", needs=GO, modes=MODES),
]


def proxy_config(port):
    sample = REDIS_SAMPLE.edited(":6379", f"{PROXY_HOST}:{port}").edited("balance source", "balance first")
    for node in (1, 2, 3):
        sample = sample.edited(f"10.0.0.{node}:6380", f"{host_of(node)}:{port} source {PROXY_HOST}")
    return sample.text()


async def hosts_of_keepers(port):
    """Returns the hosts that they have dialled for their present connections."""
    async with redis.Redis(host=host_of(1), port=port) as asker:
        listed = [each for each in await asker.client_list() if each["lib-name"].startswith(KEEPERS)]
    return {PROXY_HOST if it["addr"].startswith(PROXY_HOST) else it["laddr"].split(":")[0] for it in listed}


@pytest.mark.needs("node", MODULES, GO, HAPROXY)
@pytest.mark.timeout(300)
async def test_clients_go_on_and_stay_with_their_urls(tmp_path, is_long):
    install_scripts()
    cluster = on_one_port(tmp_path, shards=1)
    port = cluster.nodes[0].resp_port
    places = {"direct": f"{host_of(1)}:{port}", "haproxy": f"{PROXY_HOST}:{port}"}
    async with supervised(cluster), running_haproxy(tmp_path, proxy_config(port), port), AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(talking(way, places[way.mode])) for way in WAYS]
        for node in cluster.nodes if is_long else cluster.nodes[:1]:
            assert await node.stop(timeout_s=STOP_S) == 0
            await go_on([each for each in clients if each.way.mode == "haproxy"])
            await node.start()
            await node.wait_ready()
            await go_on(clients)
            assert await hosts_of_keepers(port) == {host_of(1), PROXY_HOST}
