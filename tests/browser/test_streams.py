"""Streams in a real browser: the example, the guide's `EventSource` and proxy, the demo, and content that could run."""

from __future__ import annotations

import asyncio
import re
import signal
from pathlib import Path

import pytest

from examples.answer_fastapi import CANNED
from riverbus.contrib.pusher import App
from riverbus.runtime.pusher.demo_answer import TEXT
from tests.browser.accessibility import AXE, check_accessibility
from tests.browser.chromium import CHROMIUM, Tab, chromium
from tests.browser.test_chat import kill_node_of
from tests.docs.guides import block
from tests.kit.cluster import Cluster, Node, running
from tests.kit.ports import free_ports
from tests.kit.processes import dev
from tests.kit.proxies import TLS_SAMPLES, http_proxy
from tests.kit.waiting import until
from tests.python_client.test_examples import started, until_it_serves
from tests.runtime.pusher.edges import serving

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

SHOWN = "document.querySelector('p')?.textContent"
DEMO_TEXT = """[...document.getElementById('answer')?.childNodes ?? []].map((node) => node.data ?? '').join('')"""
DEMO_STATE = "document.getElementById('state').textContent"
AROUND = "const output = new DocumentFragment(); const reader = { output }; readers.push(reader); LISTING"
READERS = 8  # more than a browser would connect by HTTP/1.1
SCRIPT = "localStorage.ran = 1"
HOSTILE = {
    "text/html": f"<script>{SCRIPT}</script>",
    "image/svg+xml": f"<svg xmlns='http://www.w3.org/2000/svg'><script>{SCRIPT}</script></svg>",
    "text/javascript": SCRIPT,
}
# Each way to run what a URL has. It resolves when all have ended, or have had their time.
EMBED = """(url) => Promise.all([
  ...['script', 'iframe', 'object', 'embed'].map((tag) => new Promise((done) => {
    const key = tag === 'object' ? 'data' : 'src'
    document.body.append(Object.assign(document.createElement(tag), { [key]: url, onload: done, onerror: done }))
    setTimeout(done, 500)
  })),
  import(url).catch(() => {}),
]).then(() => localStorage.ran ?? null)"""


async def reload(tab: Tab) -> None:
    await tab.run("window.isOld = true")
    await tab.do("Page.reload")
    await tab.until("!window.isOld")


async def only_node_with_readers(cluster: Cluster) -> Node | None:
    nodes = [node for node in cluster.nodes if (await node.status())["apps"]["1"]["connected"]]
    return nodes[0] if len(nodes) == 1 else None


