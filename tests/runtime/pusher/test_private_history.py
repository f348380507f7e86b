"""Real clients of a private channel resume at a node, a worker and an edge, but read nothing from before."""

import json

import httpx2
import pytest
from websockets.asyncio.client import connect

from riverbus.contrib.pusher import App
from riverbus.runtime.config.apps import BUILT_IN
from tests.kit.cluster import Cluster, make_cluster, supervised
from tests.kit.deadlines import deadline, within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.runtime.pusher.serving import Backend

APP = App("app-key", "app-secret", prefix="")


async def websocket(url, channel, since):
    """Returns the first event or the reason of a gap, and the ID with which the client would resume."""
    async with connect(f"{url.replace('http', 'ws')}/app/app-key") as page, within(10):
        socket_id = json.loads(json.loads(await page.recv())["data"])["socket_id"]
        data = {"channel": channel, "since": since, **APP.authorize(socket_id, channel)}
        await page.send(json.dumps({"event": "pusher:subscribe", "data": data}))
        assert "succeeded" in await page.recv()
        frame = json.loads(await page.recv())
        return json.loads(frame["data"])["reason"] if frame["event"] == "pusher:gap" else frame["data"], frame["id"]


async def event_stream(url, channels, since, **rights):
    query = {"token": APP.token("ann", subscribe="*", **rights), "since": since}
    async with (
        httpx2.AsyncClient(timeout=deadline(10)) as client,
        client.stream("GET", f"{url}/sse/app-key/{channels}", params=query) as response,
    ):
        fields = {}
        async for line in response.aiter_lines():
            name, _, value = line.partition(": ")
            fields[name] = value
            if not line and "data" in fields and "id" in fields:
                data = fields["data"]
                return json.loads(data)["reason"] if fields["event"].endswith("gap") else data, fields["id"]
    raise AssertionError("the stream has ended")


@pytest.mark.full
@pytest.mark.parametrize("workers", [0, 1])
async def test_only_a_signed_id_or_a_permission_opens_the_history(tmp_path, workers):
    cluster = make_cluster(tmp_path, 1, workers=workers)
    [node] = cluster.nodes
    take_edges(node)
    edge = new_edge(tmp_path, 101, [home_of(node)])
    urls = [f"http://127.0.0.1:{each.http_port}" for each in (node, edge)]
    async with supervised(Cluster([node, edge])), httpx2.AsyncClient(base_url=urls[0], timeout=deadline(10)) as client:

        async def say(channel, data):
            await Backend(client, BUILT_IN).post("/events", {"name": "say", "channel": channel, "data": data})

        for number, (here, there) in enumerate([urls, urls[::-1]]):
            channel = f"private-case.{number}"
            await say(channel, "secret")
            readers = [(websocket, channel), (event_stream, channel), (event_stream, f"{channel},news")]
            refused = [await read(here, channels, "0") for read, channels in readers]
            assert [got for got, _ in refused] == ["history_not_granted"] * 3
            assert (await event_stream(here, channel, "0", history=channel))[0] == "secret"
            rendered = (await APP.history(here, channel))["last_id"]

            await say(channel, "missed")
            for (read, channels), (_, last_id) in zip(readers, refused, strict=True):
                assert (await read(there, channels, last_id))[0] == "missed"
                assert (await read(there, channels, rendered))[0] == "missed"
                assert (await read(there, channels, rendered.partition(".")[0]))[0] == "history_not_granted"
