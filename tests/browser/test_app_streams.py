"""An app's streams in the console, in a real browser: an AI answer is debugged against three nodes and an edge."""

from __future__ import annotations

import json
import time
from pathlib import Path

import httpx2
import pytest
from redis.asyncio import Redis

from riverbus.messages.tokens import Rights, issue
from tests.browser.accessibility import AXE
from tests.browser.chromium import CHROMIUM, Tab, chromium
from tests.browser.test_apps import CONFIG, CONFIGURED_SECRET, RECORDING, TOKEN, enter, fill, follow, logs, unfold
from tests.browser.test_console import HOSTILE, click, look, shows
from tests.kit.deadlines import deadline
from tests.kit.edges import with_edges

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

NAME = "answers/ann/7f3a91"
KEY = f"1:stream:{NAME}"
RETRIED = "answers/bob/e41c08"
WRITER = {"authorization": f"Bearer {CONFIGURED_SECRET}", "content-type": "application/json"}
WORDS = ("Your order", " has left our warehouse,", " and should reach you", " on Thursday.")
DELTAS = [{"type": "text-delta", "delta": text} for text in WORDS]


def reading(user: str, right: str = "answers/ann/*") -> dict[str, str]:
    token = issue(CONFIGURED_SECRET, Rights(read=(right,)), user, None, time.time(), 600)
    return {"offset": "-1", "live": "sse", "token": token}


async def has_rows(tab: Tab, selector: str, count: int) -> None:
    await tab.until(f"document.querySelectorAll('{selector} .row').length === {count}")


async def store_earlier_answers(redis: Redis) -> None:
    async with redis.pipeline(transaction=False) as pipeline:
        for at, name in enumerate(("ann/02c6be", "bob/5d10e4", "bob/c98a27", "zoë/41b7f0"), 1):
            key = f"1:stream:answers/{name}"
            for delta in DELTAS * 7 * at:
                pipeline.xadd(key, {"data": json.dumps(delta)})
            pipeline.expire(key, 700 * at).execute_command("BUS.CLOSE", key)
        await pipeline.xadd("1:stream:imports/catalogue", {"done": 40}).execute()


async def find_the_reader(tab: Tab) -> None:
    await follow(tab, "Streams", ".parts")
    await tab.until(f"{shows('closed', '.streams')} && {shows('6 streams.')}")
    is_incomplete = f"document.querySelector('.streams') && {shows('No information from')}"  # a busy edge is late
    await tab.run(f"setInterval(() => {is_incomplete} && {click('Refresh')}, 1500)")
    await tab.until(shows("1 reader", ".streams"))
    await look(tab, "app-streams")
    await follow(tab, "Connections", ".parts")
    await tab.until(f"{shows('user ann', '.connections')} && !{shows('no channels')}")
    await follow(tab, f"reads {NAME}")
    await tab.until(f"{shows('user ann', '.readers')} && {shows('on Thursday.', '.appended')}")
    await look(tab, "app-stream")


async def write_an_answer_twice(tab: Tab, redis: Redis) -> None:
    key, tokens = f"1:stream:{RETRIED}", [json.dumps(delta) for delta in DELTAS]
    await redis.execute_command("BUS.TAKE", key, "w1", "one", "NAME", "jobs-1:412", "LEASE", 600_000)
    for number, token in enumerate(tokens[:2], 1):
        await redis.execute_command("BUS.APPEND", key, "w1", 1, number, token)
        await logs(tab, "stream", f"{RETRIED}: {number} message")
    await redis.execute_command("BUS.LEASE", key, "one", "RELEASE", "w1")
    await logs(tab, "stream", "2 messages, attempt 1, abandoned")
    await redis.execute_command("BUS.TAKE", key, "w2", "two", "NAME", "jobs-2:977", "AGAIN", "restart")
    await redis.execute_command("BUS.END", key, "w2", 2, 1, "complete", *tokens)
    await logs(tab, "stream", "4 messages, attempt 2, complete")
    await has_rows(tab, ".record.stream", 2)


