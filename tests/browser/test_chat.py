"""The first minute, in a real browser: `riverbus dev`, two users on its chat page, and the node that the page names.

RIVERBUS_PICTURE=docs/images/chat.png keeps a picture of the page.
"""

from __future__ import annotations

import asyncio
import os
import re
import shlex
from pathlib import Path

import pytest

import riverbus
from tests.browser.accessibility import AXE, check_accessibility
from tests.browser.chromium import CHROMIUM, Tab, chromium
from tests.kit.processes import dev
from tests.runtime.pusher.edges import serving

PUSHER_JS = Path(__file__).parents[2] / ".venv-clients/node/node_modules/pusher-js/dist/web/pusher.js"
PICTURE = os.environ.get("RIVERBUS_PICTURE")

LINES = "[...document.querySelectorAll('#lines li:not(.news)')].map((line) => line.textContent)"
NEWS = "[...document.querySelectorAll('.news')].map((line) => line.textContent).join(';')"
IS_CONNECTED = "document.querySelector('#state:not(.away) b')?.textContent.startsWith('node')"
TALK = ["Hi Bob!", "Ann! Is this thing reliable?", "I have just killed our node.", "And?", "You tell me."]

# Two more ways to listen: they resolve when they are subscribed, and `heard` has what came.
EVENT_SOURCE = """new Promise((resolve) => {
  window.heard = []
  const source = new EventSource('/sse/app-key/news')
  source.onopen = resolve
  source.onmessage = ({ data }) => heard.push(data)
})"""
RESUMABLE = """import('/resume.js').then(({ resumable }) => new Promise((resolve) => {
  window.heard = []
  const options = { cluster: '-', wsHost: location.hostname, wsPort: location.port, forceTLS: false }
  const news = resumable(new Pusher('app-key', { ...options, enabledTransports: ['ws'] })).subscribe('news')
  news.bind('pusher:subscription_succeeded', resolve)
  news.bind('message', (data) => heard.push(String(data)))
}))"""

pytestmark = pytest.mark.needs(CHROMIUM, AXE, PUSHER_JS)


async def say(tab: Tab, text: str) -> None:
    await tab.run(f"document.getElementById('text').value = {text!r}; document.getElementById('form').requestSubmit()")


async def kill_node_of(tab: Tab) -> None:
    """As the page says."""
    program, *arguments = shlex.split(await tab.run("document.getElementById('kill').textContent"))
    assert await (await asyncio.create_subprocess_exec(program, *arguments)).wait() == 0


async def talk(ann: Tab, bob: Tab) -> None:
    said = []
    for number, text in enumerate(TALK):
        if number == 2:
            await kill_node_of(ann)
        await say((ann, bob)[number % 2], text)
        said.append(("Ann", "Bob")[number % 2] + text + "✓")
        for tab in (ann, bob):
            await tab.until(f"{LINES}.includes({said[-1]!r})")
    for tab in (ann, bob):
        await tab.until(IS_CONNECTED)
        assert await tab.run(LINES) == said
        assert tab.errors == []
    assert re.fullmatch(r"node \d is gone;now on node \d; 0 lost", await ann.run(NEWS))


async def test_two_users_talk_on_while_their_node_is_killed_and_other_listeners_miss_nothing(tmp_path: Path) -> None:
    with dev(tmp_path / "dev") as cluster:
        (url,) = [
            match[1] for line in cluster.lines if (match := re.fullmatch(r"chat  (http://\S+)  a demo chat: .*", line))
        ]
        redis = cluster.url
        async with (
            chromium(tmp_path / "profile") as browser,
            browser.tab(f"{url}/?name=Ann") as ann,
            browser.tab(f"{url}/?name=Bob") as bob,
            riverbus.connect(redis, deadline=30) as bus,
        ):
            for tab in (ann, bob):
                await tab.until(IS_CONNECTED)
            await ann.run(EVENT_SOURCE)
            await bob.run(await asyncio.to_thread(PUSHER_JS.read_text))
            await bob.run(RESUMABLE)
            await bus.publish("news", "1")
            await talk(ann, bob)
            for text in ("2", "3"):
                await bus.publish("news", text)
            for tab in (ann, bob):
                await tab.until("heard.length >= 3")
                assert await tab.run("heard") == ["1", "2", "3"]
            if PICTURE is not None:
                picture = await ann.picture()
                await asyncio.to_thread(Path(PICTURE).write_bytes, picture)


SPLIT_WORDS = r"""[...document.querySelectorAll('li, li b, code, code span')].flatMap((each) => [...each.childNodes])
  .flatMap((text) => [...(text.data ?? '').matchAll(/\S+/g)].filter((word) => {
    const range = new Range()
    range.setStart(text, word.index)
    range.setEnd(text, word.index + word[0].length)
    return range.getClientRects().length > 1
  }).map(String))"""
TOO_WIDE = """[...document.querySelectorAll('html, ol, aside, form, footer')]
  .filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.tagName)"""


async def test_the_chat_fits_a_phone_and_splits_only_words_longer_than_a_line(tmp_path: Path) -> None:
    async with serving() as front, chromium(tmp_path / "profile") as browser:
        for width in (375, 320):
            async with browser.tab(f"http://{front.address}/?name=Mississippi{width}", width, 600) as tab:
                await tab.until(IS_CONNECTED)
                for text in ("Internationalization notwithstanding, everything arrives.", "x" * 80, str(width)):
                    await say(tab, text)
                await tab.until(f"{LINES}.at(-1).endsWith('{width}✓')")
                (tmp_path / f"{width}.png").write_bytes(await tab.picture())
                assert await tab.run(TOO_WIDE) == []
                assert set(await tab.run(SPLIT_WORDS)) == {"x" * 80}
                await check_accessibility(tab)


async def test_a_browser_on_another_origin_connects_with_credentials_headers_and_a_subprotocol(tmp_path: Path) -> None:
    async with (
        serving() as site,
        serving() as bus,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://{site.address}/") as tab,
    ):
        await tab.until(IS_CONNECTED)
        stream = f"'http://{bus.address}/ws/sse/app-key/news'"
        for source in (
            f"new EventSource({stream}, {{ withCredentials: true }})",
            f"new WebSocket('ws://{bus.address}/app/app-key', 'pusher-channels-protocol-7')",
        ):
            opening = f"new Promise((done) => Object.assign({source}, {{ onopen: done, onerror: done }}))"
            assert await tab.run(f"{opening}.then((event) => event.type)") == "open"
        assert await tab.run(f"fetch({stream}, {{ headers: {{ 'Last-Event-ID': '0-0' }} }}).then((got) => got.ok)")
