"""Our JavaScript clients leave a frozen node without the help of a proxy. With `-s`, pytest shows how soon."""

import asyncio
import time

import pytest

import riverbus
from tests.browser.chromium import CHROMIUM, chromium
from tests.js.test_live import NODE, make_project
from tests.js.test_package import CONFIG, SECRET, run
from tests.kit.cluster import running
from tests.kit.deadlines import deadline
from tests.kit.js import MODULES
from tests.kit.tcp_proxy import tcp_proxy

pytestmark = [pytest.mark.full, pytest.mark.needs("node", MODULES / "pusher-js"), pytest.mark.timeout(180)]

SUBSCRIBE = """import('/resume.js').then(({ resumable }) => {
  const address = { cluster: '-', wsHost: location.hostname, wsPort: location.port, forceTLS: false }
  window.attempts = 0
  Pusher.log = (line) => line.includes('Connecting') && attempts++
  window.pusher = resumable(new Pusher('app-key', { ...address, enabledTransports: ['ws'] }))
  window.got = []
  pusher.subscribe('news').bind('message', (text) => got.push(text))
})"""


async def follower_and_leader(cluster):
    leader = await cluster.busiest_leader()
    return next(node for node in cluster.nodes if node is not leader), leader


async def test_each_client_leaves_a_frozen_node_and_misses_nothing(tmp_path):
    async with running(tmp_path, config=CONFIG) as cluster:
        frozen, healthy = await follower_and_leader(cluster)
        arguments = map(str, (frozen.http_port, frozen.process.pid, healthy.http_port, SECRET))
        try:
            report = await asyncio.to_thread(run, make_project(tmp_path), *NODE, "frozen_node.mjs", *arguments)
        finally:
            frozen.resume()
        print(report)
        assert len(report.splitlines()) == 18


@pytest.mark.needs(CHROMIUM)
async def test_chromium_leaves_a_frozen_node_that_also_accepts_its_next_attempt(tmp_path):
    async with running(tmp_path) as cluster, chromium(tmp_path / "profile") as browser:
        frozen, healthy = await follower_and_leader(cluster)
        with tcp_proxy(frozen.http_port) as balancer:
            async with (
                browser.tab(f"http://127.0.0.1:{balancer.port}/") as tab,  # the demo chat, which has its own socket
                riverbus.connect(f"redis://127.0.0.1:{healthy.resp_port}") as bus,
            ):
                await tab.until(f"document.body?.innerText.includes('You are on node {frozen.id}')")
                await tab.run((MODULES / "pusher-js/dist/web/pusher.js").read_text() + ";0")
                await tab.run(SUBSCRIBE)
                await tab.until("pusher.channel('news').subscribed")
                frozen.pause()
                frozen_at = time.monotonic()
                await bus.publish("news", "missed")
                await tab.until("attempts > 2", deadline(15))  # the second one has reached the frozen node
                balancer.point_at(healthy.http_port)
                await tab.until("got.length > 0", deadline(15))
                print(f"{time.monotonic() - frozen_at:.1f} s: Chromium, with further attempts at the frozen node")
                assert await tab.run("got") == ["missed"]
                await tab.until(f"document.body?.innerText.includes('You are on node {healthy.id}')")
                frozen.resume()
