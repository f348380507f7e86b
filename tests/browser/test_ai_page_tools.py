"""The tools of a page with useConversation in React's StrictMode, across reloads and in a hidden tab."""

import shutil
from pathlib import Path

import pytest

from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_retried_jobs import started
from tests.browser.test_streams import reload
from tests.js.test_package import CONFIG, SECRET
from tests.kit.cluster import running
from tests.kit.js import CHAT_MODULES, NODE, link_modules
from tests.kit.ports import free_ports
from tests.kit.proxies import is_listening
from tests.kit.waiting import until

pytestmark = [pytest.mark.needs(CHROMIUM, NODE, CHAT_MODULES), pytest.mark.timeout(180)]

SHOWN = "document.querySelector('p')?.textContent.endsWith(%r)"


async def ask(tab, chat):
    await tab.until(f"window.{chat}?.isLoading === false")
    await tab.run(f"void {chat}.sendMessage({{ text: 'q' }})")


async def finish(tab, chat, project):
    """Lets the model go on only when the page is at the end of its stream."""
    for step, text in enumerate(["0", "0x1", "0x1x2"]):
        if not (project / f"{chat}-{step}").exists():
            await tab.until(SHOWN % f"|q|{text}")
            (project / f"{chat}-{step}").touch()
    await tab.until(SHOWN % "ready|q|0x1x2")
    assert await tab.run(f"sessionStorage.{chat}") == "c0 c1 "
    assert tab.errors == []


async def a_reload_before_a_tool(browser, url, project):
    async with browser.tab(f"{url}?before") as tab:
        await ask(tab, "before")
        await tab.until(SHOWN % "streaming|q|0")
        await reload(tab)
        await finish(tab, "before", project)


async def a_reload_during_a_tool(browser, url, project):
    async with browser.tab(f"{url}?during") as tab:
        await ask(tab, "during")
        await tab.run("window.toolHangs = true")
        (project / "during-0").touch()
        await tab.until("sessionStorage.during === 'c0 '")
        await reload(tab)
        await tab.until("window.during?.unfinishedCalls.length === 1")
        await tab.run("during.addToolOutput({ tool: 'place', toolCallId: 'c0', output: 'x' })")
        await finish(tab, "during", project)


async def a_hidden_tab(browser, url, project, chats):
    """A browser may delay such a tab's timers by a minute. Here they never fire."""
    async with browser.tab(f"{url}?{','.join(chats)}") as tab:
        await tab.until(SHOWN % "ready")
        async with browser.tab("about:blank") as other:
            await other.do("Page.bringToFront")
            await tab.until("document.hidden")
            await tab.run("void (window.setTimeout = () => 0)")
            await ask(tab, chats[0])
            await finish(tab, chats[0], project)
            assert await tab.run("document.hidden")


async def test_each_call_runs_once(tmp_path):
    project = shutil.copytree(Path(__file__).with_name("page_tools"), tmp_path / "project")
    link_modules(project, CHAT_MODULES)
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}/"
    async with running(tmp_path, count=1, config=CONFIG) as cluster, chromium(tmp_path / "profile") as browser:
        streams = f"http://127.0.0.1:{cluster.nodes[0].http_port}/streams/app-key"
        async with started(project, NODE, "backend.mjs", port, streams, SECRET):
            await until(lambda: is_listening(port), "the backend listens", 60)
            await a_reload_before_a_tool(browser, url, project)
            await a_reload_during_a_tool(browser, url, project)
            await a_hidden_tab(browser, url, project, ["alone"])
            await a_hidden_tab(browser, url, project, ["batched", "second", "third"])
