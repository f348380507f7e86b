"""A removal ends a plain subscription at real nodes, workers and edges, and waits if one of them is frozen."""

import json
import time
from contextlib import AsyncExitStack

import pytest
from websockets.asyncio.client import connect

from riverbus import limits
from riverbus.contrib.pusher import App
from tests.kit.cluster import Cluster, make_cluster, supervised
from tests.kit.deadlines import within
from tests.kit.edges import home_of, new_edge, take_edges

pytestmark = pytest.mark.full

APP = App("app-key", "app-secret", prefix="")
TEAM = "private-team"


async def subscribed(stack, server):
    page = await stack.enter_async_context(connect(f"ws://127.0.0.1:{server.http_port}/app/app-key?protocol=7"))
    socket_id = json.loads(json.loads(await page.recv())["data"])["socket_id"]
    data = {"channel": TEAM} | APP.authorize(socket_id, TEAM)
    await page.send(json.dumps({"event": "pusher:subscribe", "data": data}))
    assert "subscription_succeeded" in await page.recv()
    return page


async def ending(page):
    """Returns the page's next event, and the code with which its connection is closed."""
    event = json.loads(await page.recv())["event"]
    await page.wait_closed()
    return event, page.close_code


async def test_a_removal_succeeds_only_when_no_process_serves_the_old_subscriptions(tmp_path) -> None:
    cluster = make_cluster(tmp_path, shards=2, workers=0)
    first, with_workers, frozen = cluster.nodes
    with_workers.arguments[-1] = "2"
    take_edges(first)
    servers = [*cluster.nodes, new_edge(tmp_path, 101, [home_of(first)])]
    url = f"http://127.0.0.1:{servers[-1].http_port}"
    async with within(180), supervised(Cluster(servers)), AsyncExitStack() as stack, cluster.connect() as bus:
        pages = [await subscribed(stack, server) for server in servers]
        await APP.remove_user(url, TEAM, "ann")
        await APP.trigger(bus, TEAM, "secret", 1)
        assert [await ending(page) for page in pages] == [("pusher:error", 4200)] * len(servers)

        page = await subscribed(stack, frozen)
        frozen.pause()
        began = time.monotonic()
        await APP.remove_user(url, TEAM, "ann")
        assert time.monotonic() - began >= limits.ACCESS_LEASE_S  # the frozen node's lease has expired
        frozen.resume()
        assert await ending(page) == ("pusher:error", 4200)
