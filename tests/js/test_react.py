"""riverbus/react in Chromium, in strict mode, with the tokens of an identity provider. The site is in react/."""

import asyncio
import json
import shutil
import threading
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from riverbus import Bus
from tests.browser.chromium import CHROMIUM, Tab, chromium
from tests.docs.guides import block
from tests.js.relay import counting_relay
from tests.js.test_package import APP, CONFIG, INSTALLED, run
from tests.kit.cluster import running
from tests.kit.deadlines import within
from tests.kit.identity_provider import IdentityProvider, identity_provider, needs_provider
from tests.kit.js import link_modules
from tests.kit.waiting import until

pytestmark = [needs_provider, pytest.mark.needs(CHROMIUM, INSTALLED / "react"), pytest.mark.timeout(180)]

CHANNEL = "private-chat.ann"
RIGHTS = {"read": ["{sub}/*"], "write": ["{sub}/answer"], "subscribe": ["private-chat.{sub}"]}
LINES = "[...document.querySelectorAll('li')].map((line) => line.textContent)"
OPEN_REQUESTS = "requests.filter((signal) => !signal.aborted).length"
MANY = 20_000


@dataclass
class Site:
    tab: Tab
    bus: Bus
    bus_url: str
    provider: IdentityProvider
    token: str

    def writer(self, name, **options):
        return APP.stream(self.bus, f"ann/{name}").writer(**options)

    async def probe(self, name, **props):
        url = name and f"{self.bus_url}/streams/app-key/ann/{name}"
        await self.tab.run(f"probe({json.dumps({'url': url, 'token': self.token, **props})})")

    async def has(self, state, messages):
        await self.tab.until(f"answer.state === {state!r} && answer.messages.join('') === {messages!r}")

    async def shows(self, state, text):
        await self.tab.until(f"document.querySelector('article.{state} p')?.textContent === {text!r}")


@contextmanager
def serving(folder):
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


async def say(bus, *texts):
    for text in texts:
        await APP.trigger(bus, CHANNEL, "say", {"text": text})


async def the_page_goes_on_from_the_history_that_the_server_has_rendered(site, props):
    assert await site.tab.run(LINES) == ["two", "<b>three"]
    await site.shows("waiting", "")
    await say(site.bus, "before hydration")
    await APP.stream(site.bus, "ann/answer").create()
    await site.tab.run(f"hydrate({props}, {site.token!r})")
    await site.tab.until(f"{LINES}.includes('before hydration')")
    await say(site.bus, "live")
    await site.tab.until(f"{LINES}.includes('live')")
    assert await site.tab.run(LINES) == ["two", "<b>three", "before hydration", "live"]


async def a_repeated_job_replaces_the_answer_and_the_button_stops_it(site):
    with suppress(LookupError):
        async with site.writer("answer", retry_within=600) as answer:
            await answer.append({"text": "Good"})
            await site.shows("streaming", "Good")
            raise LookupError
    async with site.writer("answer", again="restart") as answer, within(60):
        await answer.append({"text": "Hel"})
        await site.shows("streaming", "Hel")
        await site.tab.run("document.querySelector('button').click()")
        assert await answer.wait_stopped()
    await site.shows("stopped", "Hel")


async def renders_cost_no_request_and_a_hidden_component_continues(site):
    await site.probe(None)
    await site.has("idle", "")
    async with site.writer("first") as answer:
        for count, letter in enumerate("abc", 1):
            await answer.write(letter)
            await site.probe("first")
            await site.has("streaming", "abc"[:count])
        assert await site.tab.run("new Set(requests).size") == 1
        assert await site.tab.run("answer.stop()") is False
        await site.tab.until("answer.stopError?.status === 403")
        await site.probe("first", mode="hidden")
        await site.tab.until(f"{OPEN_REQUESTS} === 0")
        await answer.write("d")
        await site.probe("first", isOffline=True)
        await site.has("reconnecting", "abc")
        await site.probe("first")
        await site.has("streaming", "abcd")
    await site.has("complete", "abcd")


async def another_url_begins_empty_and_many_messages_share_a_render(site):
    async with site.writer("long") as answer:
        await answer.pipe(range(MANY))
    await site.tab.run("renders.length = 0")
    await site.probe("long")
    await site.tab.until("answer.state === 'complete'")
    assert await site.tab.run("answer.messages") == list(range(MANY))
    lengths = await site.tab.run("renders.map(({ messages }) => messages.length)")
    assert lengths[0] == 0
    assert len(lengths) < MANY / 100


