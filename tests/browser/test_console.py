"""The console in a real browser, as `riverbus dev` opens it: each view, a node that is killed, and hostile messages.

TEST_PICTURES=DIRECTORY keeps a picture of each view, in both colours and on a phone. docs/ has some of them.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from io import BytesIO
from itertools import count
from pathlib import Path

import pytest
from redis.asyncio import Redis, RedisError
from websockets.asyncio.client import connect

import riverbus
from tests.browser.accessibility import AXE, THEMES, check_accessibility, set_theme
from tests.browser.chromium import CHROMIUM, Chromium, Tab, chromium
from tests.faults.workload import come_too_late
from tests.kit.cluster import Cluster, Node, make_cluster, supervised
from tests.kit.deadlines import within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.processes import dev, node

PICTURES = os.environ.get("TEST_PICTURES")
HOSTILE = "<img src=x onerror=\"document.title='broken'\"><script>document.title='broken'</script>"
# These are the trial's figures. After two minutes they have a separator of thousands.
FIGURE = "Number(document.querySelectorAll('.trial p :is(b, span)')[{}].innerText.replace(/\\D/g, ''))"
FOUND, CHECKED, UNCHECKED = map(FIGURE.format, (0, 1, 3))
SENT = f"({CHECKED} + {UNCHECKED})"
# Reads of the history get `window.history_is`: "refused", "empty", or the node's answer.
HISTORY_AS_TOLD = """{
  const plain = fetch
  window.fetch = async (path, options) => path.includes('api/history') && {
    refused: Response.json({ reasons: ['no leader'] }, { status: 503 }), empty: Response.json({ messages: [] }),
  }[window.history_is] || plain(path, options)
}"""
# The first two looks at the trial's history are answered together, so both have the same messages.
ANSWER_LATE = """{
  const plain = fetch, second = Promise.withResolvers()
  let looks = 0
  window.fetch = async (path, options) => {
    const answer = await plain(path, options)
    if (path.includes('channel=trial') && ++looks === 2) second.resolve()
    if (path.includes('channel=trial')) await second.promise
    return answer
  }
}"""
# The first answer about a message's timeline is what a node says while its peers are late.
PEERS_LATE = """{
  const plain = fetch
  let looks = 0
  window.fetch = async (path, options) => {
    const answer = await plain(path, options)
    if (!path.includes('api/explain') || looks++) return answer
    return Response.json({ ...await answer.json(), is_settled: false, deliveries: {} })
  }
}"""
# No node answers the first request to disconnect a client.
NODES_SILENT = """{
  const plain = fetch
  let requests = 0
  window.fetch = async (path, options) => !path.includes('api/disconnect') || requests++ ? plain(path, options)
    : Response.json({ nodes: {}, silent: { 1: 'late', 2: 'late', 3: 'late' } })
}"""
# A function. The next question whose address fits is refused, as it is while a shard has no leader.
REFUSE_ONCE = """((address) => {
  const plain = fetch
  let refusals = 0
  window.fetch = async (path, options) => !address.test(path) || refusals++ ? plain(path, options)
    : Response.json({ reasons: ['no leader'] }, { status: 503 })
})"""
# Questions about a channel wait in `held`. `answer` sends the last one that has a text, and lets the page draw.
HOLD = """{
  const plain = fetch
  window.held = []
  window.fetch = (path, options) => !path.includes('channel=news') ? plain(path, options)
    : new Promise((resolve) => held.push({ path, headers: options.headers, resolve }))
  window.answer = async (text) => {
    const [{ path, headers, resolve }] = held.splice(held.findLastIndex((each) => each.path.includes(text)), 1)
    const said = await (await plain(path, { headers })).text()
    resolve({ ok: true, text: () => said })
    await new Promise((drawn) => setTimeout(drawn))
    return [...document.querySelectorAll('.messages .text')].map((each) => each.textContent)
  }
}"""

pytestmark = pytest.mark.needs(CHROMIUM, AXE)


def shows(text: str, where: str = "main") -> str:
    """True once these words are there."""
    return f"document.querySelector({where!r})?.innerText.includes({text!r})"


def click(text: str, where: str = "main") -> str:
    """On the first link or button that has these words."""
    places = f"document.querySelectorAll({f'{where} :is(a, button)'!r})"
    return f"[...{places}].find((each) => each.innerText.includes({text!r})).click()"


def console_of(cluster) -> str:
    (url,) = [match[1] for line in cluster.lines if (match := re.match(r"console  (http://\S+)", line))]
    return url


async def keep(tab: Tab, name: str, checked_themes: Sequence[str] = THEMES) -> None:
    """Checks this view's accessibility, and keeps pictures of it if somebody wants them."""
    await check_accessibility(tab, checked_themes)
    if PICTURES is None:
        return
    from PIL import Image  # it comes with matplotlib

    def save(png: bytes, path: Path) -> None:
        path.parent.mkdir(exist_ok=True)
        Image.open(BytesIO(png)).quantize(160, dither=Image.Dither.NONE).save(path, optimize=True)  # a third as large

    await tab.run("document.querySelector('#news p')?.style.setProperty('opacity', 0)")  # it would cover the view
    for theme in THEMES:
        await set_theme(tab, theme)
        await asyncio.to_thread(save, await tab.picture(), Path(PICTURES) / f"{name}-{theme}.png")


