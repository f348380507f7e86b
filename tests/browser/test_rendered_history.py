"""A backend reads history as the guide shows, and the page goes on from its `last_id`: with Echo and an EventSource."""

import asyncio
import json

import pytest

from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_tokens import APP, ECHO_JS, PUSHER_JS, token_backend
from tests.clients.test_pages import INSTALLED
from tests.docs.guides import block
from tests.kit.edges import with_edges

pytestmark = pytest.mark.needs(CHROMIUM, "node", PUSHER_JS, ECHO_JS)

BACKEND = """import Pusher from "pusher";
const pusher = new Pusher({ appId: "1", key: "app-key", secret: "app-secret", host: "127.0.0.1", port: %d });
%s
console.log(JSON.stringify([items.map((item) => JSON.parse(item.message.data)), last_id]));"""
RESUME = """async (since) => {
  const { resumable, withHistory } = await import('/resume.js')
  const address = { wsHost: location.hostname, wsPort: location.port, forceTLS: false, enabledTransports: ['ws'] }
  const echo = new (Echo.default ?? Echo)({ broadcaster: 'pusher', key: 'app-key', cluster: '-', ...address })
  resumable(echo.connector.pusher)
  const [byEcho, bySource] = (heard[since] = [[], []])
  withHistory(echo.channel('chat'), { since })
    .listen('.number', (number) => byEcho.push(number))
    .listen('.pusher:gap', () => byEcho.push('gap'))
  const source = new EventSource(`/sse/app-key/chat?since=${since}`)
  source.addEventListener('number', ({ data }) => bySource.push(JSON.parse(data)))
  source.addEventListener('gap', () => bySource.push('gap'))
}"""


async def render(node):
    script = BACKEND % (node.http_port, block("browser-resume", "pusher.get("))
    process = await asyncio.create_subprocess_exec(
        "node", "--input-type=module", "--eval", script, cwd=INSTALLED, stdout=asyncio.subprocess.PIPE
    )
    printed, _ = await process.communicate()
    return json.loads(printed)


async def test_a_page_gets_exactly_what_follows_the_rendered_events_also_if_there_were_none(tmp_path):
    async with (
        with_edges(tmp_path, nodes=1) as (cluster, [edge]),
        cluster.connect() as bus,
        token_backend() as backend,
        chromium(tmp_path / "profile") as browser,
        backend.tab(browser, edge, "ann") as tab,
    ):
        nothing, start = await render(edge)
        for number in (1, 2):
            await APP.trigger(bus, "chat", "number", number)
        rendered, last_id = await render(cluster.node(1))
        assert (nothing, rendered) == ([], [2, 1])
        await APP.trigger(bus, "chat", "number", 3)  # while the page loads
        for since in (start, last_id):
            await tab.run(f"({RESUME})('{since}')")
        await tab.until("Object.values(heard).flat().every((numbers) => numbers.includes(3))")
        await APP.trigger(bus, "chat", "number", 4)
        await tab.until("Object.values(heard).flat().every((numbers) => numbers.includes(4))")
        assert await tab.run("heard") == {start: [[1, 2, 3, 4]] * 2, last_id: [[3, 4]] * 2}
