"""Posts to webhooks (`Poster` of core/pusher/ports.py).

httpx2 and the trusted certificates take 5 MiB, and some tenths of a second to load. So only a node with webhooks loads
them, in a thread, and its first requests wait for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import aclosing, suppress
from math import inf
from typing import TYPE_CHECKING

import structlog

from riverbus.core.pusher.ports import HookAnswer
from riverbus.core.pusher.redaction import redacted_url
from riverbus.limits import DEBUG_HOOK_BODY_BYTES, HOOK_ANSWER_BYTES_MAX, HOOK_ANSWER_S
from riverbus.runtime.turn import Turn

if TYPE_CHECKING:
    from riverbus.runtime.pusher.webhook_connection import Connection

log = structlog.get_logger()

_START_BYTES = 2 * DEBUG_HOOK_BODY_BYTES  # more than is shown, so that a secret at the cut is recognised
_IDLE_S = 30.0  # unused connections are closed at this interval
_WARN_S = 60.0  # the time between two log lines about one webhook, if there is a new reason
_WARN_AGAIN_S = 3600.0  # the time between them if the reason is the same


def _load() -> Callable[[str], Connection]:
    """Returns the function that makes a connection to a URL. It blocks."""
    from riverbus.runtime.pusher.webhook_connection import connector

    return connector()


class LazyConnector:
    def __init__(self) -> None:
        self._connect: Callable[[str], Connection] | None = None
        self._loading = asyncio.Lock()

    async def load(self) -> Callable[[str], Connection]:
        """Returns the function that makes a connection to a URL. The first call loads it in a thread."""
        async with self._loading:
            if self._connect is None:
                self._connect = await asyncio.to_thread(_load)
            return self._connect


class HttpPoster:
    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._connector = LazyConnector()
        self._idle: dict[str, list[Connection]] = {}  # by URL
        self._warned: dict[str, tuple[str, float]] = {}  # by URL: the last reason that was logged, and when
        self._requests: set[asyncio.Task[None]] = set()
        self._tidying = asyncio.get_running_loop().create_task(self._tidy())

    def post(self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]) -> None:
        request = asyncio.get_running_loop().create_task(self._post(url, headers, body, done))
        self._requests.add(request)
        request.add_done_callback(self._requests.discard)

    async def _post(
        self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]
    ) -> None:
        status, start, reason = 0, b"", ""
        try:
            connect = await self._connector.load()
            idle = self._idle.get(url)
            connection = idle.pop() if idle else connect(url)
            async with asyncio.timeout(HOOK_ANSWER_S), aclosing(await connection.post(headers, body)) as answer:
                status, reason = answer.status_code, f"it answered with status {answer.status_code}"
                size = 0
                async for part in answer.aiter_raw():  # to its end, so that the connection can be used again
                    start += part[: _START_BYTES - len(start)]
                    size += len(part)
                    if size > HOOK_ANSWER_BYTES_MAX:
                        break
            self._idle.setdefault(url, []).append(connection)
        except TimeoutError:
            reason = reason or f"it did not answer within {HOOK_ANSWER_S:g} s"
        except Exception as error:  # noqa: BLE001 - httpx2 passes on what names and proxies make others raise
            reason = reason or str(error) or repr(error)
        outcome = HookAnswer(status, start) if status else HookAnswer(error=reason)
        if not outcome.is_taken:
            self._warn(url, reason)
        self._turn.enter()
        done(outcome)

    def _warn(self, url: str, reason: str) -> None:
        last_reason, at = self._warned.get(url, ("", -inf))
        now = asyncio.get_running_loop().time()
        if now - at >= (_WARN_AGAIN_S if reason == last_reason else _WARN_S):
            self._warned[url] = reason, now
            log.warning("a webhook did not take its events: they are sent again", url=redacted_url(url), reason=reason)

    async def _tidy(self) -> None:
        with suppress(Exception):  # the first request tries again, and reports the reason
            await self._connector.load()
        while True:
            await asyncio.sleep(_IDLE_S)
            await self._close_idle()

    async def _close_idle(self) -> None:
        idle, self._idle = self._idle, {}
        for connection in [connection for connections in idle.values() for connection in connections]:
            with suppress(Exception):
                await connection.close()

    async def close(self) -> None:
        self._tidying.cancel()
        for request in self._requests:
            request.cancel()
        await asyncio.gather(self._tidying, *self._requests, return_exceptions=True)
        await self._close_idle()
