"""The console shows users' names and data as they are, finds them as they are shown, and says when a list is cut."""

import json

import pytest

from tests.browser.accessibility import AXE
from tests.browser.chromium import CHROMIUM
from tests.browser.test_apps import fill, follow, logs, unfold
from tests.browser.test_console import look, shows
from tests.browser.test_console_states import console

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

EVIL, ESCAPED = "\u202eevil", r"\xe2\x80\xaeevil"
DATA = json.dumps({"name": "Дмитрий 👍", "note": EVIL})[:-1] + r', "2": 10.50, "1": 12345678901234567890, "1": "a\/b"}'
READABLE = r"""{
  "name": "Дмитрий 👍",
  "note": "\u202eevil",
  "2": 10.50,
  "1": 12345678901234567890,
  "1": "a/b"
}"""
DECODED = {
    r'"\u0414"': '"Д"',
    r'{"path":"C:\\u0414","quote":"\u0022\n"}': r'{"path":"C:\\u0414","quote":"\"\n"}',
    r'["{\"a\":\"\\u0414\"}"]': r'["{\"a\":\"Д\"}"]',
    r'["\ud83d","\u001b\u0085","\xff"]': r'["\ud83d","\u001b\u0085","\xff"]',
    r'{"cut":"\u0414\u04': '{"cut":"Д',
    r'{"cut":"{\"a\":\"\\u0414\\u': r'{"cut":"{\"a\":\"Д',
    r'not JSON "\u0414"': r'not JSON "\u0414"',
}
ROWS = "[...document.querySelectorAll('.messages .text')].map((each) => each.innerText)"


async def search_history(it):
    async def finds(texts):
        await it.tab.until(f"JSON.stringify({ROWS}) === JSON.stringify({json.dumps(texts)})")

    for text in ("Москва", "PAYMENT FAILED", '{"price":10.50}'):
        await it.redis.publish("orders", text)
    await it.open("channel?channel=orders")
    for typed, text in {"Москва".upper(): "Москва", "$.price = 10.50": '{"price":10.50}'}.items():
        await fill(it.tab, "[type=search]", typed)
        await finds([text])
    await fill(it.tab, "[type=search]", "Payment failed")
    await finds(["PAYMENT FAILED"])
    for text in ("payment failed again", "paid"):
        await it.redis.publish("orders", text)
    await finds(["payment failed again", "PAYMENT FAILED"])

    for batch in range(3):  # the oldest of these leave the screen, but can be loaded again
        async with it.redis.pipeline() as pipeline:
            for number in range(40):
                pipeline.publish("orders", f"payment failed {batch}.{number}")
            await pipeline.execute()
        await it.tab.until(shows(f"failed {batch}.39"))
    await follow(it.tab, "Search further back")
    await it.tab.until(f"{ROWS}.length === 122 && new Set({ROWS}).size === 122")


async def read_event_data(it):
    decode = f"import('./console/text.js').then((text) => {json.dumps(list(DECODED))}.map((it) => text.readable(it)))"
    assert await it.tab.run(decode) == list(DECODED.values())

    await it.open("app?id=shop")
    await it.tab.until(shows("Live", ".tools"))
    (await it.api.post("apps/shop/events", json={"channel": "chat", "name": EVIL, "data": DATA})).raise_for_status()
    await logs(it.tab, "event", f"event {ESCAPED} to chat")
    await unfold(it.tab, "event", "to chat")
    assert await it.tab.run(shows(READABLE, ".opened .payload"))
    await follow(it.tab, "message ")
    await it.tab.until(f"{shows('Дмитрий', '.payload')} && {shows('Timeline')}")
    texts = await it.tab.run("[...document.querySelectorAll('.payload')].map((each) => each.textContent)")
    assert texts[2:] == [READABLE, DATA]
    await look(it.tab, "readable-message")

    await it.redis.set("cached", DATA)
    await it.redis.xadd("shop@riverbus:stream:answer", {"data": DATA})
    for address in ("channel?channel=shop@riverbus:chat", "key?key=cached", "app?id=shop&part=streams&stream=answer"):
        await it.open(address)
        await it.tab.until(shows("Дмитрий 👍"))


async def read_names_and_cut_lists(it):
    async def create_groups(numbers):
        async with it.redis.pipeline(transaction=False) as pipeline:
            for number in numbers:
                pipeline.xgroup_create("idle", f"group {number}", "0", mkstream=True)
            await pipeline.execute()

    await create_groups(range(141))
    await it.redis.xgroup_create(EVIL, EVIL, "0", mkstream=True)
    for _ in range(120):
        id_ = await it.redis.xadd(EVIL, {EVIL: EVIL})
    await it.redis.xreadgroup(EVIL, EVIL, {EVIL: ">"})
    (await it.api.post("apps/shop", json={"name": EVIL})).raise_for_status()
    async with it.redis.pubsub() as subscriber:
        await subscriber.psubscribe(*[EVIL + "*" * stars for stars in range(1, 61)])
        await subscriber.get_message(timeout=None)
        for address, text in {
            "groups": "143 groups.",
            f"groups?stream={EVIL}&group={EVIL}": "Showing the oldest 100 of 120.",
            f"channel?channel={EVIL}": "Showing 50 of 60.",
            f"message?channel={EVIL}&id={id_.decode()}": "Timeline",
            f"key?key={EVIL}": "Groups",
            "channels": "channels.",
            "clients": "60 subscriptions",
            "apps": "2 apps",
            "app?id=shop&part=setup": "Credentials",
            "app?id=shop&part=settings": "contains invisible characters",
        }.items():
            await it.open(address)
            await it.tab.until(f"{shows(text)} && {shows(ESCAPED)}")
            assert EVIL not in await it.tab.run("document.body.textContent"), address
    await it.open("groups")
    await it.tab.until("document.querySelectorAll('.groups .row').length === 143")
    await create_groups(range(141, 1000))
    await it.tab.until(shows("Showing 1,000 groups. There may be more"))


async def test_names_and_data_are_found_and_shown_as_they_are(tmp_path):
    async with console(tmp_path) as it:
        await search_history(it)
        await read_event_data(it)
        await read_names_and_cut_lists(it)