async def a_new_token_and_a_restart_overcome_errors(site):
    with suppress(LookupError):
        async with site.writer("failing") as answer:
            await answer.write("a")
            raise LookupError
    await site.probe("failing", isFixed=True, token=site.provider.token("bob"))
    await site.tab.until("answer.state === 'error' && answer.error.status === 403")
    await site.probe("failing", isFixed=True)
    await site.has("failed", "a")
    async with site.writer("failing", again="restart") as answer:
        await answer.write("b")
    await site.tab.run("answer.restart()")
    await site.has("complete", "b")
    assert await site.tab.run("[answer.attempt, answer.error]") == [2, None]


async def ten_live_and_twenty_finished_answers_share_two_connections(site):
    live, finished = [f"live{n}" for n in range(10)], [f"finished{n}" for n in range(20)]

    async def show(names):
        url = f"{relay.url}/streams/app-key/ann/"
        items = [{"name": name, "url": url + name, "token": tokens[name]} for name in names]
        await site.tab.run(f"list({json.dumps(items)})")

    async def have(names, state, text):
        is_right = f"answers[name].state === {state!r} && answers[name].messages.join('') === name + {text!r}"
        await site.tab.until(f"{names}.every((name) => {is_right})")

    tokens = {name: APP.token(read=f"ann/{name}", stop=f"ann/{name}") for name in live + finished}
    tokens["refused"] = APP.token(read="other")
    for name in finished:
        async with site.writer(name) as answer:
            await answer.append(name)
    async with counting_relay(site.bus_url) as relay, AsyncExitStack() as stack:
        writers = [await stack.enter_async_context(site.writer(name)) for name in live]
        await asyncio.gather(*(writer.write(name) for writer, name in zip(writers, live, strict=True)))
        await show(live[:2])
        await until(lambda: sum(b"live=sse" in line for line in relay.requests if line[:3] == b"GET") == 2, "events")
        await show(live)
        await have(live, "streaming", "")
        await show([*finished, *live, "refused"])
        await have(finished, "complete", "")
        await site.tab.until("answers.refused.error?.status === 403")
        await asyncio.gather(*(writer.write("!") for writer in writers))
        await have(live, "streaming", "!")
        assert len(relay.busy) <= 2
        assert not [line for line in relay.requests if b"finished" in line]

        assert await site.tab.run("answers.live9.stop()") is True
        await have(live[9:], "stopped", "!")
        assert len(relay.busy) <= 2
        await stack.aclose()
        await have(live[:9], "complete", "!")


async def a_ban_and_unmounting_end_the_reading(site):
    async with site.writer("last") as answer:
        await answer.write("a")
        await site.probe("last")
        await site.has("streaming", "a")
        assert await APP.terminate_connections(site.bus_url, "ann") == {}
        await answer.write("b")
        await site.has("error", "a")
        assert await site.tab.run("[answer.error.code, answer.error.status]") == ["refused", 401]
        assert "revoked" in await site.tab.run("answer.error.message")
        await site.tab.until("pusher.connection.state === 'disconnected'")

        await site.probe("last", isFixed=True, token=APP.token(read="ann/last"))
        await site.has("streaming", "ab")
        await site.tab.run("unmount()")
        assert await site.tab.run(OPEN_REQUESTS) == 0


async def test_a_page_shows_history_and_answers_with_a_providers_token(tmp_path):
    project = shutil.copytree(Path(__file__).with_name("react"), tmp_path / "project")
    link_modules(project, INSTALLED)
    (project / "answer.jsx").write_text(block("javascript", "useAnswer"))
    with identity_provider() as provider, serving(project / "site") as url:
        config = CONFIG + provider.config(**RIGHTS)
        async with running(tmp_path, count=1, config=config) as cluster, cluster.connect() as bus:
            bus_url = f"http://127.0.0.1:{cluster.nodes[0].http_port}"
            await say(bus, "one", "two", "<b>three")
            history = await APP.history(bus_url, CHANNEL, limit=2)
            answer_url = f"{bus_url}/streams/app-key/ann/answer"
            props = json.dumps({"channel": CHANNEL, "history": history, "answerUrl": answer_url})
            await asyncio.to_thread(run, project, "node", "render.mjs", props)
            async with chromium(tmp_path / "profile") as browser, browser.tab(url) as tab:
                await tab.until("'hydrate' in window")
                site = Site(tab, bus, bus_url, provider, provider.token("ann"))
                await the_page_goes_on_from_the_history_that_the_server_has_rendered(site, props)
                await a_repeated_job_replaces_the_answer_and_the_button_stops_it(site)
                await renders_cost_no_request_and_a_hidden_component_continues(site)
                await another_url_begins_empty_and_many_messages_share_a_render(site)
                await a_new_token_and_a_restart_overcome_errors(site)
                await ten_live_and_twenty_finished_answers_share_two_connections(site)
                await a_ban_and_unmounting_end_the_reading(site)
                assert tab.errors == []
