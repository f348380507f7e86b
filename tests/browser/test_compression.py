"""pusher-js in a real browser, at a node with `http.compression`."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from riverbus.contrib.pusher import App
from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_chat import PUSHER_JS
from tests.kit.cluster import KEEP_EVERYTHING, running

pytestmark = pytest.mark.needs(CHROMIUM, PUSHER_JS)

APP = App("app-key", "app-secret", prefix="")
LONG = "größe 🙂 " * 300
# Two connections join a private channel. The test gives them their signatures, by `answers`.
OPEN = """window.heard = [[], []]; window.answers = []
window.pushers = heard.map((list, at) => {
  const customHandler = (_, done) => { answers[at] = (signed) => done(null, signed) }
  const address = { wsHost: location.hostname, wsPort: location.port, forceTLS: false, enabledTransports: ['ws'] }
  const pusher = new Pusher('app-key', { cluster: '-', ...address, channelAuthorization: { customHandler } })
  pusher.subscribe('private-room').bind_global((name, data) => name.startsWith('pusher') || list.push(data.text))
  return pusher
}); 0"""


async def test_pusher_js_sends_and_gets_compressed_events(tmp_path: Path) -> None:
    async with (
        running(tmp_path, 1, config=f"{KEEP_EVERYTHING}\n[http]\ncompression = true\n") as cluster,
        cluster.connect() as bus,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://127.0.0.1:{cluster.nodes[0].http_port}/up") as tab,
    ):
        await tab.until("location.pathname === '/up' && document.readyState === 'complete'")
        await tab.run(await asyncio.to_thread(PUSHER_JS.read_text) + "\n;0")
        await tab.run(OPEN)
        await tab.until("0 in answers && 1 in answers")
        sockets = await tab.run("pushers.map((pusher) => pusher.connection.socket_id)")
        for at, socket in enumerate(sockets):
            await tab.run(f"answers[{at}]({json.dumps(APP.authorize(socket, 'private-room'))})")
        await tab.until("pushers.every((pusher) => pusher.channel('private-room').subscribed)")
        for extensions in await tab.run("pushers.map((it) => it.connection.connection.transport.socket.extensions)"):
            assert extensions.startswith("permessage-deflate")

        # Were a context kept, the second message would refer to the first.
        for number in (1, 2):
            await tab.run(f"pushers[0].channel('private-room').trigger('client-a', {{ text: '{LONG}{number}' }})")
        await tab.until("heard[1].length === 2")
        await APP.trigger(bus, "private-room", "b", {"text": f"{LONG}3"}, socket_id=sockets[1])
        for text in ("short", f"{LONG}4"):
            await APP.trigger(bus, "private-room", "b", {"text": text})
        await tab.until("heard.every((list) => list.at(-1)?.endsWith('4'))")
        last = ["short", f"{LONG}4"]
        assert await tab.run("heard") == [[f"{LONG}3", *last], [f"{LONG}1", f"{LONG}2", *last]]
        assert tab.errors == []
        traffic = (await cluster.nodes[0].status())["apps"]["1"]
        assert max(traffic["sent_bytes"], traffic["received_bytes"]) < len(LONG)
