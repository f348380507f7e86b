"""Logs what has changed at a node. docs/reference/log-events.md explains each line.

It compares the node's status once a second. So no hot path has to log, and many clients can't fill the log: there is
at most one line a second for each kind of event.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import structlog

from riverbus.core.access.log import DenialLog
from riverbus.core.model import counters
from riverbus.core.model.status import Status

log = structlog.get_logger("riverbus.node")

REFUSALS_SHOWN = 5  # lines a second
GIVEN_UP = {
    counters.WINDOW_PASSED: "a subscriber fell so far behind that messages are gone: it was told of the gap",
    counters.RESTORE_GAP: "a subscriber may have missed messages that came after the backup: it was told of the gap",
    counters.HISTORY_UNREADABLE: "a client needed history that this node can't read: it was disconnected",
    counters.TOO_MANY_CURSORS: "a subscriber fell behind in too many channels: it was disconnected",
    counters.REPLIES_UNREAD: "a client did not read its replies: it was disconnected",
    counters.CLIENTS_MEMORY: "a client held too much of the node's memory: it was disconnected",
    counters.USER_REVOKED: "a client was disconnected: its user has lost the right to be here",
    counters.MONITOR_SLOW: "a client of MONITOR did not keep up: it was disconnected",
    counters.EVENTS_UNREAD: "keyspace events were dropped: their subscriber did not keep up",
    counters.RELAY_DROPPED: "messages of durability none were dropped: another node was away or did not keep up",
    counters.EPHEMERAL_UNREAD: "messages of durability none were dropped: their subscriber did not keep up",
    counters.DURABLE_UNAVAILABLE: "a durable subscriber found no leader: it was disconnected, to try another node",
    counters.MEMORY_UNCONFIRMED: "messages of durability memory were answered, and not seen on disk in time",
    counters.HOME_LOST: "clients were disconnected: they had a command or state at a home that was lost",
    counters.API_UNSIGNED: "a backend's request was refused: its signature is wrong, or too old",
    counters.WEB_FULL: "pages were sent away: their app, or this node, has as many as it may",
    counters.EVENTS_FAST: "a backend's events were refused: its app has published too many in a second",
    counters.HOOK_REFUSED: "webhooks were dropped: they were not taken in time, or too many waited",
    counters.API_CROWDED: "a backend's connection was closed to make room for others",
}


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
