"""What a node did in each of the last seconds, so that a chart begins with the past: the topic `pulse`."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

from riverbus.console.channels import number_of
from riverbus.core.counters import PUBLISHES
from riverbus.limits import PULSE_SECONDS

if TYPE_CHECKING:
    from riverbus.core.delivery.topics import Given
    from riverbus.core.sessions.registry import Registry


class Second(msgspec.Struct):
    """Messages of one second, at this node. `publish_ms` and `flush_ms` are averages; None if there was none."""

    at_ms: int  # the node's clock, at the second's end
    published: float
    delivered: float
    dropped: float
    publish_ms: float | None  # from a client's command to its acknowledgement; also None if a publish failed
    flush_ms: float | None  # of the log, to the disk


class _Totals(msgspec.Struct):
    published: int = 0
    delivered: int = 0
    dropped: int = 0
    answers: int = 0
    answer_us: float = 0.0
    flushes: int = 0
    flush_ns: int = 0
    failures: int = 0  # of publishes: their times are among those of the answers


class Pulse:
    """Call `look` about once a second."""

    def __init__(self) -> None:
        self._seconds: deque[Second] = deque(maxlen=PULSE_SECONDS)
        self._before: tuple[float, _Totals] | None = None

    def look(self, registry: Registry, log: Mapping[str, int]) -> None:
        """`log`: the statistics of the node's log."""
        counters, now = registry.counters, registry.backend.time()
        publishes = counters.acknowledgements
        totals = _Totals(
            counters.published_messages,
            counters.delivered_messages,
            sum(counters.dropped.values()),
            sum(publishes.counts),
            publishes.usec,
            log.get("syncs", 0),
            log.get("sync_ns_total", 0),
            sum(counters.failed.get(name, 0) for name in PUBLISHES),
        )
        if self._before is not None and now > self._before[0]:
            self._seconds.append(_between(*self._before, now, totals, registry.backend.wall_ms()))
        self._before = now, totals

    def tell(self, given: Given) -> list[Second]:
        """A list of `Second`, the oldest first. `seconds`: only the newest so many."""
        count = number_of(given, "seconds", PULSE_SECONDS, PULSE_SECONDS)
        return list(self._seconds)[max(0, len(self._seconds) - count) :]


def _between(was: float, before: _Totals, now: float, totals: _Totals, wall_ms: int) -> Second:
    passed = now - was
    answers, flushes = totals.answers - before.answers, totals.flushes - before.flushes
    is_acknowledged = answers and totals.failures == before.failures
    return Second(
        wall_ms,
        round((totals.published - before.published) / passed, 1),
        round((totals.delivered - before.delivered) / passed, 1),
        round((totals.dropped - before.dropped) / passed, 1),
        round((totals.answer_us - before.answer_us) / answers / 1e3, 3) if is_acknowledged else None,
        round((totals.flush_ns - before.flush_ns) / flushes / 1e6, 3) if flushes else None,
    )
