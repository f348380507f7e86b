"""Disconnects the browsers of a stopping process as fast as the other processes admit them.

A browser is served until it is disconnected, but receives nothing while it waits for another node to admit it. A slow
drain therefore costs only the operator's time, whereas a fast one builds a queue that also delays publishes.

The cluster's count of connections shows how many browsers have returned. That count also changes for other reasons, and
some browsers never return, so it only chooses a speed between a fastest and a slowest schedule.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import ceil

from riverbus import limits
from riverbus.core.pusher.session import WebSession
from riverbus.messages import BusError
from riverbus.messages.pusher import App
from riverbus.runtime.config.sections import Config

_SLICE_S = 0.1


@dataclass(frozen=True, slots=True)
class Period:
    """The bounds of a drain's duration."""

    shortest_s: float
    longest_s: float

    def due(self, browsers: int, elapsed_s: float, returned: int) -> int:
        """Returns how many of the browsers should have been disconnected by the end of the current slice."""
        at_most, at_least = (
            ceil(browsers * (elapsed_s + _SLICE_S) / max(seconds, _SLICE_S))
            for seconds in (self.shortest_s, self.longest_s)
        )
        return min(browsers, at_most, max(at_least, returned + limits.DRAIN_BROWSERS_AWAY))


def period_of(config: Config, browsers: int) -> Period:
    if config.http.drain is not None:
        return Period(config.http.drain / 1000, config.http.drain / 1000)
    available_s = config.node.leave / 1000 * limits.DRAIN_SHARE_OF_LEAVE
    slow_s = max(limits.DRAIN_S_MIN, browsers / limits.DRAIN_BROWSERS_PER_S_MIN)
    return Period(min(limits.DRAIN_S_MIN, available_s), min(slow_s, available_s))


async def end_gradually(
    sessions: Sequence[WebSession],
    period: Period,
    end: Callable[[Sequence[WebSession]], None],
    count_elsewhere: Callable[[App], Awaitable[int]],
) -> None:
    """Passes the sessions to `end` in slices. `count_elsewhere` counts an app's connections at all other processes."""
    ended = returned = 0

    async def follow_returns() -> None:
        """Takes the largest app as a sample, because counting thousands of apps would burden the other nodes."""
        nonlocal returned
        [(app_id, sampled)] = Counter(session.app.id for session in sessions).most_common(1)
        app, before = next(session.app for session in sessions if session.app.id == app_id), None
        while True:
            with suppress(BusError):
                now = await count_elsewhere(app)
                before = now if before is None else before
                returned = (now - before) * len(sessions) // sampled
            await asyncio.sleep(_SLICE_S)

    loop = asyncio.get_running_loop()
    began = loop.time()
    async with asyncio.TaskGroup() as tasks:
        has_choice = bool(sessions) and period.shortest_s < period.longest_s
        following = tasks.create_task(follow_returns()) if has_choice else None
        while ended < len(sessions):
            due = max(ended + 1, period.due(len(sessions), loop.time() - began, returned))
            end(sessions[ended:due])
            ended = due
            await asyncio.sleep(_SLICE_S if ended < len(sessions) else 0)
        if following is not None:
            following.cancel()
