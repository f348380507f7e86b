"""Debian's Nchan works through the manual's HAProxy, and goes on after the node that serves it is killed."""

from contextlib import AsyncExitStack, suppress

import httpx2
import pytest
import redis.asyncio
from websockets.asyncio.client import connect

from tests.kit.cluster import running
from tests.kit.deadlines import deadline, within
from tests.kit.haproxy import HAPROXY
from tests.kit.proxies import NCHAN_MODULE, REDIS_SAMPLE, Sample, running_proxy, upstreams
from tests.kit.waiting import until

NCHAN = Sample("nginx", "docs/reference/tested-programs.md")
PATIENCE_S = 20

pytestmark = [pytest.mark.variation, pytest.mark.needs(HAPROXY, NCHAN_MODULE)]


async def publish(web, nchan, text):
    async def is_accepted():
        with suppress(httpx2.TransportError):
            return (await web.post(f"{nchan.url}/pub/news", content=text)).is_success
        return False

    await until(is_accepted, f"Nchan accepts {text!r}", PATIENCE_S)


async def read_up_to(socket, last):
    """Returns the messages without repeats, which a publish that was retried may cause."""
    texts = {}
    async with within(PATIENCE_S):
        while last not in texts:
            texts[await socket.recv()] = None
    return list(texts)


async def serving_node(cluster):
    async with redis.asyncio.Redis(port=cluster.nodes[0].resp_port) as client:
        [address] = {each["laddr"] for each in await client.client_list("pubsub")}
    return next(node for node in cluster.nodes if address.endswith(f":{node.resp_port}"))


async def test_two_servers_share_a_channel_across_a_killed_node(tmp_path):
    async with running(tmp_path, config="") as cluster, AsyncExitStack() as stack:
        enter = stack.enter_async_context
        nodes = upstreams("10.0.0.{}:6380", [node.resp_port for node in cluster.nodes])
        balancer = await enter(running_proxy(REDIS_SAMPLE, tmp_path / "haproxy", nodes))
        address = {"10.0.0.9:6379": f"127.0.0.1:{balancer.ports[6379]}"}
        one, other = [await enter(running_proxy(NCHAN, tmp_path / name, address)) for name in ("one", "other")]
        web = await enter(httpx2.AsyncClient(timeout=deadline(5), trust_env=False))
        url = f"ws://{other.address}/sub/news"

        await publish(web, other, "stored")
        socket = await enter(connect(url, open_timeout=deadline(PATIENCE_S)))
        assert await read_up_to(socket, "stored") == ["stored"]
        await publish(web, one, "live")
        assert (await read_up_to(socket, "live"))[-1] == "live"

        await (await serving_node(cluster)).kill()
        await publish(web, other, "back")
        await publish(web, one, "live again")
        assert (await read_up_to(socket, "live again"))[-2:] == ["back", "live again"]
        newcomer = await enter(connect(url, open_timeout=deadline(PATIENCE_S)))
        assert await read_up_to(newcomer, "live again") == ["stored", "live", "back", "live again"]