async def test_a_reload_and_a_killed_node_in_the_middle_of_an_answer_leave_the_same_text(tmp_path: Path) -> None:
    """The example shows it, and so does the guide's `EventSource`, with and without its call of `close`."""
    whole = f"What if I reload?\n\n{' '.join(CANNED.split())} "
    [port] = free_ports(1)
    async with (
        running(tmp_path) as cluster,
        http_proxy(TLS_SAMPLES["haproxy"], tmp_path, [node.http_port for node in cluster.nodes]) as front,
        started("answer_fastapi", RIVERBUS_URL=cluster.url, RIVERBUS_HTTP_URL=front.url, PORT=str(port)) as backend,
        chromium(tmp_path / "profile") as browser,
    ):
        await until_it_serves(backend)
        async with browser.tab(f"http://127.0.0.1:{port}/") as tab:
            await tab.do("Security.setIgnoreCertificateErrors", ignore=True)
            await tab.until("document.querySelector('form')?.onsubmit != null")
            await tab.run("document.querySelector('form').requestSubmit()")
            await tab.until(f"{SHOWN}?.length > 40")
            await reload(tab)
            await tab.until(f"{SHOWN}?.length > 100")
            backend.send_signal(signal.SIGSTOP)  # on a slow machine, the answer would end before the kill
            victim = await until(lambda: only_node_with_readers(cluster), "the reader from before the reload is gone")

            name = "answers/" + (await tab.run("location.search")).removeprefix("?answer=")
            token = App("app-key", "app-secret", prefix="").token(read=[name])
            closing = (
                block("browser-streams", "new EventSource")
                .replace("http://127.0.0.1:6001", front.url)
                .replace("runs/7", name)
                .replace("new EventSource", "reader.source = new EventSource")
            )
            await tab.run("window.readers = []")
            for listing in (closing, closing.replace("source.close()", "source.onerror = null")) * (READERS // 2):
                await tab.run(f"{{ const token = '{token}'; {AROUND.replace('LISTING', listing)} }}")
            await tab.until("readers.every(({ output }) => output.textContent)")
            backend.send_signal(signal.SIGCONT)
            await victim.kill()
            assert len(await tab.run(SHOWN)) < len(whole) - 20

            await tab.until("document.querySelector('small').textContent === 'Done.'", 40)
            await tab.until("readers.every(({ source }) => source.readyState === source.CLOSED)")
            assert await tab.run(f"[{SHOWN}, ...readers.map(({{ output }}) => output.textContent)]") == [whole] * (
                1 + READERS
            )
            assert tab.errors == []
    logged = (tmp_path / "output.log").read_text()
    assert f"GET /streams/app-key/{name} 200" in logged
    assert token not in logged


async def test_html_svg_and_javascript_in_a_stream_do_not_run(tmp_path: Path) -> None:
    async with (
        serving() as front,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://{front.address}/up") as tab,
    ):
        await tab.do("Browser.setDownloadBehavior", behavior="deny")
        await tab.until("location.pathname === '/up' && document.readyState === 'complete'")
        for number, (content_type, text) in enumerate(HOSTILE.items()):
            url = f"http://{front.address}/streams/app-key/{number}"
            (await front.client.put(url, content=text, headers={"content-type": content_type})).raise_for_status()
            assert await tab.run(f"fetch('{url}').then((answer) => answer.text())") == text
            assert await tab.run(f"({EMBED})('{url}')") is None
            assert (await tab.do("Page.navigate", url=url))["errorText"] == "net::ERR_ABORTED"  # it is a download
            assert await tab.run("[location.pathname, localStorage.length]") == ["/up", 0]
            # The same bytes do run without the node's headers.
            blob = f"URL.createObjectURL(new Blob([{text!r}], {{ type: '{content_type}' }}))"
            await tab.run(f"({EMBED})({blob})")
            await tab.until("localStorage.ran")
            await tab.run("document.body.replaceChildren(); localStorage.clear()")


async def test_the_demo_goes_on_after_a_reload_and_fits_a_phone(tmp_path: Path) -> None:
    async with (
        serving() as front,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://{front.address}/", 320, 600) as tab,
    ):
        await tab.until("document.querySelector('header a') !== null")
        await tab.run("document.querySelector('header a').click()")
        await tab.until(f"{DEMO_TEXT}.length > 20")
        before, address = await tab.run(f"[{DEMO_TEXT}, location.href]")
        await reload(tab)
        await tab.until(f"{DEMO_TEXT}.length > {len(before) + 20}")
        assert TEXT.startswith(await tab.run(DEMO_TEXT))
        assert await tab.run("location.href") == address
        too_wide = "[...document.querySelectorAll('html, main, aside')].some((it) => it.scrollWidth > it.clientWidth)"
        assert not await tab.run(too_wide)
        await check_accessibility(tab)
        assert tab.errors == []


@pytest.mark.variation
async def test_the_demo_of_riverbus_dev_is_whole_after_its_writer_is_killed(tmp_path: Path) -> None:
    with dev(tmp_path / "dev") as cluster:
        [url] = re.findall(r"^answer  (http://\S+)", "\n".join(cluster.lines), re.M)
        async with chromium(tmp_path / "profile") as browser, browser.tab(url, 1100, 640) as tab:
            await tab.until(f"{DEMO_TEXT}.length > 100")
            await reload(tab)
            await tab.until(f"{DEMO_TEXT}.length > 400")
            await kill_node_of(tab)
            await tab.until(f"{DEMO_STATE}.startsWith('Complete')", 60)
            await asyncio.to_thread((tmp_path / "answer.png").write_bytes, await tab.picture())
            assert await tab.run(DEMO_TEXT) == TEXT
            assert await tab.run(DEMO_STATE) == f"Complete. {len(TEXT.split())} words, 0 missing, 0 twice"
            assert re.fullmatch(
                r"node \d takes over", await tab.run("[...document.querySelectorAll('small')].at(-1).textContent")
            )
            assert tab.errors == []
