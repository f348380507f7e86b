"""A file of `riverbus trace` in a viewer that others have made."""

from __future__ import annotations

import shutil
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.browser.chromium import CHROMIUM, chromium
from tests.clients.test_applications import INSTALLED
from tests.kit.processes import node, riverbus

VIEWER = INSTALLED / "node/node_modules/speedscope/dist/release"

pytestmark = pytest.mark.needs(CHROMIUM, VIEWER)


async def test_speedscope_opens_a_trace(tmp_path: Path) -> None:
    site = shutil.copytree(VIEWER, tmp_path / "site")
    with node(tmp_path / "data"):
        riverbus("trace", "--seconds", "0.3", "-o", str(site / "trace.json"), "--data", str(tmp_path / "data"))

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            address = f"http://127.0.0.1:{server.server_port}"
            async with (
                chromium(tmp_path / "profile") as browser,
                browser.tab(f"{address}/index.html#profileURL={address}/trace.json") as tab,
            ):
                await tab.until("document.body?.innerText.includes('event loop')")
                assert not tab.errors
        finally:
            server.shutdown()
