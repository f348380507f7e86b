"""What the console and `riverbus doctor` say of real edges."""

from __future__ import annotations

import httpx2
import pytest

from riverbus.cli import admin_client
from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_console import click, shows
from tests.kit.edges import with_edges

pytestmark = pytest.mark.needs(CHROMIUM)


async def test_a_killed_edge_is_reported_a_stopped_one_is_not_and_their_drops_count(tmp_path):
    async with with_edges(tmp_path, nodes=1, edges=2) as (cluster, (stopped, killed)):
        [node] = cluster.nodes
        async with httpx2.AsyncClient(trust_env=False) as backend:
            unsigned = await backend.get(f"http://127.0.0.1:{stopped.http_port}/apps/1/channels")
            assert unsigned.status_code == 401
        assert await stopped.stop() == 0
        await killed.kill()
        url = f"http://127.0.0.1:{node.admin_port}/"
        async with chromium(tmp_path / "profile") as browser, browser.tab(url, 1280) as tab:
            await tab.until(shows(f":{killed.resp_port} is lost."))
            await tab.until(shows("applying", ".headroom"))
            await tab.run(click("Show all limits"))
            await tab.until(shows("ACL users", ".headroom"))
            await tab.run(click("Drops", "nav"))
            await tab.until(f"{shows('were not authorized')} && {shows('edges of node 1: 1')}")
            assert tab.errors == []
        findings = admin_client.ask(node.data, "/api/doctor")[1]["findings"]
        [what] = [each["what"] for each in findings if each["trouble"].startswith("edge")]
        assert f":{killed.resp_port} disconnected unexpectedly from node 1" in what
