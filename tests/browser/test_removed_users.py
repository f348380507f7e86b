"""Echo in Chromium, at an edge: a backend removes a user from a channel and then bans them, each during a failover.

The backend has one of Pusher's own libraries, and calls another edge. The pages resume, so they would fetch any event
that they are still allowed to have.
"""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_tokens import ECHO_JS, PUSHER_JS
from tests.clients.test_applications import HERE, INSTALLED, Application, php
from tests.kit.backends import driven, json_route
from tests.kit.deadlines import within
from tests.kit.edges import current_home, with_edges
from tests.kit.waiting import pace

pytestmark = pytest.mark.needs(CHROMIUM, PUSHER_JS, ECHO_JS)

FOR_NODE = INSTALLED / "node/node_modules/pusher"
NODE = Application("node", ["node", str(HERE / "node/pusher_calls.mjs"), str(FOR_NODE)], FOR_NODE)
LIBRARIES = [php("pusher_calls").case("php", optional=True), NODE.case()]
TEAM, NEWS, HALL = CHANNELS = ("private-team", "private-news", "presence-hall")
PAGE = """async (backend, user) => {
  const { resumable } = await import('/resume.js')
  Object.assign(window, { heard: {}, errors: [], codes: [], signatures: {} })
  const customHandler = async ({ socketId: socket, channelName: channel }, done) => {
    const response = await fetch(`${backend}/?${new URLSearchParams({ user, socket, channel })}`)
    if (response.ok) done(null, (signatures[channel] = await response.json()))
    else done(new Error('refused'), null)
  }
  const address = { wsHost: location.hostname, wsPort: location.port, forceTLS: false, enabledTransports: ['ws'] }
  const options = { key: 'app-key', cluster: '-', ...address, channelAuthorization: { customHandler } }
  const echo = new (Echo.default ?? Echo)({ broadcaster: 'pusher', ...options })
  window.pusher = resumable(echo.connector.pusher)
  for (const channel of [echo.private('team'), echo.private('news'), echo.join('hall')]) {
    heard[channel.name] = []
    channel.error(({ type }) => errors.push(`${type} ${channel.name}`))
  }
  // All that arrives, also if the library would not pass it on.
  pusher.connection.bind('message', ({ event, channel, data }) => {
    if (event === 'number') heard[channel].push(data)
    if (event === 'pusher:error') codes.push(data.code)
  })
}"""


class Backend:
    def __init__(self, library):
        self._library = library
        self._lock = asyncio.Lock()
        self.allowed = {"ann": set(CHANNELS), "bob": set(CHANNELS)}

    async def call(self, name, *arguments):
        """Returns the result of the library's call, which is repeated if the answer asks for that."""
        async with self._lock, within(40):
            while True:
                self._library.send(json.dumps([name, arguments]))
                status, result = json.loads(await self._library.receive())
                if status == 200:
                    return result
                assert status in (503, 504), result
                await pace(0.1)

    async def authorize(self, user, socket, channel):
        if channel not in self.allowed[user]:
            return 403, None
        if channel == HALL:
            return 200, await self.call("join", socket, channel, user)
        return 200, await self.call("authorize", socket, channel)

    async def check_history(self, channel, numbers):
        """Reads the channel's newest numbers a page at a time, so that the library has to sign cursors."""
        params = {"limit": 1}
        for number in numbers:
            page = await self.call("get", f"/channels/{channel}/history", params)
            assert [item["message"]["data"] for item in page["items"]] == [str(number)]
            params["cursor"] = page["next_cursor"]


@asynccontextmanager
async def page_of(user, browser, edge, backend_url):
    async with browser.tab(f"http://127.0.0.1:{edge.http_port}/up") as tab:
        await tab.until("location.pathname === '/up' && document.readyState === 'complete'")
        for script in (PUSHER_JS, ECHO_JS):
            await tab.run(await asyncio.to_thread(script.read_text) + "\n;0")
        await tab.run(f"({PAGE})('{backend_url}', '{user}')")
        await tab.until("pusher.allChannels().every((channel) => channel.subscribed)")
        yield tab
        assert tab.errors == []


@pytest.mark.timeout(120)
@pytest.mark.parametrize("library", LIBRARIES)
async def test_a_user_who_is_removed_and_then_banned_hears_nothing_more(library, tmp_path):
    async def publish(number):
        await backend.call("trigger", CHANNELS, number)
        for user, tab in (("ann", ann), ("bob", bob)):
            await tab.until(f"{list(backend.allowed[user])}.every((name) => heard[name].includes({number}))")

    async def remove_while_the_leader_dies():
        leader = await cluster.busiest_leader()
        await leader.kill()
        backend.allowed["ann"].remove(TEAM)
        await backend.call("post", f"/channels/{TEAM}/users/ann/remove")
        await publish(2)
        await ann.until(f"errors.includes('Removed {TEAM}')")
        await leader.start()

    async def replay_the_old_signature():
        await ann.run(
            f"pusher.send_event('pusher:subscribe', {{ channel: '{TEAM}', since: '0', ...signatures['{TEAM}'] }})"
        )
        await ann.until(f"errors.includes('AuthError {TEAM}')")  # the page had to ask the backend again
        await publish(3)

    async def ban_while_the_home_dies():
        await cluster.wait_ready()
        await (await current_home(cluster, edge)).kill()
        backend.allowed["ann"].clear()
        await backend.call("ban", "ann")
        await publish(4)
        await ann.until("codes.includes(4009) && pusher.connection.state === 'disconnected'")
        await ann.run("errors.length = 0; pusher.connect()")
        await ann.until(f"errors.includes('AuthError {NEWS}') && errors.includes('AuthError {HALL}')")
        await publish(5)
        await bob.until(f"Object.keys(pusher.channel('{HALL}').members.members).join() === 'bob'")

    async with (
        with_edges(tmp_path, edges=2) as (cluster, (edge, other)),
        driven(*library.command, str(other.http_port)) as program,
        json_route((backend := Backend(program)).authorize) as url,
        chromium(tmp_path / "profile") as browser,
        page_of("ann", browser, edge, url) as ann,
        page_of("bob", browser, edge, url) as bob,
    ):
        await publish(1)
        await remove_while_the_leader_dies()
        await replay_the_old_signature()
        await ban_while_the_home_dies()
        assert await ann.run("heard") == {TEAM: [1], NEWS: [1, 2, 3], HALL: [1, 2, 3]}
        assert await bob.run("heard") == {channel: [1, 2, 3, 4, 5] for channel in CHANNELS}
        await backend.check_history(TEAM, [5, 4, 3, 2, 1])
