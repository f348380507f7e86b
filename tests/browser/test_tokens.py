"""resume.js in a real browser: one token for the channels of pusher-js and Laravel Echo, and history at the start."""

from __future__ import annotations

import asyncio
import itertools
import json
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from riverbus.contrib.pusher import App
from tests.browser.chromium import CHROMIUM, Chromium, Tab, chromium
from tests.browser.test_chat import PUSHER_JS
from tests.kit.cluster import Node, running
from tests.kit.plugin import variation
from tests.kit.waiting import pace, until

ECHO_JS = PUSHER_JS.parents[3] / "laravel-echo/dist/echo.iife.js"
pytestmark = pytest.mark.needs(CHROMIUM, PUSHER_JS, ECHO_JS)

APP = App("app-key", "app-secret", prefix="")
ROOMS = [f"room.{number}" for number in range(40)]
# `listen(name)` subscribes with history. `heard` and `errors` are by channel. `tokens` counts the backend's answers.
OPEN = """import('/resume.js').then(({ resumable, withHistory, withToken }) => {
  const address = { wsHost: location.hostname, wsPort: location.port }
  const options = { cluster: '-', ...address, forceTLS: false, enabledTransports: ['ws'] }
  const echo = USES_ECHO && new (Echo.default ?? Echo)({ broadcaster: 'pusher', key: 'app-key', ...options })
  window.pusher = echo ? echo.connector.pusher : new Pusher('app-key', options)
  withToken(resumable(pusher), () => fetch(BACKEND).then((answer) => answer.text()).finally(() => tokens++))
  Object.assign(window, { heard: {}, errors: {}, connections: 0, tokens: 0 })
  pusher.connection.bind('connected', () => connections++)
  window.listen = (name) => {
    const [hear, fail] = [heard[name] = [], errors[name] = []].map((list) => (data) => list.push(data))
    const channel = withHistory(echo ? echo.private(name) : pusher.subscribe(`private-${name}`), { last: 2 })
    if (echo) channel.listen('.number', hear).error(fail)
    else channel.bind('number', hear).bind('pusher:subscription_error', fail)
  }
})"""


class Backend:
    """Hands out a token at `/USER`, and notes when it was asked."""

    def __init__(self) -> None:
        self.url = ""
        self.rights = ["private-room.*", "presence-hall"]
        self.ttl = 3600
        self.is_broken = False
        self.other_user = ""
        self.pusher_js = PUSHER_JS
        self.requests: defaultdict[str, list[float]] = defaultdict(list)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if line := await reader.readline():  # a browser opens some connections in advance
            await reader.readuntil(b"\r\n\r\n")
            user = line.split()[1][1:].decode()
            self.requests[user].append(time.monotonic())
            body = (
                "sorry"
                if self.is_broken
                else APP.token(self.other_user or user, subscribe=self.rights, history="*", ttl=self.ttl)
            )
            writer.write(f"HTTP/1.0 200 OK\r\naccess-control-allow-origin: *\r\n\r\n{body}".encode())
        writer.close()

    @asynccontextmanager
    async def tab(self, browser: Chromium, node: Node, user: str, uses_echo: bool = False) -> AsyncIterator[Tab]:
        async with browser.tab(f"http://127.0.0.1:{node.http_port}/up") as tab:
            await tab.until("location.pathname === '/up' && document.readyState === 'complete'")
            for script in (self.pusher_js, ECHO_JS):
                await tab.run(await asyncio.to_thread(script.read_text) + "\n;0")
            await tab.run(OPEN.replace("USES_ECHO", json.dumps(uses_echo)).replace("BACKEND", f"'{self.url}/{user}'"))
            yield tab
            assert tab.errors == []


@asynccontextmanager
async def token_backend(package: str = "pusher-js") -> AsyncIterator[Backend]:
    backend = Backend()
    backend.pusher_js = PUSHER_JS.parents[3] / package / "dist/web/pusher.js"
    async with await asyncio.start_server(backend.serve, "127.0.0.1") as server:
        backend.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield backend


async def test_forty_private_channels_with_history_and_a_killed_node_cost_one_request(tmp_path: Path) -> None:
    async def publish(number: int) -> None:
        await asyncio.gather(*(APP.trigger(bus, f"private-{room}", "number", number) for room in ROOMS))

    async def all_have(numbers: list[int]) -> None:
        for tab in (plain, echo):
            await tab.until(f"Object.values(heard).every((numbers) => numbers.includes({numbers[-1]}))")
            assert await tab.run("heard") == dict.fromkeys(ROOMS, numbers)

    async with (
        running(tmp_path) as cluster,
        cluster.connect() as bus,
        token_backend() as backend,
        chromium(tmp_path / "profile") as browser,
        backend.tab(browser, cluster.nodes[0], "ann") as plain,
        backend.tab(browser, cluster.nodes[0], "bob", uses_echo=True) as echo,
    ):
        for number in range(3):
            await publish(number)
        for tab in (plain, echo):
            await tab.run(f"{ROOMS}.forEach(listen)")
        await all_have([1, 2])
        await cluster.nodes[0].kill()
        for number in range(3, 6):
            await publish(number)
        for tab in (plain, echo):  # in place of a proxy
            await tab.run(f"pusher.config.wsPort = {cluster.nodes[1].http_port}")
        await all_have([1, 2, 3, 4, 5])
        assert [len(backend.requests[user]) for user in ("ann", "bob")] == [1, 1]