async def watch_a_node_die(tab: Tab, bus: riverbus.Bus) -> None:
    await tab.until(shows("All 3 nodes are up."))
    await tab.run(ANSWER_LATE)
    await tab.run(click("Send messages"))
    await tab.run(click("Groups", "nav"))
    async with within(30), bus.subscribe("trial") as messages:
        await anext(messages)  # it goes on in another view
    await tab.run(click("Channels", "nav"))  # only now: a busy node's list is seldom refreshed
    await tab.until(shows("trial", ".channels"))
    await tab.run(click("Cluster", "nav"))
    await tab.until("document.querySelector('.nodes')?.innerText.match(/(?<!a )leader|follower/g)?.length === 3")
    await tab.until("document.querySelectorAll('.nodes .danger').length === 3")
    if PICTURES is not None:  # a still chart leaves the processor to the nodes
        await tab.do("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])
        await tab.until(f"{SENT} > 160", timeout_s=60)
    await tab.run("document.querySelectorAll('.nodes .danger')[1].click()")
    await tab.until(shows("Node 2 is down. The cluster still has a quorum."))
    sent = await tab.run(SENT)
    await tab.until(f"{FOUND} > {sent}")  # all until now are there
    assert await tab.run("document.querySelectorAll('.trial p b')[2].innerText") == "none lost"
    assert await tab.run(f"{FOUND} === {CHECKED}")
    if PICTURES is not None:  # which shows how the node's part of the river ends
        await tab.until(f"{SENT} > {sent} + 40")
    await keep(tab, "cluster")


async def talk(bus: riverbus.Bus) -> None:
    """Some traffic, to have something to see."""
    for number in count():
        await asyncio.gather(*[bus.publish(f"rooms.{at}", f"message {number}") for at in range(2 + number % 17 // 3)])


@asynccontextmanager
async def listeners(redis: str) -> AsyncIterator[None]:
    """At each node."""
    async with AsyncExitStack() as stack:
        for at, address in enumerate(redis.removeprefix("redis://").split(",")):
            bus = await stack.enter_async_context(riverbus.connect(f"redis://{address}", deadline=30))
            await stack.enter_async_context(bus.subscribe(*[f"rooms.{room}" for room in range(at, 7)]))
        yield


async def search(tab: Tab, text: str, found: int) -> None:
    field = "document.querySelector('.history [type=search]')"
    await tab.run(f"{field}.value = {text!r}; {field}.dispatchEvent(new Event('input'))")  # no drawing in between
    await tab.until(f"document.querySelectorAll('.messages .row').length === {found}")


async def read_a_channel(tab: Tab, bus: riverbus.Bus) -> None:
    await bus.publish("orders.eu", "first")
    await tab.run("document.getElementById('find').focus()")
    await tab.do("Input.insertText", text="orders")
    await tab.do("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r")
    await tab.until(shows("1 channel matches."))
    await keep(tab, "channels")
    await tab.run(click("orders.eu"))
    await tab.until(shows("first", ".messages"))
    await tab.run("document.querySelector('.publish textarea').value = " + repr(HOSTILE))
    await tab.run(click("Publish", ".publish"))
    await tab.until(shows(HOSTILE, ".messages"))
    await bus.publish("orders.eu", '{"live": true}')
    await tab.until(shows('{"live": true}', ".messages"))
    await keep(tab, "channel")
    await search(tab, "$.live = true", 1)
    await tab.run(PEERS_LATE)
    await tab.run(click("live", ".messages"))
    await tab.until(shows("1 subscriber reached", ".timeline"))
    await keep(tab, "message")
    await tab.run("location.hash = '#/channel?channel=orders.eu'")
    await tab.until(shows(HOSTILE, ".messages"))
    await tab.run(f"{REFUSE_ONCE}(/history.*limit=1$/)")
    await tab.run(click("<img"))
    await tab.until(shows(HOSTILE, ".payload"))
    assert await tab.run("document.images.length") == 0


async def read_back(tab: Tab, bus: riverbus.Bus) -> None:
    """To the oldest message, which stays on the page; and one that is erased doesn't."""
    await bus.publish_many("archive", [f"call 4917012345{number}." for number in range(10, 170)])
    await tab.run("location.hash = '#/channel?channel=archive'")
    await tab.until(shows("4917012345169.", ".messages"))
    secret = await bus.publish("archive", "a secret")
    await tab.until(shows("a secret", ".messages"))
    await tab.run(f"{REFUSE_ONCE}(/history.channel=archive(?!.*after=)/)")
    await bus.execute("BUS.ERASE", "archive", str(secret))
    await tab.until(f"!{shows('a secret', '.messages')}")
    for shown in (100, 150, 160):
        await tab.run(click("Older messages"))
        await tab.until(f"document.querySelectorAll('.messages .row').length === {shown}")
    assert await tab.run(shows("491701234510.", ".messages"))
    await search(tab, "4917012345100", 1)
    await tab.run("document.querySelector('.scrubber').focus()")
    for key in ("ArrowLeft", "ArrowLeft", "Enter"):
        await tab.do("Input.dispatchKeyEvent", type="keyDown", key=key, text="\r" if key == "Enter" else "")
    await tab.until("location.hash.includes('before=')")
    await tab.run("location.hash = '#/message?channel=archive&id=nonsense'")
    await tab.until(shows("does not identify a message"))


async def see_the_others(tab: Tab) -> None:
    await tab.run(click("Clients", "nav"))
    await tab.until(shows("a-subscriber"))
    await keep(tab, "clients")
    await tab.run("window.confirm = () => true")
    await tab.run(NODES_SILENT)
    await tab.run(click("Disconnect", ".clients .row"))
    await tab.until(shows("may still be connected.", "#news"))
    await tab.run(click("Disconnect", ".clients .row"))
    await tab.until(shows("is disconnected.", "#news"))
    await tab.run(click("Groups", "nav"))
    await tab.until(shows("workers"))
    await keep(tab, "groups")
    await tab.run(click("workers"))
    await tab.until(shows("the-stuck-one", ".pending"))
    await tab.run("window.prompt = () => 'the-other-one'")
    await tab.run(click("Reassign"))
    await tab.until(shows("the-other-one", ".pending"))
    await keep(tab, "group")
    await tab.run(click("Drops", "nav"))
    await tab.until(shows("needed a history of", ".gaps"))
    await keep(tab, "drops")


async def come_as_a_stranger(browser: Chromium, url: str) -> None:
    async with browser.tab(url.partition("#")[0], 390, 844) as tab:
        await tab.until(shows("All 3 nodes are up."))
        await keep(tab, "phone")
        await tab.run(click("Channels", "nav"))
        await tab.until(shows("Operator access required"))
        await keep(tab, "sign-in")
        assert not await tab.run(shows("orders"))
        await tab.run(f"document.querySelector('[name=token]').value = 'неверный'; {click('Sign in')}")
        await tab.until(shows("can only view status", "#news"))
        await tab.run(click("Drops", "nav"))  # the console's server passes this token on to a node
        await tab.until(shows("Dropped messages"))
        await tab.run(click("Channels", "nav"))
        await tab.until(shows("Operator access required"))
        await tab.run(f"document.querySelector('[name=token]').value = {url.partition('=')[2]!r}")
        await tab.run(click("Sign in"))
        await tab.until(shows("orders.eu"))
        assert tab.errors == []


async def test_an_operator_finds_his_way_through_the_console(tmp_path: Path) -> None:
    with dev(tmp_path / "dev") as cluster:
        url, redis = console_of(cluster), cluster.url
        async with (
            chromium(tmp_path / "profile") as browser,
            browser.tab(url, 1280, 1020) as tab,
            riverbus.connect(redis, deadline=30) as bus,
            riverbus.connect(f"{redis}?client_name=a-subscriber", deadline=30) as other,
            other.subscribe("orders.eu"),
            listeners(redis),
        ):
            talking = asyncio.create_task(talk(bus))
            await bus.execute("XGROUP", "CREATE", "jobs", "workers", "0", "MKSTREAM")
            await bus.execute("XADD", "jobs", "*", "send", "mail")
            await bus.execute("XREADGROUP", "GROUP", "workers", "the-stuck-one", "STREAMS", "jobs", ">")
            await come_too_late(bus)
            await tab.until(shows("All 3 nodes are up."))
            await read_a_channel(tab, bus)
            await read_back(tab, bus)
            await see_the_others(tab)
            await come_as_a_stranger(browser, url)
            assert await tab.run("location.hash.includes('token') || document.title === 'broken'") is False
            assert tab.errors == []
            talking.cancel()


async def test_the_trial_finds_all_messages_while_a_node_is_killed(tmp_path: Path) -> None:
    """Its picture `cluster-light` is the README's."""
    with dev(tmp_path / "dev", "--revive=600") as cluster:
        async with (
            riverbus.connect(cluster.url, deadline=30) as bus,
            listeners(cluster.url),
            chromium(tmp_path / "profile") as browser,
            browser.tab(console_of(cluster), 1280, 1020) as tab,
        ):
            talking = asyncio.create_task(talk(bus))
            await watch_a_node_die(tab, bus)
            assert tab.errors == []
            talking.cancel()


async def test_a_late_answer_does_not_empty_the_history(tmp_path: Path) -> None:
    async def asks(tab: Tab, text: str) -> None:
        await tab.until(f"held.some((each) => each.path.includes({text!r}))")

    (tmp_path / "config.toml").write_text('[admin]\noperator_token = "token-for-operators"\n')
    with node(tmp_path / "data", "--config", str(tmp_path / "config.toml")) as (redis, admin):
        async with (
            chromium(tmp_path / "profile") as browser,
            browser.tab(f"http://{admin}/#token=token-for-operators") as tab,
            riverbus.connect(redis, deadline=30) as bus,
        ):
            await bus.publish("news", "first")
            await tab.until(shows("Channels", "nav"))
            await tab.run(HOLD)
            await tab.run("location.hash = '#/channel?channel=news'")
            await asks(tab, "history")
            assert await tab.run("answer('history')") == ["first"]

            await asks(tab, "after=")  # a message comes and goes before the page hears what is new
            await bus.execute("BUS.ERASE", "news", str(await bus.publish("news", "erased")))
            assert await tab.run("answer('after=')") == ["first"]

            for text in ("nothing", "first"):  # the second search is answered before the first one
                await search(tab, text, 1)
                await asks(tab, f"text={text}")
            assert await tab.run("answer('text=first')") == ["first"]
            assert await tab.run("answer('text=nothing')") == ["first"]
            assert tab.errors == []


async def count_browsers(tab: Tab, lines: list[str]) -> None:
    """The views of the cluster and of the clients count the same connections."""
    (place,) = [match[1] for line in lines if (match := re.match(r"chat +http://([^/\s]+)", line))]
    url = f"ws://{place}/app/app-key?protocol=7"
    async with connect(url, proxy=None), connect(url, proxy=None):
        await tab.run(click("Clients", "nav"))
        await tab.until("document.querySelector('.clients')?.innerText.match(/browser of app 1/g)?.length === 2")
        assert await tab.run(shows("2 clients."))
        await tab.run(click("Cluster", "nav"))
        counts = "[...document.querySelectorAll('.nodes .state')].map((each) => parseInt(each.innerText))"
        await tab.until(f"{counts}.reduce((sum, each) => sum + each, 0) === 2")


async def lose_only_what_the_history_lacks(tab: Tab) -> None:
    await tab.run(f"{HISTORY_AS_TOLD}; window.history_is = 'refused'")
    await tab.run(click("Send messages"))
    await tab.until(f"{shows('Checking')} && {UNCHECKED} > 56")  # for longer than LOST_MS
    assert await tab.run(shows("none lost"))
    await tab.run(click("Stop"))
    await tab.run("window.history_is = 'empty'")
    await tab.until(shows(" lost", ".trial .bad"))
    await tab.run("window.history_is = null")
    await tab.run(click("Send messages"))
    await tab.until(shows("none lost"))
    await tab.until(f"{UNCHECKED} > 0 && !{click('Stop')}")
    await tab.until(f"{UNCHECKED} === 0 && {shows('none lost')}")  # the last ones are checked after the stop


async def test_the_console_claims_only_what_it_knows(tmp_path: Path) -> None:
    with dev(tmp_path / "dev", "--revive=600") as cluster:
        async with chromium(tmp_path / "profile") as browser, browser.tab(console_of(cluster), 1280, 1020) as tab:
            await tab.until(shows("All 3 nodes are up."))
            labels = "[...document.querySelectorAll('.river text')].map((each) => each.textContent).join()"
            await tab.until(f"{labels} === '0,5,10,messages/s'")
            await count_browsers(tab, cluster.lines)
            await lose_only_what_the_history_lacks(tab)

            async with Redis.from_url(cluster.url.partition(",")[0], retry=None) as client:
                await client.publish("news", "acknowledged")
                for number in (2, 3):
                    await tab.run(click("Pause", f".nodes li:nth-child({number})"))
                await tab.until(shows("This node cannot accept messages."))
                for _ in range(3):
                    with pytest.raises(RedisError):
                        await client.publish("news", "refused")
                    assert not await tab.run(shows("A publish is"))
            await keep(tab, "no-majority")
            for view in ("Clients", "Groups", "Drops"):
                await tab.run(click(view, "nav"))
                await tab.until(f"{shows(view, '[aria-current]')} && {shows('No information from node 2, node 3')}")

            await tab.run(click("Cluster", "nav"))
            await tab.until(shows("Pause", ".nodes li"))
            await tab.run(click("Kill", ".nodes li"))
            await tab.until(shows("The state of the cluster is unknown."))
            assert tab.errors == []


# --- keys, workers and edges ------------------------------------------------------------------------------------------

ODD = b"odd\xff\x00\n \\ +&#%" + "\u202e".encode()  # no UTF-8, and what an address or a line would take for its own
ODD_SHOWN = r"odd\xff\x00\x0a \\ +&#%\xe2\x80\xae"
OPERATED = '[admin]\noperator_token = "token-for-operators"\n'


async def look(tab: Tab, name: str) -> None:
    """The view fits a phone. It is kept in both widths."""
    for width, height, suffix, theme in ((390, 844, "-phone", "dark"), (1280, 900, "", "light")):
        await tab.do(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=2, mobile=False
        )
        assert await tab.run("document.querySelector('main').scrollWidth") <= width
        await keep(tab, name + suffix, [theme])


async def choose(tab: Tab, label: str, value: str, event: str = "change") -> None:
    field = f"document.querySelector({f'main [aria-label={label!r}]'!r})"
    await tab.run(f"{field}.value = {value!r}; {field}.dispatchEvent(new Event({event!r}))")


async def open_key(tab: Tab, name: str, shown: str) -> None:
    await tab.run("location.hash = '#/keys?database=3'")
    await tab.until(shows(name, ".keys"))
    await tab.run(click(name, ".keys"))
    await tab.until(f"{shows(name, 'h1')} && {shows(shown)}")


async def store_keys(home: Node) -> None:
    async with Redis(port=home.resp_port, db=3) as other, Redis(port=home.resp_port) as first:
        await first.mset({f"cache:{number}": number for number in range(130)})
        await first.xadd("orders", {"order": '{"id":7,"items":["tea"]}', "by": "ann"})
        await first.xgroup_create("orders", "billing", "0")
        await first.execute_command("BUS.CLOSE", "orders")
        await other.set(ODD, b"\x80\x04\x95 pickled \x00" * 400, ex=36_000)
        await other.set("settings", '{"id":12345678901234567890,"tags":["a"]}')
        await other.hset("user:7", mapping={"name": "Zo\u00eb", "bio": "long " * 2000 + "end", ODD: ODD, "json": "[1]"})
        await other.rpush("queue", *[f"job {number}." for number in range(250)])
        await other.zadd("scores", {"ann": 1.5, "bob": float("inf")})
        await other.sadd(HOSTILE, HOSTILE)


async def search_keys(tab: Tab) -> None:
    rows = "[...document.querySelectorAll('.keys .name')].map((each) => each.innerText)"
    await tab.run(click("Keys", "nav"))
    await tab.until(f"{rows}.length === 100")
    first = await tab.run(rows)
    await tab.run(click("Next page"))
    await tab.until(f"{rows}.length === 31")
    assert len({*first, *await tab.run(rows)}) == 131
    await choose(tab, "Search keys", "cache:1*", "input")
    await tab.until(f"{rows}.length === 41")
    await choose(tab, "Type", "stream")
    await tab.until(shows("No key matches."))
    await choose(tab, "Search keys", "?" * 2000, "input")
    await tab.until(shows("A pattern must have at most"))
    await choose(tab, "Search keys", "", "input")
    await tab.until(f"{rows}.join() === 'orders'")
    await tab.run(click("orders", ".keys"))
    await tab.until(f"{shows('Closed at')} && {shows('application/json')} && {shows('tea', '.payload')}")
    await look(tab, "key-stream")
    await tab.run(click("billing"))
    await tab.until(shows("Consumers"))
    await tab.run("history.back()")
    await tab.until(shows("Search and follow"))
    await tab.run(click("Search and follow"))
    await tab.until(shows("ann", ".messages"))
    await tab.run(click("Keys", "nav"))
    await tab.until(shows("database 3 (6)"))
    await choose(tab, "Database", "3")
    await tab.until(shows("expires in 10 h"))
    await look(tab, "keys")


async def read_keys(tab: Tab) -> None:
    await open_key(tab, ODD_SHOWN, "Binary data. Bytes 1 to 4,096 of 5,200.")
    await look(tab, "key-binary")
    await tab.run(click("Next"))
    await tab.until(f"{shows('0001000', '.dump')} && {shows('pickled', '.dump')}")
    await open_key(tab, "settings", '{\n  "id": 12345678901234567890,')
    await open_key(tab, HOSTILE, "1 member")
    assert await tab.run(shows(HOSTILE, ".contents"))
    await open_key(tab, "scores", "inf")
    await open_key(tab, "queue", "Showing 1 to 100 of 250.")
    await tab.run(click("Last page"))
    await tab.until(shows("job 249."))
    await open_key(tab, "user:7", "Truncated to 4.0 KiB of 9.8 KiB.")
    await look(tab, "key-hash")
    await tab.run(click("Show more"))
    await tab.until(shows("long end", ".payload"))
    await tab.run("location.hash = '#/key?key=missing'")
    await tab.until(shows("There is no such key."))
    assert await tab.run("document.images.length === 0 && document.title !== 'broken'")


def gateway_shows(title: str, text: str) -> str:
    rows = "[...document.querySelectorAll('.gateway')].map((each) => each.innerText)"
    return f"{rows}.some((row) => row.startsWith({title!r}) && row.includes({text!r}))"


async def disconnect_at_gateways(tab: Tab, home: Node, edge: Node) -> None:
    async with AsyncExitStack() as stack:
        readers = {}
        for place, name in ((home, "near"), (edge, "distant")):
            readers[name], writer = await asyncio.open_connection("127.0.0.1", place.resp_port)
            stack.callback(writer.close)
            writer.write(f"CLIENT SETNAME {name}\r\nSUBSCRIBE news\r\n".encode())
        await stack.enter_async_context(connect(f"ws://127.0.0.1:{edge.http_port}/app/app-key?protocol=7", proxy=None))
        await tab.run(click("Cluster", "nav"))
        await tab.until(gateway_shows("Worker 1", "1 client, 0 browsers"))
        for text in ("1 client, 1 browser", f"from 127.0.0.1, release {riverbus.__version__}", "up to date", "MiB"):
            await tab.until(gateway_shows("Edge", text))
        await look(tab, "gateways")
        await tab.run(f"window.confirm = () => true; {click('Clients', 'nav')}")
        for name, process in (("near", "node 1, worker-1"), ("distant", f":{edge.resp_port}")):
            button = f"document.querySelector('[aria-label=\"Disconnect {name}\"]')"
            await tab.until(f"{button}?.closest('.row').innerText.includes({process!r}) && !{button}.click()")
            async with within(20):
                with suppress(ConnectionResetError):
                    await readers[name].read()  # to its end


async def lose_gateways(tab: Tab, home: Node, edge: Node) -> None:
    worker = home.workers()[1]
    await tab.run(click("Cluster", "nav"))
    os.kill(worker, signal.SIGSTOP)
    try:
        await tab.until(
            f"{gateway_shows('Worker 1', 'unresponsive for')} && {shows('Worker 1 of node 1 is lagging.', 'h1')}"
        )
        await look(tab, "gateways-lagging")
    finally:
        os.kill(worker, signal.SIGKILL)
    await tab.until(gateway_shows("Worker 1", "restarted"))
    await edge.kill()
    await tab.until(f"{gateway_shows('Edge', 'is not connected to any node')} && {shows(' is lost.', 'h1')}")
    await look(tab, "gateways-lost")


async def test_the_console_shows_keys_and_the_workers_and_edges_of_a_node(tmp_path: Path) -> None:
    [home] = make_cluster(tmp_path, 1, 2, OPERATED, workers=1).nodes
    take_edges(home)
    edge, url = new_edge(tmp_path, 101, [home_of(home)]), f"http://127.0.0.1:{home.admin_port}/"
    async with supervised(Cluster([home, edge])), chromium(tmp_path / "profile") as browser:
        await store_keys(home)
        async with browser.tab(f"{url}#/keys", 1280, 900) as tab:
            await tab.until(shows("Operator access required"))
            await tab.run("location.hash = '#token=token-for-operators'")
            await tab.until(shows("The node is up."))
            await search_keys(tab)
            await read_keys(tab)
            await disconnect_at_gateways(tab, home, edge)
            await lose_gateways(tab, home, edge)
            assert tab.errors == []


# --- a cache ----------------------------------------------------------------------------------------------------------

EVICTING = '[limits]\nretained = "8MiB"\n[eviction]\npolicy = "allkeys-lru"\n'


async def test_the_console_adds_up_the_reads_of_a_cache_and_counts_each_eviction_once(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, config=OPERATED + EVICTING)
    async with supervised(cluster), chromium(tmp_path / "profile") as browser:
        first = cluster.nodes[0]
        async with Redis(port=first.resp_port) as client:
            for number in range(120):
                await client.set(f"page:{number}", "x" * 100_000)
            evicted = 120 - await client.dbsize()
        for each, name in zip(cluster.nodes, ("page:119", "page:118", "missing"), strict=True):
            async with Redis(port=each.resp_port) as client:
                await client.get(name)
        async with browser.tab(f"http://127.0.0.1:{first.admin_port}/#token=token-for-operators", 1280, 900) as tab:
            await tab.until(shows("Show all limits"))
            await tab.run(click("Show all limits"))
            await tab.until(shows("of 8.0 MiB, excluding evictable keys", ".headroom"))
            await tab.run(click("Keys", "nav"))
            for text in ("allkeys-lru", "66.7% of 3 reads", f"\n{evicted} keys"):
                await tab.until(shows(text, ".cache"))
            await tab.until(shows("page:119", ".keys"))
            await look(tab, "cache")
            await tab.run(click("page:119", ".keys"))
            await tab.until(shows("Idle for"))
            await look(tab, "cache-key")
            assert tab.errors == []
