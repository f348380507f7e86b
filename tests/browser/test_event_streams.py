"""A plain `EventSource` on more channels than a browser opens connections to a host."""

from __future__ import annotations

from pathlib import Path

import pytest

from riverbus.messages.pusher import Failure
from riverbus.messages.refusals import Cause
from tests.browser.chromium import CHROMIUM, chromium
from tests.kit.waiting import until
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.test_overload import overload
from tests.runtime.streams.streaming import APP, URL, streaming, token

pytestmark = pytest.mark.needs(CHROMIUM)

NAMES = [f"room-{number}" for number in range(12)]
LISTEN = """window.listen = (names, query) => new Promise((resolve) => {
  window.source = new EventSource(`/sse/app-key/${names.map(encodeURIComponent)}${query}`)
  source.onopen = resolve
  for (const name of names) source.addEventListener(`${name}:message`, ({ data, lastEventId }) => {
    (heard[name] ??= []).push(data)
    window.last = lastEventId
  })
}); window.heard = {}"""
COUNT = "Object.values(heard).flat().length"


async def test_one_event_source_hears_twelve_channels_resumes_by_itself_and_takes_another_list(tmp_path: Path) -> None:
    async with (
        serving() as front,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://{front.address}/up") as tab,
    ):

        def publish(text: bytes, names: list[str]) -> None:
            for name in names:
                front.publish(name.encode(), text)

        sessions = front.server.pusher.sessions
        await tab.until("location.pathname === '/up'")
        await tab.run(LISTEN)
        publish(b"1", NAMES[:8])
        await tab.run(f"listen({NAMES}, '?since=-5')")
        await tab.until(f"{COUNT} === 8")
        front.node.take(next(iter(sessions.values())).fail, Failure(4200, Cause.NODE_STOPS()))
        await until(lambda: not sessions, "the stream has ended")
        publish(b"2", NAMES)
        await tab.until(f"{COUNT} >= 20")
        await tab.run("source.close()")
        publish(b"3", others := [*NAMES[1:], "a,b"])
        await tab.run(f"listen({others}, '?since=' + last)")
        await tab.until(f"{COUNT} >= 32")
        assert await tab.run("heard") == {
            NAMES[0]: ["1", "2"],
            **{name: list("123") for name in NAMES[1:8]},
            **{name: list("23") for name in NAMES[8:]},
            "a,b": ["3"],
        }


async def test_event_sources_come_back_to_a_node_that_was_overloaded(tmp_path, monkeypatch):
    urls = [f"/sse/{APP.key}/news", f"{URL}?offset=-1&live=sse&token={token(read=('runs/7',))}"]
    async with (
        streaming() as front,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://{front.address}/up") as tab,
    ):
        pusher = front.server.pusher
        await tab.until("location.pathname === '/up'")
        with monkeypatch.context() as patch:
            overload(front, patch, wait_s=0.0)
            await tab.run(f"""
                window.sources = {urls}.map((url) => new EventSource(url))
                Promise.all(sources.map((source) => new Promise((resolve) => source.onerror = () => resolve(0))))
            """)
            assert pusher.registry.counters.dropped["web_overloaded"] >= len(urls)
            assert not pusher.sessions
        await until(lambda: len(pusher.sessions) == len(urls), "both have come back")
