"""Shares a limited number of outgoing requests among URLs, so that receivers that hang cannot block the others.

Each request needs a file descriptor, so each request in progress occupies a *slot*. A request starts only if a fraction
of all slots, the *reserve*, would remain free for requests of higher priority. The reserve is smaller for a URL's only
request than for additional requests, and smaller if the URL answered its last request. For example, the only request to
a responsive URL may take the last slot, while an additional request to an unresponsive URL must leave three quarters of
the slots free.

If several URLs are waiting, the URL with the fewest requests in progress is served first.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from typing import NamedTuple

from riverbus import limits
from riverbus.runtime.descriptors import RequestQuota, are_short

_REVIEW_S = 0.1  # the time between two passes over all waiting URLs, of which there may be thousands


class _Reserve(NamedTuple):
    """The part of all slots that a URL's requests must leave free."""

    first: float
    additional: float


_ANSWERING = _Reserve(0, 1 / 4)
_UNTRIED = _Reserve(1 / 8, 1 / 2)
_SILENT = _Reserve(1 / 4, 3 / 4)


class RequestSlots:
    def __init__(self, quota: RequestQuota) -> None:
        self.used = 0
        self._quota = quota
        self._held: Counter[str] = Counter()
        self._reserves: OrderedDict[str, _Reserve] = OrderedDict()  # the least recently used URL is the first
        self._waiting: dict[str, dict[asyncio.Future[bool], asyncio.TimerHandle]] = {}
        self._review: asyncio.TimerHandle | None = None

    async def acquire(self, url: str) -> bool:
        """Waits for a slot. Returns False if none became available within REQUEST_WAIT_S."""
        is_next = not self._waiting or (url not in self._waiting and self._reserves.get(url) is _ANSWERING)
        if is_next and self._take(url):
            return True
        loop = asyncio.get_running_loop()
        granted: asyncio.Future[bool] = loop.create_future()
        expiry = loop.call_later(limits.REQUEST_WAIT_S, self._end_wait, url, granted, False)
        self._waiting.setdefault(url, {})[granted] = expiry
        self._review_soon()
        try:
            return await asyncio.shield(granted)
        except asyncio.CancelledError:
            if not granted.done():
                self._end_wait(url, granted, False)
            elif granted.result():
                self.release(url)
            raise

    def record(self, url: str, has_answered: bool) -> None:
        """Records the outcome of a request, which decides the priority of the URL's next requests."""
        self._reserves[url] = _ANSWERING if has_answered else _SILENT
        self._reserves.move_to_end(url)
        if len(self._reserves) > limits.REQUEST_URLS_MAX:
            self._reserves.popitem(last=False)

    def release(self, url: str) -> None:
        self.used -= 1
        self._held[url] -= 1
        if not self._held[url]:
            del self._held[url]
        if self._reserves.get(url) is _ANSWERING:
            self._admit(url)
        self._review_soon()

    def _take(self, url: str) -> bool:
        held, reserve = self._held.get(url, 0), self._reserves.get(url, _UNTRIED)
        # Adding `held` stops a URL at half of what it could take, which leaves slots for the URLs that come later.
        slots_needed = (self.used + held + 1) / (1 - (reserve.additional if held else reserve.first))
        if slots_needed > self._quota.reserved and (slots_needed > self._quota.most or are_short()):
            return False
        self.used += 1
        self._held[url] = held + 1
        return True

    def _admit(self, url: str) -> bool:
        """Gives a slot to the URL's oldest waiting request, if it may have one."""
        if url not in self._waiting or not self._take(url):
            return False
        self._waiting[url] = waiting = self._waiting.pop(url)  # the other URLs are served first next time
        self._end_wait(url, next(iter(waiting)), True)
        return True

    def _end_wait(self, url: str, granted: asyncio.Future[bool], has_slot: bool) -> None:
        self._waiting[url].pop(granted).cancel()
        if not self._waiting[url]:
            del self._waiting[url]
        granted.set_result(has_slot)

    def _review_soon(self) -> None:
        if self._waiting and self._review is None:
            self._review = asyncio.get_running_loop().call_later(_REVIEW_S, self._admit_all)

    def _admit_all(self) -> None:
        self._review = None
        urls = sorted(self._waiting, key=lambda url: (self._held.get(url, 0), self._reserves.get(url, _UNTRIED)))
        while urls:
            urls = [url for url in urls if self._admit(url)]
