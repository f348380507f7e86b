"""Debian's chromium, without a window, told what to do by the DevTools protocol.

https://chromedevtools.github.io/devtools-protocol/
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx2
from websockets.asyncio.client import ClientConnection, connect

from tests.kit.launcher import die_with_parent
from tests.kit.waiting import until

CHROMIUM = "chromium"
_OPTIONS = (
    "--headless=new --remote-debugging-port=0 --no-sandbox --disable-gpu --no-first-run --disable-dev-shm-usage "
    "--disable-background-networking --disable-component-update --hide-scrollbars --disable-extensions "
    # Even without a window, Chromium would render its own interface, which more than doubles the cost of a start.
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,InitialWebUI,"
    "PreloadTopChromeWebUI,SpareRendererForSitePerProcess"
)
_NAVIGATED = ("target navigated", "context was destroyed", "Cannot find default execution context")


class Navigated(AssertionError):
    """The tab went to another document while it was asked."""


class Tab:
    """One page. `errors` are what its scripts did not handle."""

    def __init__(self, connection: ClientConnection) -> None:
        self._connection = connection
        self._numbers = itertools.count(1)
        self.errors: list[str] = []

    async def do(self, method: str, **parameters: Any) -> Any:
        number = next(self._numbers)
        await self._connection.send(json.dumps({"id": number, "method": method, "params": parameters}))
        while True:
            message = json.loads(await self._connection.recv())
            if message.get("method") == "Runtime.exceptionThrown":
                self.errors.append(json.dumps(message["params"]["exceptionDetails"]))
            if message.get("id") == number:
                if any(words in message.get("error", {}).get("message", "") for words in _NAVIGATED):
                    raise Navigated(method)
                assert "error" not in message, (method, message["error"])
                return message["result"]

    async def run(self, script: str) -> Any:
        """The value of an expression, or what its promise brings."""
        answer = await self.do("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    async def until(self, script: str, timeout_s: float = 20.0) -> None:
        async def holds() -> bool:
            try:
                return bool(await self.run(script))
            except Navigated:
                return False

        try:
            await until(holds, script, timeout_s)
        except AssertionError as error:
            error.add_note(await self.run("`The page at ${location.href} says:\\n${document.body.innerText}`"))
            raise

    async def picture(self) -> bytes:
        """As PNG."""
        return base64.b64decode((await self.do("Page.captureScreenshot", format="png"))["data"])


class Chromium:
    def __init__(self, port: int) -> None:
        self._port = port

    @asynccontextmanager
    async def tab(self, url: str, width: int = 900, height: int = 500) -> AsyncIterator[Tab]:
        async with httpx2.AsyncClient() as client:
            made = (await client.put(f"http://127.0.0.1:{self._port}/json/new?about:blank")).json()
        async with self._opened(made["id"], url, width, height) as tab:
            yield tab

    @asynccontextmanager
    async def device(self, url: str, width: int, height: int) -> AsyncIterator[Tab]:
        """Yields a tab in a context of its own, which shares no storage and no connection with others."""
        async with httpx2.AsyncClient() as client:
            version = (await client.get(f"http://127.0.0.1:{self._port}/json/version")).json()
        async with connect(version["webSocketDebuggerUrl"]) as connection:
            browser = Tab(connection)
            context = await browser.do("Target.createBrowserContext")
            made = await browser.do("Target.createTarget", url="about:blank", **context)
        async with self._opened(made["targetId"], url, width, height) as tab:
            yield tab

    @asynccontextmanager
    async def _opened(self, target: str, url: str, width: int, height: int) -> AsyncIterator[Tab]:
        async with connect(f"ws://127.0.0.1:{self._port}/devtools/page/{target}", max_size=None) as connection:
            tab = Tab(connection)
            await tab.do("Runtime.enable")
            await tab.do(
                "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=2, mobile=False
            )
            await tab.do("Page.navigate", url=url)
            yield tab


@asynccontextmanager
async def chromium(profile: Path) -> AsyncIterator[Chromium]:
    process = await asyncio.create_subprocess_exec(
        CHROMIUM,
        *_OPTIONS.split(),
        f"--user-data-dir={profile}",
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
        preexec_fn=die_with_parent,
    )
    try:
        chosen = profile / "DevToolsActivePort"
        await until(lambda: chosen.exists() and chosen.read_text().count("\n") > 0, "chromium listens")
        yield Chromium(int(chosen.read_text().splitlines()[0]))
    finally:
        process.terminate()
        await process.wait()
