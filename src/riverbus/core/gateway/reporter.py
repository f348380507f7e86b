"""Tells a gateway's home what the gateway has counted, whenever the home asks (core/sessions/gateways.py).

A report is a record of its own, so it counts even if the home has stopped waiting for it. Its cost does not grow with
the number of messages, nor with that of pages.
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
    from riverbus.core.pusher.service import Edge

_SLOW_MAX = 512  # entries for SLOWLOG in one report, of up to 5 kB each


class Reporter:
    def __init__(self, edge: Edge, home: HomeLink) -> None:
        self._edge = edge
        self._registry = edge.registry
        self._home = home
        self.usage: Callable[[], Usage] = Usage  # the world sets it
        self._counted: Totals = {}  # as of the last report
        self._apps: Totals = {}
        self._rejected = 0
        self._subscribers = 0
        self._subscribers_of = 0  # `interests_told` when they were counted
        self._is_stopping = False
        edge.registry.topics.add(REPORT_NOW, self._tell)

    def on_stop(self) -> None:
        """The gateway stops on purpose, so its home is not to report it as lost."""
        self._is_stopping = True
        self._tell({})

    def _tell(self, given: Given) -> None:
        if self._home.link is not None:
            self._home.flush()
            self._home.send(Reported(int(given.get("round", 0)), msgspec.msgpack.encode(self._report())))

    def _report(self) -> Report:
        registry, counters, now = self._registry, self._registry.counters, self._registry.backend.time()
        counted, apps = counters.totals(), self._edge.status()
        gauges = Gauges(
            connected=len(registry.by_id),
            subscribers=self._count_subscribers(),
            browsers=len(registry.pages),
            memory_bytes=registry.holdings.bytes,
            held_back=registry.holdings.held_back_count,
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
        """It looks at all Redis clients, but only after a subscription has begun or ended."""
        registry = self._registry
        if self._subscribers_of != self._home.interests_told:
            self._subscribers_of = self._home.interests_told
            self._subscribers = sum(each.is_subscriber for each in registry.by_id.values())
        return self._subscribers
