"""`riverbus app log` and the admin routes for debugging, against real nodes."""

import asyncio
import json
import time

import httpx2
import pytest
from redis.asyncio import Redis

from riverbus import limits
from riverbus.conformance.pusher.site import Backend, connected, site_of
from tests.kit.cluster import operate, running
from tests.kit.deadlines import deadline
from tests.kit.processes import read_line, read_until, started
from tests.kit.waiting import until

SECRET, TOKEN, READER = "the-secret-of-the-shop-0123456789", "the token of the operator", "the token of a reader"
CONFIG = f"""
[admin]
token = "{READER}"
operator_token = "{TOKEN}"
[[app]]
id = "shop"
key = "key"
secret = "{SECRET}"
origins = ["https://shop.example"]
native_clients = true
client_events = true
"""
ROOM, MEMBER = "presence-room", '{"user_id":7,"user_info":{"name":"Ann"}}'


def site_at(node):
    return site_of(f"http://key:{SECRET}@127.0.0.1:{node.http_port}/apps/shop")


def admin_of(node):
    url, headers = f"http://127.0.0.1:{node.admin_port}/api/apps/shop", {"authorization": f"Bearer {TOKEN}"}
    return httpx2.AsyncClient(base_url=url, headers=headers, timeout=deadline(30), trust_env=False)


async def _make_mistakes(node):
    """Returns what each refusal is of, and words of its text and of its advice."""
    site = site_at(node)
    async with site.http(30) as http:
        backend, path = Backend(http, site.app), "/apps/shop/events"
        await http.post(path, params=backend.signed("POST", path, {"auth_timestamp": f"{time.time() - 3600:.0f}"}, b""))
        await http.post(path, params=backend.signed("POST", "/elsewhere", {}, b""))
        await backend.post("/events", {"name": "a", "channel": "a", "data": "x" * 20_000})
        await http.post("/apps/nobody/events")
        await http.get("/app/key")
        await http.get("/sse/key/news", headers={"origin": "https://other.example"})
        await http.get("/sse/key/private-a", params={"token": "eyJh.eyJp.forged"})
        await http.get("/streams/key/runs", params={"token": SECRET})
        await http.get("/favicon.ico")
    async with connected(site, SECRET):
        pass
    async with connected(site) as page:
        await page.say("x" * (limits.WEB_MESSAGE_BYTES_MAX + 1))

        async def is_closed():
            return "closed" in await page.heard()

        await until(is_closed, "the node refuses the message")
    return [
        ("request", "s behind", "NTP"),
        ("request", "POST\\n/apps/shop/events\\nauth_key=key&", "secret"),
        ("request", "refused with 413", "`data` setting"),
        ("request", "/apps/nobody/events", "app list"),
        ("connection", "refused with 426", "proxy"),
        ("subscription", "https://other.example", "`origins` setting"),
        ("subscription", "not signed", "Sign the token"),
        ("stream", "must not be in a URL", ""),
        ("connection", "***) refused with 4001", "app list"),
        ("message", "refused with 1009", "Send smaller messages"),
    ]


async def _check_event_streams(node, admin):
    after = (await admin.get("/log?kind=connection")).json()["next"]
    headers = {"origin": "https://shop.example", "authorization": f"Bearer {SECRET}"}
    async with site_at(node).http(30) as http:
        await http.put("/streams/key/runs", headers=headers)
        for path, transport in (("/sse/key/news", "sse"), ("/streams/key/runs?offset=-1&live=sse", "stream")):
            async with http.stream("GET", path, headers=headers):
                records = (await admin.get(f"/log?kind=connection&after={after}")).json()["records"]
                opened = [each["details"] for each in records if each["what"] == "opened"]
                assert (opened[-1]["transport"], opened[-1]["origin"]) == (transport, "https://shop.example")


@pytest.mark.full
async def test_a_developer_finds_the_refusals_of_the_http_port_afterwards(tmp_path):
    async with running(tmp_path, 1, config=CONFIG) as cluster:
        node = cluster.node(1)
        expected = await _make_mistakes(node)
        printed = await operate(node, "app", "log", "shop", "--no-follow", "--json")
        records = [json.loads(line) for line in printed.splitlines()]
        assert len(records) == len(expected)
        for what, words, advice in expected:
            [record] = [each for each in records if words in each["text"]]
            assert (record["what"], advice in record.get("advice", "")) == (what, True), record
        assert not [each for each in (SECRET, "forged", "auth_signature=") if each in printed]
        assert "there is no app 'nobody'" in await operate(node, "app", "log", "nobody", code=1)

        async with admin_of(node) as admin:
            await _check_event_streams(node, admin)
            for route in ("GET /log", "GET /channels", "GET /members", "GET /connections", "POST /events"):
                answer = await admin.request(*route.split(), headers={"authorization": f"Bearer {READER}"})
                assert answer.status_code == 401
            for path in ("/log?kind=no", "/log?after=no", "/log?chanel=a", "/members?channel=a", "/channels?limit=0"):
                assert (await admin.get(path)).status_code == 400
            for event, status in (({"name": 1}, 400), ({"name": "pusher:a"}, 400), ({"data": "x" * 20_000}, 413)):
                assert (await admin.post("/events", json={"name": "a", "channel": "a"} | event)).status_code == status


@pytest.mark.full
async def test_the_routes_show_a_member_of_another_node_and_the_log_outlives_the_node_that_it_asks(tmp_path):
    async with running(tmp_path, 3, config=CONFIG) as cluster, admin_of(cluster.node(2)) as admin:
        site, ports = site_at(cluster.node(3)), ",".join(f"127.0.0.1:{node.admin_port}" for node in cluster.nodes)

        async def is_watched_by_all():
            return not (await admin.get("/log")).json()["silent"]

        await until(is_watched_by_all, "all nodes answer")
        with started("app", "log", "shop", "--admin", ports, "--token", TOKEN) as log:
            await asyncio.to_thread(read_until, log, b"following app shop")
            lines = []

            async def shown(words):
                while not any(words in line for line in lines):
                    lines.append((await asyncio.to_thread(read_line, log)).decode())

            async with connected(site) as page:
                await page.say(page.subscribe(ROOM, MEMBER))
                await shown("subscribed to")
                room = site.own(ROOM)
                await _check_routes(admin, room, page.socket_id)
                await shown('data: {"order":7}')
                await cluster.node(1).kill()
                await shown("1 is missing in this log")
                await page.say(page.client_event(ROOM, "\x1b[2J [bold]"))
                await shown("[2J [bold]")
            await shown("the client closed it (1000)")
            await cluster.node(2).wait_ready()
            async with Redis(host="127.0.0.1", port=cluster.node(2).resp_port) as redis:
                await redis.publish(b"shop:\x1b[2J", b"hello")
            await shown("is not a valid event")
    assert "\x1b" not in "".join(lines)
    for words in ("connected by websocket", "member 7 joined", "event shipped", "client event", "is not a valid event"):
        assert sum(words in line for line in lines) == 1, (words, lines)


async def _check_routes(admin, room, socket_id):
    assert (await admin.get("/channels")).json()["channels"] == [{"name": room, "subscribers": 1, "members": 1}]
    members = (await admin.get("/members", params={"channel": room})).json()
    assert members == {"count": 1, "members": [{"id": "7", "user_info": {"name": "Ann"}}]}
    [found] = (await admin.get("/connections?match=7")).json()["connections"]
    assert (found["socket_id"], found["process"][0], found["channels"]) == (socket_id, "3", [room])
    sent = await admin.post("/events", json={"name": "shipped", "channel": room, "data": {"order": 7}})
    assert len(sent.json()["ids"]) == 1
