"""Reports a gateway's counters to its home, whenever the home asks (core/sessions/gateways.py).

A report is a record of its own, so it counts even if the home has stopped waiting for it. Its cost does not grow with
the number of messages, nor with that of web clients.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from riverbus.core.delivery.reports import Given
from riverbus.core.model.counters import Totals, growth
from riverbus.core.model.levels import LOST_EDGES
from riverbus.core.model.status import Usage
from riverbus.core.sessions.gateways import REPORT_NOW, Gauges, Report
from riverbus.messages.feed import Reported

if TYPE_CHECKING:
    from riverbus.core.gateway.home import HomeLink
    from riverbus.core.pusher.service import PusherService

_SLOW_MAX = 512  # entries for SLOWLOG in one report, of up to 5 kB each


class Reporter:
    def __init__(self, pusher: PusherService, home: HomeLink) -> None:
        self._pusher = pusher
        self._registry = pusher.registry
        self._home = home
        self.usage: Callable[[], Usage] = Usage  # the world sets it
        self._counted: Totals = {}  # as of the last report
        self._apps: Totals = {}
        self._rejected = 0
        self._subscribers = 0
        self._subscribers_of = 0  # `interests_sent` when they were counted
        self._is_stopping = False
        pusher.registry.reports.add(REPORT_NOW, self._send)

    def on_stop(self) -> None:
        """The gateway stops on purpose, so its home is not to report it as lost."""
        self._is_stopping = True
        self._send({})

    def _send(self, given: Given) -> None:
        if self._home.link is not None:
            self._home.flush()
            self._home.send(Reported(int(given.get("round", 0)), msgspec.msgpack.encode(self._report())))

    def _report(self) -> Report:
        registry, counters, now = self._registry, self._registry.counters, self._registry.backend.time()
        counted, apps = counters.totals(), self._pusher.status()
        gauges = Gauges(
            connected=len(registry.by_id),
            subscribers=self._count_subscribers(),
            browsers=len(registry.web_clients),
            memory_bytes=registry.client_memory.bytes,
            held_back=registry.client_memory.held_back_count,
            watched=sum(registry.fanout.sizes().values()),
            apps={app: traffic.pop("connected") for app, traffic in apps.items()},
            usage=self.usage(),
        )
        report = Report(gauges, growth(counted, self._counted), growth(apps, self._apps))
        report.rejected = registry.rejected - self._rejected
        dropped = report.counted.get("dropped", {})
        report.last_dropped = {reason: client for reason, client in counters.last_dropped.items() if reason in dropped}
        report.gaps = [msgspec.structs.replace(gap, at=gap.at - now) for gap in counters.gaps]
        report.slow = registry.slowlog.take(_SLOW_MAX)
        if registry.backend.view.level >= LOST_EDGES:
            report.is_stopping = self._is_stopping
        counters.gaps.clear()
        self._counted, self._apps, self._rejected = counted, self._apps | apps, registry.rejected
        return report

    def _count_subscribers(self) -> int:
        """It scans all Redis clients, but only after a subscription has begun or ended."""
        registry = self._registry
        if self._subscribers_of != self._home.interests_sent:
            self._subscribers_of = self._home.interests_sent
            self._subscribers = sum(each.is_subscriber for each in registry.by_id.values())
        return self._subscribers
