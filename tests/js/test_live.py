"""`live`, `useLive`, and the auth requests of `resumable`. Most cases are in live/."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from tests.browser.chromium import CHROMIUM, chromium
from tests.js.test_package import CONFIG, INSTALLED, SECRET, run
from tests.js.test_react import serving
from tests.kit.cluster import running
from tests.kit.js import MODULES, link_modules

pytestmark = [pytest.mark.needs("node"), pytest.mark.timeout(180)]

NODE = "node", "--experimental-eventsource", "--test-reporter=tap"
ROW = json.dumps({"event": "add", "data": {}, "outbox_row": "1:1:shop"})
FROM_NODE = """import(new URL('/live.js', url)).then(({ live }) =>
  new Promise((show) => live({ url }, 'a', { load: () => 'loaded', show })))"""


def make_project(tmp_path, modules=MODULES):
    project = shutil.copytree(Path(__file__).with_name("live"), tmp_path / "project")
    link_modules(project, modules)
    return project


def test_loads_and_events_are_joined_in_virtual_time(tmp_path):
    assert "# pass 14\n" in run(make_project(tmp_path), *NODE, "in_virtual_time.mjs")


@pytest.mark.needs(MODULES / "pusher-js")
def test_a_gap_that_no_handler_receives_is_thrown(tmp_path):
    assert "# pass 14\n" in run(make_project(tmp_path), *NODE, "unhandled_gaps.mjs")


@pytest.mark.needs(MODULES / "pusher-js")
async def test_a_page_gets_each_encrypted_event_or_a_gap_when_the_key_changes(tmp_path):
    async with running(tmp_path, count=1, config=CONFIG) as cluster:
        arguments = "encrypted_keys.mjs", str(cluster.nodes[0].http_port), SECRET
        assert "# pass 8\n" in await asyncio.to_thread(run, make_project(tmp_path), *NODE, *arguments)


@pytest.mark.needs(MODULES / "pusher-js")
def test_only_silent_nodes_are_left_in_virtual_time(tmp_path):
    assert "# pass 55\n" in run(make_project(tmp_path), *NODE, "silence_in_virtual_time.mjs")


@pytest.mark.needs(MODULES / "pusher-js")
async def test_pusher_js_echo_and_event_sources_at_a_node(tmp_path):
    async with running(tmp_path, count=1, config=CONFIG) as cluster:
        ports = str(cluster.nodes[0].http_port), str(cluster.nodes[0].resp_port)
        report = await asyncio.to_thread(run, make_project(tmp_path), *NODE, "at_node.mjs", *ports, SECRET)
        assert "# pass 25\n" in report


@pytest.mark.needs(CHROMIUM, INSTALLED / "react")
async def test_the_hook_follows_its_channel_with_the_latest_functions(tmp_path):
    async def probe(channel, label, uses_pusher):
        await tab.run(f"probe({json.dumps({'channel': channel, 'label': label, 'usesPusher': uses_pusher})})")

    async def shows(state):
        await tab.until(f"shown.isCurrent && shown.state === {state!r}")

    project = make_project(tmp_path, INSTALLED)
    (project / ".env").write_text("NODE_ENV=development")  # only then does strict mode repeat effects
    await asyncio.to_thread(run, project, "node", "node_modules/vite/bin/vite.js", "build")
    with serving(project / "dist") as url:
        async with (
            running(tmp_path, count=1, config=CONFIG) as cluster,
            cluster.connect() as bus,
            chromium(tmp_path / "profile") as browser,
            browser.tab(f"{url}?{cluster.nodes[0].http_port}") as tab,
        ):
            await tab.until("'probe' in window")
            for uses_pusher in (True, False):
                await probe("a", "old", uses_pusher)
                await shows("a old")
                await probe("a", "new", uses_pusher)
                await bus.publish("1:a", ROW.encode())
                await shows("a old +new")
                await tab.run("dispatchEvent(new Event('offline'))")
                await tab.until("renders.findLast((each) => !each.isCurrent).state === 'a old +new'")
                await tab.run("shown.reload()")
                await shows("a new")
                await probe("b", "new", uses_pusher)
                await shows("b new")
                await probe("b", "restored", uses_pusher)
                await bus.publish("1:riverbus-outbox", b'{"event": "riverbus:reset", "data": {}}')
                await shows("b restored")
                assert await tab.run("pusher.allChannels().length") == (2 if uses_pusher else 0)
                await probe(None, "new", uses_pusher)
            assert await tab.run("renders.every(({ channel, state }) => !state || state[0] === channel)")
            assert await tab.run(FROM_NODE) == "loaded"
            assert tab.errors == []