async def open_the_answer(tab: Tab, redis: Redis) -> None:
    await follow(tab, "Setup", ".parts")
    await tab.until(shows("/streams/intranet", ".credentials"))
    await tab.run(click("Answers in Python"))
    await look(tab, "app-setup-answers")
    await follow(tab, "Streams", ".parts")
    await follow(tab, "complete", ".streams")
    await tab.until(f"{shows(''.join(WORDS), '.answer-text')} && {shows('jobs-2:977', '.facts')}")
    await look(tab, "app-answer")
    await redis.delete(f"1:stream:{RETRIED}")


async def turn_pages(tab: Tab, redis: Redis) -> None:
    async with redis.pipeline(transaction=False) as pipeline:
        for number in range(100):
            pipeline.xadd(f"1:stream:runs/{number}", {"data": 1})
        await pipeline.execute()
    await follow(tab, "Streams", ".parts")
    await follow(tab, "Next page")
    await tab.until(shows("6 streams on the last page"))
    await fill(tab, "#search", "zoë")
    await has_rows(tab, ".streams", 1)
    await follow(tab, "zoë", ".streams")
    await follow(tab, "Older")
    await has_rows(tab, ".appended", 12)


async def see_hostile_text(tab: Tab, redis: Redis) -> None:
    await redis.xadd(f"1:stream:{HOSTILE}", {HOSTILE: HOSTILE, "text": HOSTILE, "bytes": b"\xff" * 5000})
    await follow(tab, "Streams", ".parts")
    await fill(tab, "#search", HOSTILE)
    await enter(tab)
    await tab.until(f"{shows(HOSTILE, 'h2')} && {shows(HOSTILE, '.appended')}")
    await look(tab, "app-stream-hostile")
    assert await tab.run("document.querySelectorAll('main :is(img, script)').length") == 0


async def test_an_answer_is_followed_from_a_wrong_key_to_its_end(tmp_path: Path) -> None:
    async with (
        with_edges(tmp_path, config=CONFIG) as (cluster, [edge]),
        Redis(port=cluster.nodes[0].resp_port) as redis,  # the console's node has each write that it has answered
        httpx2.AsyncClient(
            base_url=f"http://127.0.0.1:{edge.http_port}/streams/intranet/", timeout=deadline(30), trust_env=False
        ) as http,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://127.0.0.1:{cluster.nodes[0].admin_port}/#token={TOKEN}", 1280) as tab,
    ):
        await store_earlier_answers(redis)
        await follow(tab, "Apps", "nav")
        await follow(tab, "Intranet", ".apps")
        await tab.until(RECORDING)
        await redis.xadd(NAME, {"data": json.dumps(DELTAS[0])})
        assert (await http.get(NAME, params=reading("ann"))).status_code == 404
        assert (await http.get(NAME, params=reading("bob", "answers/bob/*"))).status_code == 403
        await http.put(NAME, headers=WRITER | {"stream-ttl": "3600"}, json=DELTAS[:3])
        async with http.stream("GET", NAME, params=reading("ann")) as events:
            await redis.eval("redis.call('XADD', KEYS[1], '*', 'data', ARGV[1])", 1, KEY, json.dumps(DELTAS[3]))
            await find_the_reader(tab)
            await redis.execute_command("BUS.CLOSE", KEY)
            await events.aread()
        await follow(tab, "Log", ".parts")
        await logs(tab, "refusal", f"the key {KEY} does not exist")
        await logs(tab, "reader", f"user ann reads {NAME}")
        await logs(tab, "stream", f"{NAME}: 4 messages")
        await logs(tab, "stream", "was closed")
        await logs(tab, "connection", "read the stream to its end")
        await has_rows(tab, ".record.stream", 1)
        await write_an_answer_twice(tab, redis)
        await look(tab, "app-stream-log")
        await unfold(tab, "refusal", "by user bob")
        assert await tab.run(f"{shows('bob', '.opened')} && {shows(NAME, '.opened')}")
        await open_the_answer(tab, redis)
        await turn_pages(tab, redis)
        await see_hostile_text(tab, redis)
        assert tab.errors == []
