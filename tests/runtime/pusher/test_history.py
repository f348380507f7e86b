"""`GET channels/NAME/history`: its JSON, its refusals, and that nodes, workers and edges give the same."""

from unittest.mock import AsyncMock

import httpx2
import pytest

from riverbus.cli import admin_client
from riverbus.contrib.pusher import App
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.messages import NotAccepted, Unavailable
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.pusher import channel_info
from tests.kit.cluster import Cluster, make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.edges import home_of, new_edge, take_edges
from tests.runtime.pusher.serving import Backend, serving

APP = App("app-key", "app-secret", prefix="")
RULES = '[[channel]]\nmatch = "room-*"\nstorage = "disk"\n[[channel]]\nmatch = "cursors"\ndurability = "none"\n'


async def say(backend, channel, data):
    response = await backend.post("/events", {"name": "say", "channel": channel, "data": data})
    return response.raise_for_status().headers["riverbus-ids"]


def data_of(page):
    return [item["message"]["data"] for item in page["items"]]


@pytest.mark.parametrize("channel", ["a=b@c,d;e", "private-encrypted-chat", "#server-to-user-änn"])
async def test_a_page_has_what_another_node_has_just_acknowledged(channel):
    sealed = '{"nonce":"bg==","ciphertext":"Yw=="}'
    async with serving(nodes=3) as served:
        url = str(served.backends[2].client.base_url)
        await say(served.backends[0], channel, "hällo")
        newest = await say(served.backends[1], channel, sealed)
        item = {"message_id": newest, "published_at_ms": int(newest.split("-")[0]), "event_name": "say"}
        page = await APP.history(url, channel, limit=1)
        assert (page["last_id"].partition(".")[0], "." in page.pop("last_id")) == (newest, channel != "a=b@c,d;e")
        assert page == {
            "items": [{**item, "message": {"event": "say", "channel": channel, "data": sealed}}],
            "direction": "newest_first",
            "limit": 1,
            "has_more": True,
            "next_cursor": newest,
            "continuity": {"truncated_by_retention": False},
        }
        rest = await APP.history(url, channel, limit=1, cursor=newest)
        assert (data_of(rest), rest["has_more"], rest["next_cursor"]) == (["hällo"], False, None)


async def test_requests_that_are_refused(monkeypatch):
    bad = {
        "limit": ["0", "1001", "-1", "²", "9" * 5000],
        "direction": ["up"],
        "cursor": ["now", "-5", "1-2-3", str(2**64), "9" * 5000],
        "start_time_ms": ["1"],
    }
    async with serving() as served:
        [backend] = served.backends
        url = str(backend.client.base_url)
        for name, values in bad.items():
            for value in values:
                assert await backend.get("/channels/chat/history", **{name: value}) == 400, value
        with pytest.raises(ValueError, match=r"400 a channel's name must .* got 'a:b'"):
            await APP.history(url, "a:b")
        with pytest.raises(ValueError, match="401"):
            await App("app-key", "another", prefix="").history(url, "chat")
        refusals = served.cluster.nodes[1].engine.registry.journal.web_refusals.of_app(BUILT_IN.id, 0)
        assert (refusals[-1].request, refusals[-1].code) == ("GET /channels/chat/history", 401)
        monkeypatch.setattr(channel_info.ChannelInfo, "_catch_up", AsyncMock(side_effect=Unavailable("no majority")))
        with pytest.raises(NotAccepted, match="no majority"):
            await APP.history(url, "chat")


@pytest.mark.full
async def test_a_worker_and_an_edge_read_all_shards_and_show_it_in_the_debug_log(tmp_path):
    cluster = make_cluster(tmp_path, 1, shards=2, config=RULES, workers=1)
    [node] = cluster.nodes
    take_edges(node)
    edge = new_edge(tmp_path, 101, [home_of(node)])
    urls = [f"http://127.0.0.1:{each.http_port}" for each in (node, edge)]
    async with (
        supervised(Cluster([node, edge])),
        cluster.connect() as bus,
        httpx2.AsyncClient(base_url=urls[0], timeout=deadline(10)) as client,
    ):
        backend = Backend(client, BUILT_IN)
        for channel in ("room-1", "room-2", "room-3", "room-4"):
            empty = await APP.history(urls[1], channel)
            await bus.publish_many(channel, [b"plain", b"\xff"])
            await say(backend, channel, "posted")
            for url in urls:
                page = await APP.history(url, channel, direction="oldest_first", cursor=empty["last_id"])
                assert data_of(page) == ["plain", "/w==", "posted"]
                assert [item["event_name"] for item in page["items"]] == ["message", "binary", "say"]

        await say(backend, "cursors", "not kept")
        log = "/api/apps/1/log?kind=history"
        before = admin_client.ask(node.data, log)[1]
        for url in urls:
            page = await APP.history(url, "cursors")
            assert (page["items"], page["continuity"]) == ([], {"truncated_by_retention": True})
        records = admin_client.ask(node.data, f"{log}&after={before['next']}")[1]["records"]
        assert [each["text"] for each in records] == [
            "the backend read 0 events of cursors; older ones may be gone"
        ] * 2


@pytest.mark.virtual_time
async def test_a_read_stops_at_its_timeout(monkeypatch):
    gate, pages = Gate(is_closed=True), []

    def slow_page(*arguments):
        yield from waiting_for(gate)
        pages.append(arguments)

    monkeypatch.setattr(channel_info.ChannelInfo, "_page", slow_page)
    async with serving() as served:
        backend = served.backends[0]
        backend.client.timeout = httpx2.Timeout(100)
        assert await backend.get("/channels/room/history") == 504
        assert gate.is_awaited
        gate.open()
        assert pages == []
