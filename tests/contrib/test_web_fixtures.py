"""The web port and the app of the pytest fixtures."""

import json

import pytest
from websockets.asyncio.client import connect

from riverbus import sync
from tests.contrib.background_poller import background_poller  # noqa: F401 - a fixture
from tests.kit.deadlines import within

OWN_APP = {"app": [{"id": "5", "key": "own-key", "secret": "s" * 32}]}


@pytest.mark.parametrize("prefix", ["", pytest.param("5:", marks=pytest.mark.riverbus(settings=OWN_APP))])
def test_a_sync_app_uses_both_ports_of_one_node(prefix, riverbus_url, riverbus_http_url, riverbus_sync_app):
    app = riverbus_sync_app
    with sync.connect(riverbus_url) as bus:
        sent = app.trigger(bus, "orders", "paid", 7)
        assert bus.length(f"{prefix}orders") == 1
    assert app.history(riverbus_http_url, "orders")["last_id"] == str(sent)
    assert app.remove_user(riverbus_http_url, "private-orders", 7) == {}
    with pytest.raises(ValueError, match="400"):
        app.remove_user(riverbus_http_url, "orders", 7)
    with pytest.raises(ValueError, match="400"):
        app.revoke_tokens(riverbus_http_url, "7" * 1000)


async def test_a_node_keeps_its_web_port_over_a_failover(riverbus_cluster, riverbus_app):
    async with within(20), riverbus_cluster as cluster:
        url = await cluster.listen_http(cluster.leader())
        async with connect(f"ws{url[4:]}/app/app-key?protocol=7", proxy=None) as browser:
            assert json.loads(await browser.recv())["event"] == "pusher:connection_established"
            await cluster.failover()
            await browser.wait_closed()
        sent = await riverbus_app.trigger(cluster.connect(), "orders", "paid", 7)
        assert (await riverbus_app.history(url, "orders"))["last_id"] == str(sent)
        assert await riverbus_app.terminate_connections(url, 7) == {}
        with pytest.raises(ValueError, match=r"running nodes \[1, 2, 3\], got 4"):
            await cluster.listen_http(4)
        async with connect(f"ws{url[4:]}/app/app-key?protocol=7", proxy=None) as browser:
            await browser.recv()
            await cluster.close()
            await browser.wait_closed()
