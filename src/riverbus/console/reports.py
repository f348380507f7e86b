"""The reports that only the console asks for. Those of channels, history and keys have files of their own.

Here are `group`, with claims of a consumer group's entries, and `pulse`. core/local/groups.py lists all groups.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Any

import msgspec

from riverbus.commands import XClaim, XInfoConsumers, XPending
from riverbus.commands.databases import stored_name
from riverbus.console import channels, contents, history, keys, stream_text, streams
from riverbus.console.channels import database_of, number_of, worded
from riverbus.console.history import id_of
from riverbus.core.delivery.reports import Given, name_of_text
from riverbus.core.local.state import machine_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.status import Status
from riverbus.core.sessions.registry import Registry
from riverbus.limits import PENDING_SHOWN_MAX, PULSE_SECONDS
from riverbus.messages import ID_MAX, ID_MIN, ErrorReply


def add_reports(registry: Registry) -> None:
    """Registers the console's reports. Each function's docstring says what may be asked, and what the answer has."""
    reports = {
        "channels": channels.find,
        "channel": channels.describe,
        "history": history.read,
        "keys": keys.find,
        "key": contents.read,
        streams.REPORT: streams.find,
        stream_text.REPORT: stream_text.read,
        "group": _describe_group,
    }
    for report_name, report in reports.items():
        registry.reports.add(report_name, partial(report, registry))


def _describe_group(registry: Registry, given: Given) -> Task[object]:
    """Returns a group's consumers as in XINFO CONSUMERS, its oldest pending entries, and `pending_count`.

    It takes `stream`, `database` and `group`.
    """
    backend, (name, group) = registry.backend, _group_of(given)
    shard = backend.shard_of(name)
    consumers: Any = yield from fetching(
        registry.reads.volume, lambda: backend.query(shard, XInfoConsumers(name, group))
    )
    if isinstance(consumers, ErrorReply):
        raise ValueError(consumers.text.partition(" ")[2])
    command = XPending(name, group, ID_MIN, ID_MAX, PENDING_SHOWN_MAX)
    pending: Any = yield from machine_of(registry, name).query_in_steps(command, backend.time_ms(shard))
    summary: Any = yield from machine_of(registry, name).query_in_steps(XPending(name, group), backend.time_ms(shard))
    return {
        "pending_count": summary[0],
        "consumers": [worded(consumer) for consumer in consumers],
        "pending": [
            worded({b"id": id_, b"consumer": consumer, b"idle": idle_ms, b"deliveries": deliveries})
            for id_, consumer, idle_ms, deliveries in pending
        ],
    }


def _group_of(given: Given) -> tuple[bytes, bytes]:
    """The names of the stream and of the group. Raises ValueError."""
    stream = stored_name(name_of_text(given.get("stream", "")), database_of(given))
    return stream, name_of_text(given.get("group", ""))


def claim_of(given: Given) -> XClaim:
    """Gives the pending entry `id` to the `consumer`. Raises ValueError."""
    if not all(given.get(name) for name in ("stream", "group", "consumer", "id")):
        raise ValueError("stream, group, id (of a pending entry) and consumer (who gets it) must all be given")
    return XClaim(*_group_of(given), name_of_text(given["consumer"]), 0, (id_of(given["id"]),), just_id=True)


class Second(msgspec.Struct):
    """Messages of one second, at this node and its gateways. The times are averages; None if there was none."""

    at_ms: int  # the node's clock, at the second's end
    published: float
    delivered: float
    dropped: float
    publish_ms: float | None  # from a client's command to its acknowledgement; also None if a publish failed
    flush_ms: float | None  # of the log, to the disk


class Pulse:
    """What a node did in each of the last seconds, so that a chart begins with the past.

    Call `poll` about once a second.
    """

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
