"""What a deployment of soketi or Reverb relies on: path prefixes, health checks, and figures for each app."""

from __future__ import annotations

import asyncio
import json

import pytest

from riverbus.messages.pusher import App
from riverbus.runtime.pusher.drain import Period
from tests.kit.deadlines import within
from tests.runtime.pusher import edges
from tests.runtime.pusher.serving import Backend, serving

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]

SHOP = App(id="app-id", key="shop", secret="secret", prefix=b"shop:")
BLOG = App(id="blog", key="blog", secret="another", prefix=b"blog:")
EVENT = {"name": "message", "channel": "up", "data": "hello"}


@pytest.mark.sampled
@pytest.mark.parametrize("prefix", ["/ws", "/a/b", "/apps", "/sse", "/app", "/a b", "/"])
async def test_every_route_may_follow_a_prefix_whether_it_is_signed_or_not(prefix) -> None:
    async with within(30), edges.serving(SHOP) as front:
        backend = Backend(front.client, SHOP)
        base = f"http://{front.address}{prefix}"
        for method, route, body in (
            ("POST", "events", json.dumps(EVENT).encode()),
            ("POST", "batch_events", json.dumps({"batch": [EVENT]}).encode()),
            ("POST", "users/a/b/terminate_connections", b""),
            ("GET", "channels/up", b""),
            ("GET", "connections", b""),
        ):
            path = f"/apps/app-id/{route}"
            for signed, status in (("", 200), (prefix, 200), ("/other", 401)):
                query = backend.signed(method, signed + path, {}, body)
                answer = await front.client.request(method, base + path, params=query, content=body)
                assert answer.status_code == status, (route, signed)
        async with front.stream(f"{base}/sse/shop/up?since=-1") as lines:
            assert [await anext(lines) for _ in range(4)][-1] == "data: hello"
        for path, status in (("/", 200), ("/up", 200), ("/ready", 200), ("/resume.js", 200), ("/no/such/route", 404)):
            if prefix != "/sse" or status == 200:
                assert (await front.client.get(base + path)).status_code == status, path


async def test_a_node_without_a_majority_is_up_but_not_ready() -> None:
    async def statuses(backend, method):
        paths = "/", "/up", "/ready", "/accept-traffic"
        return [(await backend.client.request(method, path)).status_code for path in paths]

    async with within(30), serving(SHOP, nodes=3) as served:
        assert await statuses(served.backends[0], "GET") == [200] * 4
        served.cluster.cut_off([1])
        for method in ("GET", "HEAD", "OPTIONS"):
            assert await statuses(served.backends[0], method) == [200, 200, 503, 503]
            assert await statuses(served.backends[1], method) == [200] * 4


async def test_a_draining_node_waits_for_the_next_request_of_a_kept_connection(monkeypatch) -> None:
    monkeypatch.setattr("riverbus.runtime.pusher.server._IDLE_S", 3600)
    async with within(30), edges.serving(SHOP) as front:
        await front.client.get("/up")
        leaving = asyncio.create_task(front.server.send_away(Period(3600, 3600)))
        await asyncio.wait([leaving], timeout=0.05)
        assert not leaving.done()
        answer = await front.client.get("/up")
        assert (answer.status_code, answer.headers["connection"]) == (200, "close")
        await leaving


async def test_a_draining_node_is_not_ready() -> None:
    async with within(30), edges.serving(SHOP) as front:
        assert (await front.client.get("/ready")).status_code == 200
        await front.server.send_away(Period(0, 0))
        assert (await front.client.get("/ready")).status_code == 503


async def test_connections_are_counted_by_app_on_all_nodes_in_reach() -> None:
    async with within(30), serving(SHOP, BLOG, nodes=3) as served:
        first, _, third = served.backends
        async with first.page("a", "b"), third.page(), Backend(first.client, BLOG).page():
            assert await first.get("/connections") == {"connections": 2}
            served.cluster.cut_off([3])
            assert await first.get("/connections") == {"connections": 1, "uncounted_nodes": ["3"]}


async def test_each_app_has_its_own_traffic() -> None:
    async with within(30), edges.serving(SHOP, BLOG) as front:
        backend = Backend(front.client, SHOP)
        async with backend.page("up") as client:
            for more in ({"data": "x" * 5000}, {"info": "subscription_count"}, {"channels": ["up", "other"]}):
                await backend.post("/events", EVENT | more)
                await client.recv()
            await front.client.post("/apps/blog/events", json=EVENT)
            shop, blog, _outside = front.server.pusher.status().values()
        assert 5000 < shop.pop("sent_bytes") < 6000
        assert 0 < shop.pop("received_bytes") < 100
        assert (shop.pop("stream_reads"), shop.pop("stream_messages")) == (0, 0)
        assert shop.pop("deliveries") == 3
        assert shop == {"connected": 1, "opened": 1, "received_messages": 1, "api_requests": 3, "published_events": 4}
        assert {name: count for name, count in blog.items() if count} == {"refusals.signature_missing": 1}


async def test_a_route_with_a_trailing_slash_is_not_taken_for_a_prefix() -> None:
    async with within(30), edges.serving(SHOP) as front:
        for path in ("/ready/", "/ws/ready/", "/apps/app-id/channels/", "/ws/apps/app-id/nothing/"):
            assert (await front.client.get(path)).status_code in (307, 404), path