async def test_private_channels_subscribe_with_a_new_token_after_switch_cluster(tmp_path):
    async with (
        running(tmp_path, count=1) as cluster,
        cluster.connect() as bus,
        token_backend() as backend,
        chromium(tmp_path / "profile") as browser,
        backend.tab(browser, cluster.nodes[0], "ann") as tab,
    ):
        await tab.run("listen('room.1'); pusher.signin(); 0")
        await APP.trigger(bus, "private-room.1", "number", 0)
        await tab.until("heard['room.1'].length === 1")
        await tab.run("pusher.switchCluster({ appKey: 'app-key', cluster: 'other' })")
        await tab.until("connections === 2")
        await APP.trigger(bus, "private-room.1", "number", 1)
        await tab.until("heard['room.1'].includes(1) && pusher.user.user_data?.id === 'ann'")
        assert await tab.run("[heard['room.1'], errors['room.1'], tokens]") == [[0, 1], [], 2]


@pytest.mark.parametrize("package", ["pusher-js", variation("pusher-js7")])
async def test_a_token_is_renewed_without_a_loss_and_fetched_anew_with_pauses_after_a_refusal(package, tmp_path):
    async def renewals_keep_the_connection() -> None:
        backend.ttl = 7  # a renewal has only the last quarter of a token's life, and must outlast a stall
        await tab.run("listen('room.1'); pusher.signin(); window.hall = pusher.subscribe('presence-hall'); 0")
        await tab.until("hall.members.me?.id === 'ann' && pusher.user.user_data?.id === 'ann'")
        for number in range(100):  # until the first token has expired, and the node has had time to notice
            await APP.trigger(bus, "private-room.1", "number", number)
            await pace(0.08)
        backend.ttl, count = 3600, len(requests)
        await tab.until(f"tokens > {count}")  # a renewal that is still on its way would cost the next step a refusal
        await tab.until("heard['room.1'].includes(99)")
        assert count >= 2
        assert await tab.run("[heard['room.1'], connections]") == [list(range(100)), 1]

    async def a_new_right_costs_one_request_and_so_does_a_missing_one() -> None:
        backend.rights.append("private-new")
        requests.clear()
        await tab.run("listen('new'); listen('forbidden')")
        await tab.until("pusher.channel('private-new').subscribed && errors.forbidden.length === 2")
        assert await tab.run("pusher.channel('private-forbidden').subscriptionPending") is False
        await tab.run("pusher.unsubscribe('private-forbidden')")
        assert len(requests) == 1

    async def a_removed_user_returns_only_with_a_new_token() -> None:
        requests.clear()
        await APP.remove_user(f"http://127.0.0.1:{node.http_port}", "private-new", "ann")
        removed_at = time.time()
        await tab.until("errors.new.at(-1).type === 'Removed'")
        await until(lambda: int(time.time()) > removed_at, "a new token's iat is after the removal")
        assert requests == []
        await tab.run("pusher.unsubscribe('private-new'); listen('new')")
        await tab.until("pusher.channel('private-new').subscribed")
        assert len(requests) == 1

    async def a_revoked_token_is_replaced_once_the_backend_works() -> None:
        backend.is_broken = True
        requests.clear()
        await APP.revoke_tokens(f"http://127.0.0.1:{node.http_port}", "ann")
        await until(lambda: len(requests) >= 2, "a second attempt")
        backend.is_broken = False
        await APP.trigger(bus, "private-room.1", "number", 100)
        await tab.until(
            "heard['room.1'].includes(100) && hall.subscribed && pusher.user.serverToUserChannel?.subscribed"
        )
        assert await tab.run("[heard['room.1'], connections]") == [list(range(101)), 2]
        assert "must return the text of a JWT" in await tab.run("errors['room.1'].at(-1).error")
        assert all(later - earlier > 0.7 for earlier, later in itertools.pairwise(requests))

    async def another_user_gets_another_connection() -> None:
        backend.other_user = "bob"
        backend.rights.append("private-bob")
        await tab.run("listen('bob')")
        await tab.until("pusher.channel('private-bob').subscribed && hall.members.me?.id === 'bob'")
        await tab.until("pusher.user.user_data?.id === 'bob' && connections === 3")

    async with (
        running(tmp_path, count=1) as cluster,
        cluster.connect() as bus,
        token_backend(package) as backend,
        chromium(tmp_path / "profile") as browser,
        backend.tab(browser, node := cluster.nodes[0], "ann") as tab,
    ):
        requests = backend.requests["ann"]
        await renewals_keep_the_connection()
        await a_new_right_costs_one_request_and_so_does_a_missing_one()
        await a_removed_user_returns_only_with_a_new_token()
        await a_revoked_token_is_replaced_once_the_backend_works()
        await another_user_gets_another_connection()
