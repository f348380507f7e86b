"""Paces the input of web clients, so that the event loop stays free for Redis clients and other nodes.

When a node dies, thousands of its clients reconnect to the others at once. Each turn spends WEB_TURN_S on the input
that waits, in this order:

1. One piece from each connected client, and queries. Their connections are not read while they wait.
2. Newcomers, which ask for a WebSocket or an event stream. One is admitted even if the time is used up.
3. Further pieces of clients that have sent much at once. So one such client can't keep newcomers out.

Each queue is in order of arrival. A newcomer that still waits after WEB_NEWCOMER_WAIT_S is turned away.

Publishing is not paced, and makes the turns of a busy process long. The time for step 1 grows with them: with a fixed
time, connected clients would get an ever smaller share.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from time import perf_counter
from typing import Protocol

from riverbus import limits

Act = Callable[[], bool | None]  # True: it has more to do, and is called again


class Newcomer(Protocol):
    """A client that asks for a lasting connection. One of these methods is called, unless it leaves first."""

    def admit(self) -> None: ...

    def turn_away(self) -> None: ...


class InputScheduler:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # What each connection waits for. A plain dict would be slow: to find its first item it passes all deleted ones.
        self._queue: OrderedDict[asyncio.Transport, list[Act]] = OrderedDict()
        self._newcomers: OrderedDict[Newcomer, float] = OrderedDict()  # with their times of arrival
        self._left_s = limits.WEB_TURN_S  # for input that is handled as it arrives
        self._paused_at: float | None = None  # when the last turn stopped, if it left any waiting
        self._is_scheduled = False

    def submit(self, transport: asyncio.Transport, act: Act) -> None:
        """Calls `act` now, or after the connected clients that wait. By then the connection may have ended."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._go_on)
        if not self._queue and self._left_s > 0:
            began = perf_counter()
            has_more = act()
            self._left_s -= perf_counter() - began
            if not has_more:
                return
        if not transport.is_closing():
            transport.pause_reading()
        self._queue.setdefault(transport, []).append(act)

    def arrive(self, newcomer: Newcomer) -> None:
        """Admits a newcomer now if nobody waits. Otherwise it waits too, or is turned away if too many do."""
        self._schedule()
        if len(self._newcomers) >= limits.WEB_NEWCOMERS_MAX:
            newcomer.turn_away()
        elif self._queue or self._newcomers or self._left_s <= 0:
            self._newcomers[newcomer] = self._loop.time()
        else:
            began = perf_counter()
            newcomer.admit()
            self._left_s -= perf_counter() - began

    def leave(self, newcomer: Newcomer) -> None:
        """Removes a newcomer that waits."""
        del self._newcomers[newcomer]

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._go_on)

    def _go_on(self) -> None:
        """Serves those that wait. It runs after the loop has read all that it could."""
        self._is_scheduled = False
        self._left_s = limits.WEB_TURN_S
        began = perf_counter()
        until = began + limits.WEB_TURN_S
        try:
            if self._queue:
                self._serve_round(began + self._first_round_s(began))
            if self._newcomers:
                self._admit_newcomers(until)
                self._turn_away_overdue()
            while self._queue and perf_counter() < until:
                self._serve_round(until)
        finally:
            self._paused_at = None
            if self._queue or self._newcomers:
                self._paused_at = perf_counter()
                self._schedule()

    def _first_round_s(self, now: float) -> float:
        """Returns the time that connected clients may take before newcomers are served."""
        others_s = 0.0 if self._paused_at is None else now - self._paused_at
        share_s = max(limits.WEB_TURN_S, others_s * limits.WEB_TURN_SHARE)
        return min(share_s, limits.WEB_TURN_S * limits.WEB_TURN_STRETCH_MAX)

    def _serve_round(self, until: float) -> None:
        """Serves each waiting connection once, or as many as the time allows, and at least one."""
        queue = self._queue
        for _ in range(len(queue)):
            transport, acts = queue.popitem(last=False)
            act = acts.pop(0)
            if acts:
                queue[transport] = acts
            elif not transport.is_closing():
                transport.resume_reading()
            if act():
                if not transport.is_closing():
                    transport.pause_reading()
                queue.setdefault(transport, []).insert(0, act)
            if perf_counter() >= until:
                break

    def _admit_newcomers(self, until: float) -> None:
        """Admits as many newcomers as the time allows, and at least one."""
        while self._newcomers:
            newcomer, _ = self._newcomers.popitem(last=False)
            newcomer.admit()
            if perf_counter() >= until:
                break

    def _turn_away_overdue(self) -> None:
        """Turns away those that have waited too long. This has its own time, as a busy turn would leave it none."""
        until = perf_counter() + limits.WEB_TURN_S
        now = self._loop.time()
        while self._newcomers:
            newcomer, arrived_at = next(iter(self._newcomers.items()))
            if now - arrived_at < limits.WEB_NEWCOMER_WAIT_S:
                break
            del self._newcomers[newcomer]
            newcomer.turn_away()
            if perf_counter() >= until:
                break
