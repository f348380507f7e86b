"""What a node did in each of the last seconds, so that a chart begins with the past: the report `pulse`."""

from __future__ import annotations

from collections import deque

import msgspec

from riverbus.console.channels import number_of
from riverbus.core.delivery.reports import Given
from riverbus.core.model.status import Status
from riverbus.limits import PULSE_SECONDS


class Second(msgspec.Struct):
    """Messages of one second, at this node and its gateways. The times are averages; None if there was none."""

    at_ms: int  # the node's clock, at the second's end
    published: float
    delivered: float
    dropped: float
    publish_ms: float | None  # from a client's command to its acknowledgement; also None if a publish failed
    flush_ms: float | None  # of the log, to the disk


class Pulse:
    """Call `poll` about once a second."""

    def __init__(self) -> None:
        self._seconds: deque[Second] = deque(maxlen=PULSE_SECONDS)
        self._before: tuple[float, Status] | None = None

    def poll(self, status: Status, now: float, wall_ms: int) -> None:
        if self._before is not None and (passed := now - self._before[0]) > 0:
            self._seconds.append(between(self._before[1], status, passed, wall_ms))
        self._before = now, status

    def report(self, given: Given) -> list[Second]:
        """A list of `Second`, the oldest first. `seconds`: only the newest so many."""
        count = number_of(given, "seconds", PULSE_SECONDS, PULSE_SECONDS)
        return list(self._seconds)[max(0, len(self._seconds) - count) :]


def between(before: Status, after: Status, seconds: float, wall_ms: int = 0) -> Second:
    """The average second between two statuses."""
    old, new = before.all_sessions, after.all_sessions
    replies = new.publish_replies - old.publish_replies
    flushes, flush_ns = (after.log.get(name, 0) - before.log.get(name, 0) for name in ("syncs", "sync_ns_total"))
    is_acknowledged = replies and new.publish_failures == old.publish_failures
    return Second(
        wall_ms,
        round((new.published_messages - old.published_messages) / seconds, 1),
        round((new.delivered_messages - old.delivered_messages) / seconds, 1),
        round((sum(new.dropped.values()) - sum(old.dropped.values())) / seconds, 1),
        round((new.publish_usec - old.publish_usec) / replies / 1e3, 3) if is_acknowledged else None,
        round(flush_ns / flushes / 1e6, 3) if flushes else None,
    )
