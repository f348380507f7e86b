"""Each view of the console shows current data, or says that its data is missing, old or incomplete.

Each action happens once.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import NamedTuple

import httpx2
import pytest
from redis.asyncio import Redis
from websockets.asyncio.client import connect

from riverbus.console import static_files
from tests.browser.accessibility import AXE
from tests.browser.chromium import CHROMIUM, Tab, chromium
from tests.browser.test_apps import fill, follow
from tests.browser.test_console import click, look, shows
from tests.kit.cluster import KEEP_EVERYTHING, Cluster, Node, running
from tests.kit.deadlines import deadline

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

TOKEN = "пароль-for-operators"
CONFIG = f'{KEEP_EVERYTHING}\n[admin]\noperator_token = "{TOKEN}"\n'
SNOWFLAKE = "1541815603606036480-0"
NO_APP = "There is no such app"
UNAVAILABLE = "This information is unavailable"
# The address of each view, what it shows of the data, and what it shows once its subject is deleted.
VIEWS = {
    "cluster": ("The node is up.", None),
    "apps": ("Shop", "Only the built-in app exists"),
    "app?id=shop": ("Waiting for activity", NO_APP),
    "app?id=shop&part=channels": ("No channel is occupied", NO_APP),
    "app?id=shop&part=channels&channel=presence-room": ("The channel has no members.", NO_APP),
    "app?id=shop&part=streams": ("1 stream.", NO_APP),
    "app?id=shop&part=streams&stream=answer": ("a token", NO_APP),
    "app?id=shop&part=connections": ("No client is connected", NO_APP),
    "channels?match=jobs": ("1 channel matches.", "No channel has"),
    "channel?channel=jobs": ("a letter", "The channel has no retained messages."),
    f"message?channel=jobs&id={SNOWFLAKE}": ("a letter", "no longer retained"),
    "keys?match=jobs": ("1 key.", "No key matches."),
    "key?key=jobs": ("a letter", "There is no such key."),
    "clients": ("Disconnect", None),
    "groups": ("1 pending", "No consumer group was found."),
    "groups?stream=jobs&group=workers": ("ann", "missing or out of date"),
    "drops": ("Nothing was dropped", None),
}
CLAIMS = {text for texts in VIEWS.values() for text in texts if text} - {"Shop", "ann", "missing or out of date"}
# While `window.fault` is set, it makes the response to each request. `posts` has the path of each change.
INTERCEPT = """{
  const plain = fetch
  window.posts = []
  window.fetch = async (path, options) => {
    if (options.method === 'POST') posts.push(path)
    return await window.fault?.(path, options) ?? plain(path, options)
  }
}"""
NO_LEADER = "() => Response.json({ reasons: ['no leader'] }, { status: 503 })"
IS_CURRENT = "document.querySelector('#freshness')?.innerText === ''"


class Console(NamedTuple):
    tab: Tab
    cluster: Cluster
    redis: Redis
    api: httpx2.AsyncClient

    async def open(self, address: str) -> str:
        """Returns the text of the view just after it was opened."""
        opened = "new Promise((done) => addEventListener('hashchange', done, { once: true }))"
        text = "document.querySelector('main').innerText"
        return str(await self.tab.run(f"location.hash = '#/{address}'; {opened}.then(() => {text})"))


@asynccontextmanager
async def console(path: Path, nodes: int = 1) -> AsyncIterator[Console]:
    async with running(path, nodes, config=CONFIG) as cluster, chromium(path / "profile") as browser:
        url = f"http://127.0.0.1:{cluster.nodes[0].admin_port}/"
        headers = {b"authorization": f"Bearer {TOKEN}".encode()}
        async with (
            Redis(port=cluster.nodes[0].resp_port) as redis,
            httpx2.AsyncClient(base_url=f"{url}api/", headers=headers, timeout=deadline(30), trust_env=False) as api,
            browser.tab(f"{url}#token={TOKEN}", 1280, 900) as tab,
        ):
            (await api.post("apps", json={"id": "shop", "key": "shop", "name": "Shop"})).raise_for_status()
            await redis.xadd("shop@riverbus:stream:answer", {"data": "a token"})
            await redis.xadd("jobs", {"send": "a letter"}, id=SNOWFLAKE)
            await redis.xgroup_create("jobs", "workers", "0")
            await redis.xreadgroup("workers", "ann", {"jobs": ">"})
            await tab.until(shows(" up."))
            await tab.run(INTERCEPT)
            yield Console(tab, cluster, redis, api)
            assert tab.errors == []


@contextmanager
def frozen(node: Node) -> Iterator[None]:
    node.pause()
    try:
        yield
    finally:
        node.resume()


def claims_in(text: str) -> set[str]:
    return {claim for claim in CLAIMS if claim in text}


def test_every_view_is_listed() -> None:
    source = (Path(static_files.__file__).with_name("static") / "app.js").read_text()
    [listed] = re.findall(r"const VIEWS = \{(.*)\}", source)
    assert {address.partition("?")[0] for address in VIEWS} == set(
        re.findall(r"[ ,] ?(\w+)", re.sub(r": \w+", "", listed))
    )


# --- every view -------------------------------------------------------------------------------------------------------


async def open_while_healthy(it: Console) -> None:
    for address, (data, _) in reversed(VIEWS.items()):
        await it.open(address)
        await it.tab.until(f"{shows(data)} && {IS_CURRENT}")


async def open_while_silent(it: Console) -> None:
    with frozen(it.cluster.nodes[0]):
        for address in [*reversed(VIEWS), "drops"]:
            text = await it.open(address)
            assert ("Loading" in text, claims_in(text)) == (True, set()), address
        await it.tab.until(shows("The node has not responded yet. The data in this view is missing"))
    await it.tab.until(f"{shows('Nothing was dropped')} && {IS_CURRENT}")


async def open_while_failing(it: Console) -> None:
    await it.tab.run(f"window.fault = {NO_LEADER}")
    await it.tab.until(shows("No leader. The data in this view is missing or out of date. It was last read at"))
    for address in [*VIEWS, "app?id=shop&part=settings", "channel?channel=jobs&text=letter"]:
        await it.open(address)
        await it.tab.until(shows("No leader. The data in this view is missing"))
        assert claims_in(await it.tab.run("document.body.innerText")) == set(), address
    await look(it.tab, "failing")
    await it.tab.run("window.fault = null")
    await it.tab.until(f"{shows('a letter')} && {IS_CURRENT}")  # the search is repeated


async def copy_during_an_outage(it: Console) -> None:
    await it.open("app?id=shop&part=setup")
    await it.tab.until(shows("Credentials"))
    await it.tab.run("window.fault = () => Promise.reject(new TypeError('Failed to fetch'))")
    await it.tab.until(shows("respond", "body"))
    await it.tab.run(click("Copy"))
    await it.tab.until(f"/copied|copying/i.test(news.innerText) && {shows('The node did not respond')}")
    await it.tab.run("window.fault = null")


async def open_after_deletion(it: Console) -> None:
    await it.open("channel?channel=jobs")
    await it.tab.until(shows("a letter"))
    await it.redis.delete("jobs")
    (await it.api.post("apps/shop/remove", json={})).raise_for_status()
    await it.tab.until(shows("The channel has no retained messages."))
    for address, (data, deleted) in VIEWS.items():
        await it.open(address)
        await it.tab.until(shows(deleted or data))
        assert not deleted or not await it.tab.run(shows(data)), address


async def test_every_view_says_when_its_data_is_missing(tmp_path: Path) -> None:
    async with console(tmp_path) as it:
        await open_while_healthy(it)
        await open_while_silent(it)
        await open_while_failing(it)
        await copy_during_an_outage(it)
        await open_after_deletion(it)


# --- old and incomplete data ------------------------------------------------------------------------------------------


async def freeze_the_node_of_a_subscriber(it: Console) -> None:
    other = it.cluster.nodes[2]
    async with Redis(port=other.resp_port) as redis, redis.pubsub() as subscriber:
        await subscriber.subscribe("news")
        await it.open("channel?channel=news")
        await it.tab.until(shows("1 subscription on 1 node."))
        with frozen(other):
            await it.tab.until(f"!{shows('1 subscription')}")
            assert not await it.tab.run(shows("No subscribers."))
            assert await it.tab.run(shows("This view may be incomplete. No information from node 3"))
            await look(it.tab, "incomplete")
            assert "3" in (await it.api.get("channels")).json()["silent"]
            await it.open("channels?match=news")
            await it.tab.until(f"{shows(UNAVAILABLE)} && {shows('No information from node 3')}")
        await it.tab.until(f"{shows('1 subscriber')} && {IS_CURRENT}")  # the slow search does not delay the next one


async def test_a_view_names_the_nodes_that_are_missing_from_it(tmp_path: Path) -> None:
    async with console(tmp_path, 3) as it:
        await freeze_the_node_of_a_subscriber(it)


# Views that would say that something does not exist, if their data were current and complete.
EMPTY_VIEWS = (
    "key?key=fresh",
    "keys?match=fresh",
    "channel?channel=fresh",
    "message?channel=fresh&id=1-0",
    "channels?match=fresh",
    "groups",
    "clients?match=fresh",
    "app?id=shop&part=channels",
    "app?id=shop&part=connections",
    "app?id=shop&part=streams&match=fresh",
    "app?id=shop&part=streams&stream=fresh",
)


async def test_a_node_without_a_quorum_marks_its_data_and_denies_nothing(tmp_path: Path) -> None:
    is_marked = shows("The data in this view may be missing or out of date.", "#freshness")
    async with console(tmp_path, 3) as it:
        first, second, third = it.cluster.nodes
        await it.redis.set("stock", "before")
        assert "outdated" not in (await it.api.get("key?key=stock")).json()
        with frozen(second), frozen(third):
            await it.tab.until(shows("This node cannot accept messages."))
            for address, data in (("key?key=stock", "before"), ("groups?stream=jobs&group=workers", "ann")):
                await it.open(address)
                await it.tab.until(f"{shows(data)} && {is_marked}")
            for address in EMPTY_VIEWS:
                await it.open(address)
                await it.tab.until(f"{shows(UNAVAILABLE)} && {shows('No information from node 2, node 3')}")
            await it.open("drops")
            await it.tab.until(shows("Dropped messages", "h1"))
            await it.open("cluster")
            await it.tab.until(
                f"{shows('No information from node 2, node 3')} && document.querySelector('.findings') !== null"
            )
            assert await it.tab.run("freshness.innerText.match(/No information.*/g)") == [
                "No information from node 2, node 3: no answer in time."
            ]

        await it.cluster.wait_ready()
        await first.kill()
        async with it.cluster.connect() as bus:
            await bus.publish("fresh", b"missed")
        with frozen(second), frozen(third):
            await first.start()
            for address in ("channel?channel=fresh", "key?key=fresh", "channel?channel=fresh"):
                await it.open(address)
                await it.tab.until(f"{shows(UNAVAILABLE)} && {is_marked}")
        await it.tab.until(f"{shows('missed')} && {IS_CURRENT}")


async def publish_while_streams_are_on_disk(it: Console) -> None:
    found = "{ count: 0, channels: [], reads_disk: true }"  # as a node of release 0.8 reports it
    await it.tab.run(f"window.fault = (path) => path.includes('api/channels') ? Response.json({found}) : null")
    await it.open("channels")
    await it.tab.until(shows("There are no channels yet."))
    await it.tab.run("window.fault = null")
    await it.redis.publish("newcomer", "hello")
    await it.tab.until(shows("newcomer"))


async def keep_a_key_open(it: Console) -> None:
    await it.open("key?key=jobs")
    await it.tab.until(f"{shows('a letter')} && {IS_CURRENT}")
    await it.tab.run("{ const plain = Date.now; Date.now = () => plain() + 60_000 }")
    await it.tab.until(f"{shows('This view shows data from')}")
    await it.tab.run(click("Refresh"))
    await it.tab.until(IS_CURRENT)


async def open_ids_that_are_not_times(it: Console) -> None:
    for id_ in ("1-0", SNOWFLAKE, "18446744073709551615-1"):
        await it.redis.xadd("numbered", {"id": "chosen"}, id=id_)
        await it.open(f"message?channel=numbered&id={id_}")
        await it.tab.until(f"{shows(id_, 'h1')} && {shows('chosen')}")
        await it.open("channel?channel=numbered")
        await it.tab.until(shows(id_, ".messages"))


async def open_the_log_of_a_failing_webhook(it: Console) -> None:
    port = it.cluster.nodes[0].http_port
    (await it.api.post("apps/shop", json={"webhooks": [{"url": f"http://127.0.0.1:{port}/none"}]})).raise_for_status()
    async with connect(f"ws://127.0.0.1:{port}/app/shop?protocol=7", proxy=None) as browser:
        for number in range(37):
            await browser.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": f"room-{number}"}}))
        await it.open("app?id=shop&channel=quiet")  # the filter hides the retries, as a long pause between them does
        await it.tab.until(f"{shows('/none is failing: it responded with status 404')} && {shows('Waiting for')}")
        await it.tab.until(shows("37 events are waiting, the oldest for "))
        assert not await it.tab.run(shows("host and port"))


async def crash_a_view(it: Console) -> None:
    await it.tab.run("window.fault = (path) => path.includes('api/groups') ? Response.json({}) : null")
    await it.open("groups")
    await it.tab.until(shows("The console has failed"))
    await it.tab.run("window.fault = null")
    assert len(it.tab.errors) == 1
    it.tab.errors.clear()


async def sign_in_with_odd_tokens(it: Console) -> None:
    await it.open("keys")
    await follow(it.tab, "Sign out", "#top")
    for token in ("неверный", "a\x01b", TOKEN):
        await it.tab.until("Boolean(document.querySelector('[name=token]'))")
        await it.tab.run(f"document.querySelector('[name=token]').value = {token!r}; {click('Sign in')}")
        await it.tab.until(shows("Sign out", "#top"))
    await it.tab.until(shows("jobs", ".keys"))
    await it.tab.run("location.hash = '#token=100%'")
    await it.tab.until(shows("The node is up."))


async def test_the_console_explains_unusual_data(tmp_path: Path) -> None:
    async with console(tmp_path) as it:
        await publish_while_streams_are_on_disk(it)
        await open_ids_that_are_not_times(it)
        await open_the_log_of_a_failing_webhook(it)
        await keep_a_key_open(it)
        await crash_a_view(it)
        await sign_in_with_odd_tokens(it)


# --- actions ----------------------------------------------------------------------------------------------------------


async def press(tab: Tab, selector: str, number: int) -> None:
    """Sends the first or the second click of a double click."""
    button = f"document.querySelector({selector!r})"
    box = await tab.run(f"{button}.scrollIntoView({{ block: 'center' }}); {button}.getBoundingClientRect().toJSON()")
    for kind in ("mousePressed", "mouseReleased"):
        place = {"x": box["x"] + 5, "y": box["y"] + 5}
        await tab.do("Input.dispatchMouseEvent", type=kind, button="left", clickCount=number, **place)


async def publish_at_a_slow_node(it: Console) -> None:
    await it.open("channel?channel=once")
    await fill(it.tab, ".publish textarea", "hello")
    with frozen(it.cluster.nodes[0]):
        for number in (1, 2, 1):  # a double click, and an impatient third click
            await press(it.tab, ".publish button", number)
    await it.tab.until(shows("hello", ".messages"))
    assert await it.tab.run("posts.splice(0)") == ["api/publish"]
    assert len((await it.api.get("history?channel=once")).json()["messages"]) == 1


async def send_at_a_fast_node(it: Console) -> None:
    """The node answers before the second click, and the form keeps its text."""
    await it.open("app?id=shop")
    await follow(it.tab, "Send an event")
    await fill(it.tab, ".send [name=channel]", "room")
    await fill(it.tab, ".send [name=name]", "hello")
    await press(it.tab, ".send button", 1)
    await it.tab.until(shows("The event was sent.", "#news"))
    await press(it.tab, ".send button", 2)
    await it.tab.do("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r", autoRepeat=True)
    assert await it.tab.run("posts") == ["api/apps/shop/events"]
    await press(it.tab, ".send button", 1)
    await it.tab.until("posts.length === 2")


async def test_an_action_happens_once(tmp_path: Path) -> None:
    async with console(tmp_path) as it:
        await publish_at_a_slow_node(it)
        await send_at_a_fast_node(it)
