"""The demo of streams in a real browser, when its page kills the backend."""

import pytest

from riverbus.runtime.pusher import demo_answer
from tests.browser.accessibility import AXE
from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_console import keep
from tests.browser.test_streams import DEMO_STATE, DEMO_TEXT
from tests.runtime.pusher.edges import serving

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

NOTE_STATES = f"""new MutationObserver(() => states += {DEMO_STATE})
  .observe(document.getElementById('state'), {{ childList: true, subtree: true }})"""


async def test_the_demo_ends_with_one_whole_text_after_its_backend_is_killed(tmp_path, monkeypatch) -> None:
    async with (
        serving() as front,
        chromium(tmp_path / "profile") as browser,
        browser.tab(f"http://{front.address}/answer", 1100, 640) as tab,
    ):
        await tab.until(f"{DEMO_TEXT}.length > 40")
        await tab.run(f"window.states = ''; {NOTE_STATES}; document.getElementById('crash').onclick()")
        await tab.until("states.includes('Abandoned')")
        await keep(tab, "answer-killed")
        monkeypatch.setattr(demo_answer, "_WORD_S", 0)
        await tab.until(f"{DEMO_STATE}.startsWith('Complete')", 60)
        await keep(tab, "answer-whole")
        assert await tab.run(DEMO_TEXT) == demo_answer.TEXT
        assert "starts anew" in await tab.run("document.getElementById('answer').textContent")
        assert tab.errors == []
