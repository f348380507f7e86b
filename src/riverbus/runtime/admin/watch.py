"""Logs what has changed at a node. docs/reference/log-events.md explains each line.

It compares the node's status once a second. So no hot path has to log, and many clients can't fill the log: there is
at most one line a second for each kind of event.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import structlog

from riverbus.core.access.users import DenialLog
from riverbus.core.model.counters import REASONS
from riverbus.core.model.status import Status

log = structlog.get_logger("riverbus.node")

REFUSALS_SHOWN = 5  # lines a second
GIVEN_UP = {reason: event for reason, event in REASONS.items() if event is not None}
_FORGOTTEN = "a commit index beyond the log"  # a leader names no entry that the follower has not confirmed


class Watch:
    def __init__(self, free_bytes: Callable[[], int]) -> None:
        self._free_bytes = free_bytes
        self._before = Status()
        self._unready_since = 0.0
        self._refused: dict[int, int] = {}  # by the number of the entry in ACL LOG: how often
        self._refused_total = 0
        self._has_forgotten = False

    def poll(self, status: Status, now: float, denials: DenialLog, last_dropped: Mapping[str, str]) -> None:
        """`denials` and `last_dropped` name clients, which the status does not."""
        before, self._before = self._before, status
        if status.disk_full and not before.disk_full:
            reason = status.why_disk_full
            log.error("the disk is full: publishes are refused", reason=reason, free_bytes=self._free_bytes())
        elif before.disk_full and not status.disk_full:
            log.info("the disk has room again: publishes are taken")
        self._log_readiness(status, before, now)
        if not self._has_forgotten and str(status.last_bad_message).endswith(_FORGOTTEN):
            self._has_forgotten = True
            log.error("this node has forgotten what it had confirmed: is its data directory an old copy?")
        led = status.led_shards
        if gained := sorted(led - before.led_shards):
            log.info("this node leads more shards", shards=gained, leads=len(led))
        if lost := sorted(before.led_shards - led):
            log.info("this node leads fewer shards", shards=lost, leads=len(led))
        self._log_refusals(denials)
        for reason, event in GIVEN_UP.items():
            if more := status.sessions.dropped.get(reason, 0) - before.sessions.dropped.get(reason, 0):
                log.warning(event, count=more, client=last_dropped.get(reason), reason=reason)

    def _log_readiness(self, status: Status, before: Status, now: float) -> None:
        if status.reasons and not before.reasons:
            self._unready_since = now
            if status.is_gateway:
                log.warning("this edge cannot take writes", reasons=status.reasons)
            else:
                log.warning("this node cannot take writes", reasons=status.reasons)
        elif before.reasons and not status.reasons:
            after_s = round(now - self._unready_since, 1)
            if status.is_gateway:
                log.info("this edge takes writes again", after_s=after_s)
            else:
                log.info("this node takes writes again", after_s=after_s)

    def _log_refusals(self, denials: DenialLog) -> None:
        """ACL LOG adds what is refused again to the entry of the first time."""
        if denials.total == self._refused_total:
            return
        more, self._refused_total = denials.total - self._refused_total, denials.total
        before, self._refused = self._refused, {entry.number: entry.count for entry in denials}
        refused = [entry for entry in denials if entry.count > before.get(entry.number, 0)]
        for entry in refused[:REFUSALS_SHOWN]:
            count = entry.count - before.get(entry.number, 0)
            more -= count
            event = "a login was refused" if entry.reason == "auth" else f"a client has no right to this {entry.reason}"
            address = next((part[5:] for part in entry.client.split() if part.startswith("addr=")), "")
            object_ = entry.object.decode(errors="replace")
            log.warning(event, count=count, user=entry.user, address=address, object=object_)
        if more:
            log.warning("more was refused: see ACL LOG", count=more)
