"""Lists an app's streams, a part at a time: the report `app streams`. It is a search of keys (keys.py)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from riverbus.console.keys import find_names, look_up, summary_of
from riverbus.core.delivery.reports import Given, name_of_text
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import literal
from riverbus.core.state.keys.key import StreamKey

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry

REPORT = "app streams"
_ROW_US = 20


class ShownWriter(msgspec.Struct):
    """The last attempt to write a stream. That of a stream which has ended without a writer is 0."""

    name: str  # or else its id
    attempt: int
    messages: int
    end: str  # empty while it writes. If the stream is still open, that waits for a retry


def writer_of(key: StreamKey) -> ShownWriter | None:
    if (writer := key.writer) is None:
        return None
    name = (writer.terms.name or writer.producer.id).decode(errors="replace")
    return ShownWriter(name, writer.attempt, writer.messages, writer.end)


class StreamRow(msgspec.Struct):
    name: str  # without the app's prefix
    is_closed: bool
    length: int
    ttl_ms: int | None
    readers: int = 0  # the admin API adds those of all processes
    writer: ShownWriter | None = None


class StreamRows(msgspec.Struct):
    streams: list[StreamRow]
    next: str | None


def find(registry: Registry, given: Given) -> Task[StreamRows]:
    """Finds the streams under `prefix` whose name contains `match`. It takes `cursor` and `limit` too."""
    prefix = name_of_text(given.get("prefix", ""))
    pattern = b"%b*%b*" % (literal(prefix), literal(name_of_text(given.get("match", ""))))
    keys, following = yield from find_names(registry, given, 0, "stream", pattern)
    rows = []
    for key in keys:
        rows.append((yield from fetching(registry.reads.volume, partial(_row, registry, key, prefix))))
        yield _ROW_US
    return StreamRows([*filter(None, rows)], following)


def _row(registry: Registry, name: bytes, prefix: bytes) -> StreamRow | None:
    """Describes a stream, or returns None if it has gone meanwhile."""
    machine, key, now_ms = look_up(registry, name)
    if not isinstance(key, StreamKey):
        return None
    summary = summary_of(machine, key, name.removeprefix(prefix), now_ms)
    is_closed = key.http is not None and key.http.is_closed
    return StreamRow(summary.name, is_closed, summary.length, summary.ttl_ms, writer=writer_of(key))
