"""Shares the event loop and the log among the apps whose backends write over HTTP, so that a flood slows mainly itself.

Requests are handled as they arrive while two resources last:

- The turn's time. Each turn handles requests for API_TURN_S, so that turns stay short.
- The *window*, which is the size of the writes that wait for the log. The log commits writes in order, so a backlog
  there would delay every app. The backlog is kept here instead, where another app can overtake it.

An event is also charged to both for each of its subscribers, because its fan-out can cost far more than its request.

Further requests wait in their app's queue, and the app that has used the least time is served first. An app also waits
while it has no room in the window (core/model/shares.py). HTTP/1.1 has one request at a time on each connection, so a
connection's order is kept.

Short turns cost throughput, so these limits are looser while one app is *alone*: no other app has clients here or has
written recently. A process that serves only one app does not use this module.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate, groupby, islice
from math import inf
from operator import attrgetter
from time import perf_counter
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import Publish, PublishOnce
from riverbus.core.model.shares import Shares, room_of
from riverbus.core.model.tenants import OUTSIDE
from riverbus.messages import PUBLISH
from riverbus.messages.pusher import BadRequest
from riverbus.messages.refusals import Cause
from riverbus.runtime.http_server import connection_of
from riverbus.runtime.pusher.app_queues import AppQueues, Lane
from riverbus.runtime.turn import Core

if TYPE_CHECKING:
    from riverbus.runtime.pusher.dispatch import Exchange

# Requests are handled in slices, each of which shares one write. A slice ends at the first of these limits.
_SLICE_REQUESTS = 32
_SLICE_BYTES = 16 * limits.KIB  # of bodies. An event to 100 channels writes its body 100 times
_SLICE_S = 0.001  # for waiting requests, judging by the time that the app's previous slice took
_EVENTS = Publish, PublishOnce
_route_of = attrgetter("target.route")
_app_id_of = attrgetter("app.id")
_body_bytes = attrgetter("request.body_bytes")
_pending_bytes = attrgetter("pending_bytes")
_room_bytes = attrgetter("room_bytes")


class RequestScheduler:
    def __init__(self, loop: asyncio.AbstractEventLoop, core: Core) -> None:
        self._loop = loop
        self._core = core
        self._waiting: AppQueues[Exchange, float] = AppQueues()  # with their times of arrival
        self._written = Shares()  # the bytes that unanswered requests have submitted to the log
        self._charges: dict[Exchange, tuple[str, int]] = {}  # of each slice, until one of its requests is answered
        self._spent_s = 0.0
        self._stretch = 1  # the factor for the turn's time and the slices
        self._last_app = OUTSIDE
        self._shared_until = -inf
        self._is_scheduled = False

    @property
    def _has_time(self) -> bool:
        return self._spent_s < limits.API_TURN_S * self._stretch

    def submit(self, exchanges: Sequence[Exchange]) -> None:
        """Handles authorized requests, now or when it is their app's turn."""
        self._schedule()
        self._stretch = limits.API_ALONE_STRETCH if self._is_alone(exchanges) else 1
        at, window = 0, self._window_bytes()
        while at < len(exchanges) and not self._waiting.count and self._has_time and self._written.total < window:
            some = self._fitting(exchanges[at : at + _SLICE_REQUESTS * self._stretch])
            self._handle(some)
            at += len(some)
        if at < len(exchanges):
            for exchange in exchanges[at:]:
                self._enqueue(exchange)
            self._serve()

    def release(self, exchange: Exchange) -> None:
        """Frees the part of the window that a request has held for its slice."""
        app_id, size = self._charges.pop(exchange)
        self._written.add(app_id, -size)
        exchange.is_charged = False
        if self._waiting.count:
            self._schedule()

    def give_up(self, exchange: Exchange) -> None:
        """Refuses a request that has waited until its deadline."""
        self._waiting.remove(exchange.app.id, exchange)
        _refuse(exchange)

    def _is_alone(self, exchanges: Sequence[Exchange]) -> bool:
        """Notes which apps write, and returns True if no other app than that of these requests is active."""
        pusher, now, app_id = self._core.pusher, self._loop.time(), exchanges[0].app.id
        if self._last_app not in (app_id, OUTSIDE) or len(set(map(_app_id_of, exchanges))) > 1:
            self._shared_until = now + limits.API_ALONE_AFTER_S
        self._last_app = app_id
        return now >= self._shared_until and pusher.connections_of(app_id) == pusher.connection_count

    def _fitting(self, exchanges: Sequence[Exchange]) -> Sequence[Exchange]:
        """Returns the first requests, up to the one whose body fills a slice."""
        return exchanges[: 1 + bisect_left(list(accumulate(map(_body_bytes, exchanges))), _SLICE_BYTES * self._stretch)]

    def _window_bytes(self) -> int:
        """Returns the window, which grows with the log's recent throughput (core/consensus/flow_control.py)."""
        return max(limits.API_WINDOW_BYTES_MIN, int(sum(map(_room_bytes, self._core.routes)) * limits.API_WINDOW_PART))

    def _enqueue(self, exchange: Exchange) -> None:
        """Queues a request. The queue needs a limit, because a request stays in it if its client disconnects."""
        waiting, app_id = self._waiting, exchange.app.id
        if room_of(waiting.count_of(app_id), waiting.count, limits.API_REQUESTS_MAX, self._core.pusher.app_count) > 0:
            waiting.add(app_id, exchange, self._loop.time())
            exchange.is_queued = True
        else:
            _refuse(exchange)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._go_on)

    def _go_on(self) -> None:
        """Serves the waiting requests, and renews the time for those that the next turn reads."""
        self._is_scheduled = False
        self._spent_s = 0.0
        if self._waiting.count:
            self._serve()
            self._spent_s = 0.0

    def _serve(self) -> None:
        """Handles waiting requests until the time is used up, or until no app that waits has room in the window."""
        waiting, written, window = self._waiting, self._written, self._window_bytes()
        while self._has_time and (lane := waiting.least_served()) is not None:
            held = written.held_by(lane.app_id)
            if held and room_of(held, written.total, window, self._core.pusher.app_count) <= 0:
                waiting.skip()  # `release` schedules the next attempt
                continue
            some = self._take_singles() if len(lane) == 1 and written.total < window else self._take_slice(lane)
            took_s = sum([self._handle(list(of_route)) for _, of_route in groupby(some, _route_of)])
            for exchange in some:
                if (served := waiting.lanes.get(exchange.app.id)) is not None:
                    served.item_s = took_s / len(some)
                    served.used_s += served.item_s
        waiting.stop_skipping()
        if not self._has_time:
            self._schedule()

    def _take_singles(self) -> list[Exchange]:
        """Removes a slice of the next apps that have only one request each, so that many small apps share a write."""
        some: list[Exchange] = []
        size = 0
        while len(some) < _SLICE_REQUESTS and size < _SLICE_BYTES:
            if (lane := self._waiting.least_served()) is None or len(lane) > 1:
                break
            size += _body_bytes(next(iter(lane)))
            some += self._take_slice(lane)
        return some

    def _take_slice(self, lane: Lane[Exchange, float]) -> list[Exchange]:
        """Removes a slice from a lane. A request that has waited as long as a command may is refused instead."""
        some, too_old = [], self._loop.time() - self._core.wait_s
        count = self._stretch * min(_SLICE_REQUESTS, 1 + int(_SLICE_S / lane.item_s)) if lane.item_s else 1
        for exchange in self._fitting(list(islice(lane, count))):
            _, arrived_at = self._waiting.take(lane)
            exchange.is_queued = False
            if arrived_at < too_old:
                _refuse(exchange)
            else:
                some.append(exchange)
        return some

    def _handle(self, exchanges: Sequence[Exchange]) -> float:
        """Handles requests of one route, charges their writes to their apps, and returns the time that it took."""
        began, routes = perf_counter(), self._core.routes
        before = list(map(_pending_bytes, routes))
        exchanges[0].target.route.serve(exchanges)
        deliveries = self._deliveries_since(before) if self._core.registry.fanout.has_receivers else 0
        size = sum(map(_pending_bytes, routes)) - sum(before) + deliveries * limits.API_DELIVERY_BYTES // self._stretch
        if size > 0:
            self._charge(exchanges, size)
        took_s = perf_counter() - began + deliveries * limits.API_DELIVERY_S
        self._spent_s += took_s
        return took_s

    def _charge(self, exchanges: Sequence[Exchange], size: int) -> None:
        """Counts a slice's writes in the window. Several apps share a slice only while there is room, so none pays."""
        app_ids = set(map(_app_id_of, exchanges))
        app_id = app_ids.pop() if len(app_ids) == 1 else OUTSIDE
        for exchange in reversed(exchanges):
            request = exchange.request
            if not request.is_answered and not connection_of(request).is_held:  # a held request waits for news
                exchange.is_charged = True
                self._charges[exchange] = app_id, size
                self._written.add(app_id, size)
                return

    def _deliveries_since(self, pending_bytes: Sequence[int]) -> int:
        """Returns the number of subscribers, in the whole cluster, of the writes that have just been submitted."""
        receivers, count = self._core.registry.fanout.receivers, 0
        for route, before in zip(self._core.routes, pending_bytes, strict=True):
            if route.pending_bytes > before:
                count += sum([receivers(it[0], PUBLISH) for it in route.queued_since(before) if type(it) in _EVENTS])
        return count


def _refuse(exchange: Exchange) -> None:
    exchange.is_queued = False
    exchange.fail(BadRequest(Cause.NODE_BUSY()))
