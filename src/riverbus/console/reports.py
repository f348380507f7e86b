"""Registers the reports that only the console asks for, and has that of one consumer group, and its claims.

core/local/groups.py lists all groups.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from riverbus.commands import XClaim, XInfoConsumers, XPending
from riverbus.commands.databases import stored_name
from riverbus.console import channels, history
from riverbus.console.channels import number_of, worded
from riverbus.console.history import id_of
from riverbus.core.delivery.reports import Given, name_of_text
from riverbus.core.local.state import machine_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.sessions.registry import Registry
from riverbus.limits import DATABASES, PENDING_SHOWN_MAX
from riverbus.messages import ID_MAX, ID_MIN, ErrorReply


def add_reports(registry: Registry) -> None:
    """Each function's docstring says what may be asked, and what the answer has."""
    reports = {
        "channels": channels.find,
        "channel": channels.describe,
        "history": history.read,
        "group": _describe_group,
    }
    for report_name, report in reports.items():
        registry.reports.add(report_name, partial(report, registry))


def _describe_group(registry: Registry, given: Given) -> Task[object]:
    """`stream`, `database`, `group`: its consumers as in XINFO CONSUMERS, and the oldest pending entries."""
    backend, (name, group) = registry.backend, _group_of(given)
    shard = backend.shard_of(name)
    consumers: Any = yield from fetching(
        registry.reads.volume, lambda: backend.query(shard, XInfoConsumers(name, group))
    )
    if isinstance(consumers, ErrorReply):
        raise ValueError(consumers.text.partition(" ")[2])
    command = XPending(name, group, ID_MIN, ID_MAX, PENDING_SHOWN_MAX)
    pending: Any = yield from machine_of(registry, name).query_in_steps(command, backend.time_ms(shard))
    return {
        "consumers": [worded(consumer) for consumer in consumers],
        "pending": [
            worded({b"id": id_, b"consumer": consumer, b"idle": idle_ms, b"deliveries": deliveries})
            for id_, consumer, idle_ms, deliveries in pending
        ],
    }


def _group_of(given: Given) -> tuple[bytes, bytes]:
    """The names of the stream and of the group. Raises ValueError."""
    if (database := number_of(given, "database", 0, DATABASES)) == DATABASES:
        raise ValueError(f"database is a number below {DATABASES}")
    return stored_name(name_of_text(given.get("stream", "")), database), name_of_text(given.get("group", ""))


def claim_of(given: Given) -> XClaim:
    """Gives the pending entry `id` to the `consumer`. Raises ValueError."""
    if not all(given.get(name) for name in ("stream", "group", "consumer", "id")):
        raise ValueError("name the stream, the group, the id of a pending entry, and the consumer that gets it")
    return XClaim(*_group_of(given), name_of_text(given["consumer"]), 0, (id_of(given["id"]),), just_id=True)
