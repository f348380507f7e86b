"""Posts to webhooks (`Poster` of core/pusher/ports.py).

The HTTP client and the trusted certificates take megabytes, and a tenth of a second to load. So only a node with
webhooks loads them, in a thread, and its first requests wait for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

import structlog

from riverbus.core.pusher.ports import HookAnswer
from riverbus.core.pusher.redaction import redacted_url
from riverbus.limits import DEBUG_HOOK_BODY_BYTES, HOOK_ANSWER_BYTES_MAX, HOOK_ANSWER_S
from riverbus.runtime.descriptors import RequestQuota
from riverbus.runtime.turn import Turn

if TYPE_CHECKING:
    from riverbus.runtime.pusher.http_client import HttpClient

log = structlog.get_logger()

_START_BYTES = 2 * DEBUG_HOOK_BODY_BYTES  # more than is shown, so that a secret at the cut is recognised
_WARN_S = 60.0  # the time between two log lines about one webhook, if there is a new reason
_WARN_AGAIN_S = 3600.0  # the time between them if the reason is the same


def _load() -> Callable[[RequestQuota], HttpClient]:
    """Returns the function that makes a client. It blocks."""
    from riverbus.runtime.pusher.http_client import client_factory

    return client_factory()


class LazyClient:
    def __init__(self, quota: Callable[[], RequestQuota] = RequestQuota.for_webhooks) -> None:
        self._quota = quota
        self._client: HttpClient | None = None
        self._loading = asyncio.Lock()

    async def load(self) -> HttpClient:
        """Returns the client. The first call loads it in a thread. Raises OSError for unreadable certificates."""
        if self._client is not None:  # a lock with waiters lets only one request through in each pass of the loop
            return self._client
        async with self._loading:
            if self._client is None:
                make_client = await asyncio.to_thread(_load)
                self._client = make_client(self._quota())
            return self._client

    async def close(self) -> None:
        if self._client is not None:
            await self._client.close()


class HttpPoster:
    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._client = LazyClient()
        self._warned: dict[str, tuple[str, float]] = {}  # by URL: the last reason that was logged, and when
        self._requests: set[asyncio.Task[None]] = set()
        self._preloading = asyncio.get_running_loop().create_task(self._preload())

    def post(self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]) -> None:
        request = asyncio.get_running_loop().create_task(self._post(url, headers, body, done))
        self._requests.add(request)
        request.add_done_callback(self._requests.discard)

    async def _post(
        self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]
    ) -> None:
        is_reported = False

        def report(answer: tuple[int, bytes, str]) -> None:
            nonlocal is_reported
            if is_reported:
                return
            is_reported = True
            status, received, reason = answer
            outcome = HookAnswer(status, received[:_START_BYTES]) if status else HookAnswer(error=reason)
            if not outcome.is_taken:
                self._warn(url, outcome.error or f"it answered with status {status}")
            self._turn.enter()
            done(outcome)

        try:
            client = await self._client.load()
        except (OSError, ImportError) as error:
            report((0, b"", str(error)))
            return
        answer = await client.request(
            "POST", url, headers, body, timeout_s=HOOK_ANSWER_S, bytes_max=HOOK_ANSWER_BYTES_MAX, on_slow_body=report
        )
        report(answer)

    def _warn(self, url: str, reason: str) -> None:
        last_reason, at = self._warned.get(url, ("", -inf))
        now = asyncio.get_running_loop().time()
        if now - at >= (_WARN_AGAIN_S if reason == last_reason else _WARN_S):
            self._warned[url] = reason, now
            log.warning("a webhook request failed and will be retried", url=redacted_url(url), reason=reason)

    async def _preload(self) -> None:
        with suppress(OSError, ImportError):  # the first request tries again, and reports the reason
            await self._client.load()

    async def close(self) -> None:
        self._preloading.cancel()
        for request in self._requests:
            request.cancel()
        await asyncio.gather(self._preloading, *self._requests, return_exceptions=True)
        await self._client.close()
