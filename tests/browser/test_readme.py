"""The README's backend and its page, in a real browser. Only the ports are changed."""

from __future__ import annotations

import asyncio
import re
import runpy
import socket

import pytest
import uvicorn

from tests.browser.chromium import CHROMIUM, chromium
from tests.docs.guides import block
from tests.kit.cluster import running

pytestmark = pytest.mark.needs(CHROMIUM)
TEXT = "<b>Grüße</b> & 1+1"


def shows(text):
    return f"window.log?.textContent === {text!r}"


async def test_two_tabs_miss_no_line_while_their_node_is_killed(tmp_path):
    async with running(tmp_path, count=3) as cluster, chromium(tmp_path / "profile") as browser:
        source = block("README", "FastAPI()").replace(":6001/", f":{cluster.nodes[0].http_port}/")
        (tmp_path / "main.py").write_text(re.sub(r'redis://[^"]+', cluster.url, source))
        backend = runpy.run_path(str(tmp_path / "main.py"))
        listener = socket.create_server(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = uvicorn.Server(uvicorn.Config(backend["app"], ws="none", log_config=None))
        serving = asyncio.create_task(server.serve([listener]))
        try:
            async with backend["bus"], browser.tab(url) as first:
                await first.until(f"{shows('')} && document.readyState === 'complete'")
                await first.run("document.querySelector('input').focus()")
                await first.do("Input.insertText", text=TEXT)
                await first.do("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r")
                await first.until(shows(f"{TEXT}\n"))
                async with browser.tab(url) as second:
                    await second.until(shows(f"{TEXT}\n"))
                    await cluster.nodes[0].kill()
                    assert await second.run("say('hello').then(({ ok }) => ok)")
                    await cluster.nodes[0].start()
                    for tab in (first, second):
                        await tab.until(shows(f"{TEXT}\nhello\n"))
                        assert tab.errors == []
        finally:
            server.should_exit = True
            await serving
