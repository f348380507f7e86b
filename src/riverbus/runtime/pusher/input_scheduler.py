"""Paces the input of web clients, so that the event loop stays free for Redis clients and other nodes.

When a node dies, thousands of its clients reconnect to the others at once. Each turn spends WEB_TURN_S on the input
that waits, in this order:

1. One piece from each connected client, and queries. Their connections are not read while they wait.
2. Newcomers, which ask for a WebSocket or an event stream. One is admitted even if the time is used up.
3. Further pieces of clients that have sent much at once. So one such client can't keep newcomers out.

Each step serves the app that has used the least time first (app_queues.py), and an app's clients in order of arrival.
A newcomer that still waits after WEB_NEWCOMER_WAIT_S is turned away.

A gateway passes client events to its upstream node in order. So that no backlog forms there, an app's input also waits
while the app has used up its share of WEB_EVENTS_IN_FLIGHT.

Publishing can make the turns of a busy process long. The time for step 1 grows with them, because with a fixed
time, connected clients would get an ever smaller share.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Protocol

from riverbus import limits
from riverbus.core.model.shares import Shares, room_of
from riverbus.core.model.tenants import OUTSIDE
from riverbus.runtime.pusher.app_queues import AppQueues

Act = Callable[[], bool | None]  # True: it has more to do, and is called again
_HELD_S = 0.001  # between two attempts while all waiting apps have too many events in flight


class Newcomer(Protocol):
    """A client that asks for a lasting connection. One of these methods is called, unless it leaves first."""

    def admit(self) -> None: ...

    def turn_away(self) -> None: ...


class InputScheduler:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, in_flight: Shares | None = None, app_count: Callable[[], int] = lambda: 1
    ) -> None:
        self._loop = loop
        self._in_flight = Shares() if in_flight is None else in_flight
        self._app_count = app_count
        self._queue: AppQueues[asyncio.Transport, list[Act]] = AppQueues()  # what each connection waits for
        self._newcomers: AppQueues[Newcomer, float] = AppQueues()  # with their times of arrival
        self._left_s = limits.WEB_TURN_S  # for input that is handled as it arrives
        self._paused_at: float | None = None  # when the last turn stopped, if it left any waiting
        self._is_scheduled = False

    def submit(self, transport: asyncio.Transport, act: Act, app_id: str = OUTSIDE) -> None:
        """Calls `act` now, or after the app's clients that wait. By then the connection may have ended."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._go_on)
        if not self._queue.count and self._left_s > 0 and self._in_flight.total < limits.WEB_EVENTS_IN_FLIGHT:
            began = perf_counter()
            has_more = act()
            self._left_s -= perf_counter() - began
            if not has_more:
                return
        if not transport.is_closing():
            transport.pause_reading()
        self._queue.add(app_id, transport, []).append(act)

    def arrive(self, newcomer: Newcomer, app_id: str = OUTSIDE) -> None:
        """Admits a newcomer now if nobody waits. Otherwise it waits too.

        If too many wait, the latest newcomer of the app with the most newcomers is turned away.
        """
        self._schedule()
        newcomers = self._newcomers
        if self._queue.count or newcomers.count or self._left_s <= 0:
            newcomers.add(app_id, newcomer, self._loop.time())
            if newcomers.count > limits.WEB_NEWCOMERS_MAX:
                longest = max(newcomers.lanes[app_id], *newcomers.lanes.values(), key=len)
                newcomers.take(longest, newest=True)[0].turn_away()
        else:
            began = perf_counter()
            newcomer.admit()
            self._left_s -= perf_counter() - began

    def leave(self, newcomer: Newcomer, app_id: str = OUTSIDE) -> None:
        """Removes a newcomer that waits."""
        self._newcomers.remove(app_id, newcomer)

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
        is_held = False
        try:
            if self._queue.count:
                is_held = self._serve_round(began + self._first_round_s(began))
            if self._newcomers.count:
                self._admit_newcomers(until)
                self._turn_away_overdue()
            while self._queue.count and not is_held and perf_counter() < until:
                is_held = self._serve_round(until)
        finally:
            self._queue.stop_skipping()
            self._paused_at = None
            if is_held and self._queue.count and not self._newcomers.count and not self._is_scheduled:
                self._is_scheduled = True
                self._loop.call_later(_HELD_S, self._go_on)
            elif self._queue.count or self._newcomers.count:
                self._paused_at = perf_counter()
                self._schedule()

    def _first_round_s(self, now: float) -> float:
        """Returns the time that connected clients may take before newcomers are served."""
        others_s = 0.0 if self._paused_at is None else now - self._paused_at
        share_s = max(limits.WEB_TURN_S, others_s * limits.WEB_TURN_SHARE)
        return min(share_s, limits.WEB_TURN_S * limits.WEB_TURN_STRETCH_MAX)

    def _serve_round(self, until: float) -> bool:
        """Serves as many pieces as there are waiting connections, or as the time allows, and at least one.

        Returns True if no app is left that may be served.
        """
        queue, now = self._queue, perf_counter()
        for _ in range(queue.count):
            if (lane := queue.least_served()) is None:
                return True
            if self._in_flight.total >= limits.WEB_EVENTS_IN_FLIGHT and not self._has_room(lane.app_id):
                queue.skip()
                continue
            transport, acts = queue.take(lane)
            act = acts.pop(0)
            if acts:
                queue.add(lane.app_id, transport, acts)
            elif not transport.is_closing():
                transport.resume_reading()
            if act():
                if not transport.is_closing():
                    transport.pause_reading()
                queue.add(lane.app_id, transport, []).insert(0, act)
            began, now = now, perf_counter()
            lane.used_s += now - began
            if now >= until:
                break
        return False

    def _has_room(self, app_id: str) -> bool:
        held, total = self._in_flight.held_by(app_id), self._in_flight.total
        return room_of(held, total, limits.WEB_EVENTS_IN_FLIGHT, self._app_count()) > 0

    def _admit_newcomers(self, until: float) -> None:
        """Admits as many newcomers as the time allows, and at least one."""
        now = perf_counter()
        while (lane := self._newcomers.least_served()) is not None:
            self._newcomers.take(lane)[0].admit()
            began, now = now, perf_counter()
            lane.used_s += now - began
            if now >= until:
                break

    def _turn_away_overdue(self) -> None:
        """Turns away those that have waited too long. This has its own time, as a busy turn would leave it none."""
        until = perf_counter() + limits.WEB_TURN_S
        now = self._loop.time()
        for lane in list(self._newcomers.lanes.values()):
            while lane and now - next(iter(lane.values())) >= limits.WEB_NEWCOMER_WAIT_S:
                self._newcomers.take(lane)[0].turn_away()
                if perf_counter() >= until:
                    return
