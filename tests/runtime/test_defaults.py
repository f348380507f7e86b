"""Default settings grant no access that nobody chose: at a node, at a worker and at an edge."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager

import httpx2
import msgspec
import pytest
import redis.asyncio
from websockets.asyncio.client import connect

from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.core.pusher.signatures import sign
from riverbus.runtime.config import added_apps
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.config.config import ConfigError, load
from tests.kit.cluster import Cluster, make_cluster, operate, supervised
from tests.kit.deadlines import deadline, within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.runtime.admin.test_apps import SECRET, SHOP, app_of, running, what
from tests.runtime.pusher.serving import Backend

PLACES = pytest.mark.parametrize("place", ["node", "worker", "edge"])
PASSWORD = '[[user]]\npassword = "a password"\n'
CONFIGURED = f'[[app]]\nid = "1"\nkey = "configured"\nsecret = "{SECRET}"\n'
HOW_TO_ADD = "riverbus app add"


@asynccontextmanager
async def served_at(place, path, config="", is_dev=False):
    """Yields the node, the process whose ports clients use, and an HTTP client for that process."""
    cluster = make_cluster(path, 1, config=config, workers=2 if place == "worker" else 0)
    node = front = cluster.node(1)
    node.is_dev = is_dev
    if place == "edge":
        take_edges(node)
        front = new_edge(path, 101, [home_of(node)])
        cluster = Cluster([node, front])
    url = f"http://127.0.0.1:{front.http_port}"
    async with (
        within(120),
        supervised(cluster),
        httpx2.AsyncClient(base_url=url, timeout=deadline(30), trust_env=False) as web,
    ):
        yield node, front, web


def socket_of(web, key):
    return connect(f"{web.base_url}/app/{key}?protocol=7".replace("http", "ws", 1))


@asynccontextmanager
async def subscribed(web, key, channel, secret=SECRET):
    """A browser that has subscribed with a plain signature."""
    async with socket_of(web, key) as page:
        socket_id = json.loads(json.loads(await page.recv())["data"])["socket_id"]
        auth = f"{key}:{sign(secret, f'{socket_id}:{channel}')}"
        await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": channel, "auth": auth}}))
        assert what(await page.recv()) == "pusher_internal:subscription_succeeded"
        yield page


async def assert_no_built_in_app(web):
    async with socket_of(web, BUILT_IN.key) as page:
        frame = await page.recv()
    assert (what(frame), HOW_TO_ADD in frame) == (4001, True)
    answers = [
        await web.get(f"/sse/{BUILT_IN.key}/news"),
        await Backend(web, BUILT_IN).post("/events", {"name": "said", "channel": "news", "data": "forged"}),
        await web.get(f"/streams/{BUILT_IN.key}/orders"),
        await web.delete(f"/streams/{BUILT_IN.key}/orders"),
        await web.post("/pusher/auth", data={"socket_id": "1.1", "channel_name": "private-a"}),
    ]
    assert [answer.status_code for answer in answers] == [403, 404, 404, 404, 404]
    answers.append(await web.get("/", headers={"accept": "text/html"}))
    assert [answer.text for answer in answers if HOW_TO_ADD not in answer.text] == []


# --- the built-in app -------------------------------------------------------------------------------------------------


@PLACES
@pytest.mark.parametrize(
    ("config", "is_dev"), [(PASSWORD, False), ("", False), (PASSWORD, True)], ids=["users", "bare", "dev with users"]
)
async def test_only_an_open_development_node_serves_the_built_in_app(tmp_path, place, config, is_dev) -> None:
    async with (
        served_at(place, tmp_path, config, is_dev) as (_, front, web),
        redis.asyncio.Redis(port=front.resp_port, password="a password" if config else None) as client,
    ):
        await client.xadd("stream:orders", {"data": "paid"})
        await assert_no_built_in_app(web)
        assert (await client.xlen("stream:orders"), await client.exists("news")) == (1, 0)


@PLACES
@pytest.mark.parametrize("rules", [(">secret",), ("resetchannels",)], ids=["password", "no channels"])
async def test_the_built_in_app_ends_when_the_default_user_is_restricted(tmp_path, place, rules) -> None:
    async with (
        served_at(place, tmp_path, is_dev=True) as (_, front, web),
        redis.asyncio.Redis(port=front.resp_port, single_connection_client=True) as client,
        Backend(web, BUILT_IN).page("news") as page,
    ):
        await client.execute_command("ACL", "SETUSER", "default", *rules)
        await client.execute_command("XADD", "other", "*", "data", "1")
        assert what(await page.recv()) == 4001
        await assert_no_built_in_app(web)


async def test_an_embedded_bus_with_a_password_has_no_built_in_app() -> None:
    async with (
        EmbeddedCluster(1, settings={"resp": {"password": "a password"}}) as cluster,
        httpx2.AsyncClient(base_url=await cluster.listen_http(), timeout=deadline(30), trust_env=False) as web,
    ):
        await assert_no_built_in_app(web)


# --- users ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("more", [{}, {"enabled": False}])
def test_only_the_default_user_may_omit_its_rules(more) -> None:
    with pytest.raises(ConfigError, match=r"user\.0: rules must be set for the user 'reports'.* rules = \"~\* &\* "):
        load(flags={"user": [{"name": "reports", "password": "p", **more}]}, environ={})
    assert load(flags={"user": [{"password": "p", **more}]}, environ={}).user[0].rules == "~* &* +@all"


@pytest.mark.parametrize("password", [{"password": ""}, {"passwords": [""]}, {"passwords": []}, {}], ids=str)
def test_a_user_needs_a_password_that_is_not_empty(password) -> None:
    with pytest.raises(ConfigError, match=r"must not be empty|give a password"):
        load(flags={"user": [{"name": "reports", "rules": "+@read", **password}]}, environ={})


@PLACES
async def test_empty_rules_grant_nothing_and_a_reload_refuses_missing_rules(tmp_path, place) -> None:
    user = '[[user]]\nname = "reports"\npassword = "p"\n'
    async with (
        served_at(place, tmp_path, f'{user}rules = ""\n') as (node, front, _),
        redis.asyncio.Redis(port=front.resp_port, username="reports", password="p") as client,
    ):
        (tmp_path / "riverbus.toml").write_text(user)
        assert "rules must be set" in await operate(node, "config", "reload", code=1)
        for command in ("FLUSHALL", "ACL SETUSER eve on", "GET a"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                await client.execute_command(*command.split())


# --- client events ----------------------------------------------------------------------------------------------------


async def is_client_event_delivered(web, fields) -> bool:
    async with subscribed(web, fields["key"], "private-a") as eve, subscribed(web, fields["key"], "private-a") as ann:
        await eve.send(json.dumps({"event": "client-paid", "channel": "private-a", "data": {}}))
        await eve.send(json.dumps({"event": "pusher:ping", "data": {}}))
        answer = await eve.recv()
        if what(answer) == "pusher:pong":
            return what(await ann.recv()) == "client-paid"
        assert (what(answer), "client_events" in answer) == (4301, True)
        await Backend(web, app_of(fields)).post("/events", {"name": "end", "channel": "private-a", "data": ""})
        return what(await ann.recv()) != "end"


@PLACES
async def test_client_events_are_off_until_an_app_enables_them(tmp_path, place) -> None:
    async with served_at(place, tmp_path, CONFIGURED) as (node, _, web):
        assert not await is_client_event_delivered(web, {"id": "1", "key": "configured", "secret": SECRET})
        await operate(node, "app", "add", *(f"{name}={value}" for name, value in SHOP.items()))
        assert not await is_client_event_delivered(web, SHOP)
        await operate(node, "app", "set", "7", "client_events=true")
        assert await is_client_event_delivered(web, SHOP)
        await operate(node, "app", "set", "7", "client_events=")
        assert not await is_client_event_delivered(web, SHOP)


async def test_the_debug_log_names_the_setting_that_refuses_a_client_event(tmp_path) -> None:
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        assert not await is_client_event_delivered(site.web, SHOP)
        assert "client_events" in str(site.node.engine.registry.journal.web_refusals.of_app("7", 0))


def test_an_app_that_an_earlier_release_stored_keeps_its_client_events() -> None:
    assert added_apps.read_app(msgspec.json.encode(SHOP)).has_client_events
    assert added_apps.read_app(added_apps.changed(SHOP, {"name": "Shop"})).has_client_events
    assert not added_apps.read_app(added_apps.changed(SHOP, {"client_events": None})).has_client_events
    assert added_apps.fields_of(added_apps.changed({}, SHOP))["client_events"] is False, "0.8 must read it as off too"
