"""Records writes to an app's streams in the app's debug log (debug_log.py), while someone is watching that log.

Every node applies every write, but only one node records it:

- An append is recorded by the node that submitted it. If a gateway (a worker or an edge) submitted the append, the
  gateway's upstream node records it.
- The creation of a stream, the attempts of its writers and its end are recorded by the shard's leader, because an end
  caused by expiry has no submitter.

Each record carries the timestamp of its Raft log entry, so records from different nodes sort in log order.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import msgspec

from riverbus import limits
from riverbus._native import NotYet
from riverbus.commands import (
    WRITER_VERBS,
    StreamIdle,
    StreamLapse,
    StreamTake,
    StreamVerdict,
    StreamWrite,
    XLen,
    media_type,
    written_of,
)
from riverbus.commands.fields import DamagedFields, decode_fields
from riverbus.core.loop.cold_reads import without_blocking
from riverbus.core.ports.queries import ReadStream
from riverbus.core.ports.results import AppliedEntry, BatchResult
from riverbus.core.pusher.watches import APPEND, STREAM, AppWatch, Record, stream_name
from riverbus.core.sessions.registry import Registry
from riverbus.messages import XADD, MessageId
from riverbus.messages.http_streams import FAILURES, JSON, NOW

_CHANGES = {"xcreate": "created", "xclose": "closed", "del": "removed"}  # by keyspace event
_Details = dict[str, Any]


def record_changes(watch: AppWatch, entry: AppliedEntry, registry: Registry) -> None:
    """Records the streams that the entry has created, closed or removed, and the attempts of their writers."""
    backend = registry.backend
    for (what, key), details in _changes_of(entry).items():
        watch.end_appends(stream_name(watch.app, key))
        subject = watch.wanted_stream(STREAM, key)
        if subject is None or not backend.leads(backend.shard_of(key)):
            continue
        if watch.has_room(STREAM, backend.time()):
            state = {} if what == "removed" else _state_of(registry, key)
            watch.add(Record(entry.time_ms, STREAM, what, subject, state | details))
        else:
            watch.count += 1


def _changes_of(entry: AppliedEntry) -> dict[tuple[str, bytes], _Details]:
    """Returns each change of a key once. A take stands for its stream's creation, and a closing for its failure."""
    changes = {(what, key): details for batch in entry.results for what, key, details in _attempts_of(batch)}
    for _, event, key in entry.changes:
        what = _CHANGES.get(event)
        if what == "closed":
            changes.pop(("interrupted", key), None)
            changes[what, key] = {}
        elif what is not None and ("taken", key) not in changes:
            changes[what, key] = {}
    return changes


def _attempts_of(batch: BatchResult) -> Iterator[tuple[str, bytes, _Details]]:
    """Yields the attempts that a batch has begun, and those that have ended without success."""
    for op, outcome in zip(batch.ops, batch.outcomes, strict=True):
        if type(op) is StreamTake and _verdict_of(outcome) is StreamVerdict.DONE:
            writer = (op.terms.name or op.writer).decode(errors="replace")
            yield "taken", op.key, {"writer": writer, "attempt": written_of(outcome).epoch, "again": op.again}
        elif failure := _failure_of(op, outcome):
            yield "interrupted", op.key, {"end": failure}


def _failure_of(op: object, outcome: object) -> str:
    """Returns the failure with which an operation has ended an attempt, or the empty string."""
    if isinstance(op, StreamLapse | StreamIdle):
        return "abandoned" if outcome == 1 else ""
    if type(op) is not StreamWrite or op.verb not in WRITER_VERBS:
        return ""
    verdict = _verdict_of(outcome)
    if op.verb in ("write", "step"):
        return "failed" if verdict is StreamVerdict.SEQUENCE_GAP else ""
    return op.verb if verdict is StreamVerdict.DONE else ""


def _verdict_of(outcome: object) -> StreamVerdict | None:
    return written_of(outcome).verdict if isinstance(outcome, bytes) else None


def _state_of(registry: Registry, key: bytes) -> _Details:
    """Returns a stream's attempt, end and length, without its entry for an error. It never waits for the disk."""
    query = partial(registry.backend.query, registry.backend.shard_of(key))
    try:
        page: Any = without_blocking(registry.reads.volume, partial(query, ReadStream(key, NOW)))
        length: Any = without_blocking(registry.reads.volume, partial(query, XLen(key)))
    except NotYet, OSError:
        return {}
    if (facts := page.facts) is None:
        return {}
    has_error_entry = facts.end in FAILURES and media_type(facts.content_type) == JSON
    return {"attempt": facts.attempt, "end": facts.end, "length": length - 1 if has_error_entry else length}


def record_appends(watch: AppWatch, batch: BatchResult, gateway: str, at_ms: int, registry: Registry) -> None:
    """Records the runs of the batch that go to the app's streams."""
    prefix = watch.app.stream_prefix
    keys = {key for key, _ in batch.appended.counts() if key.startswith(prefix)}
    subjects = {key: subject for key in keys if (subject := watch.wanted_stream(APPEND, key)) is not None}
    if not subjects:
        return
    now = registry.backend.time()
    states = {key: _state_of(registry, key) for key, it in subjects.items() if watch.takes_append(it.stream, now)}
    ways = _ways_of(batch) if states else {}
    for key, _, first, bodies in batch.appended.select([subjects], 1 << XADD):
        if key not in states:
            watch.count += 1
        elif way := ways.get((key, first), "xadd"):
            details = {"id": str(first), "messages": len(bodies)}
            details |= {name: states[key].get(name, 0) for name in ("attempt", "length")}
            watch.add_append(Record(at_ms, APPEND, way, subjects[key], details, _start_of(bodies[0]), gateway), now)


def _ways_of(batch: BatchResult) -> dict[tuple[bytes, MessageId], str | None]:
    """Returns how each run has come that is no XADD, by its key and first id. None: it is the bus's own error."""
    ways: dict[tuple[bytes, MessageId], str | None] = {}
    for at, op in enumerate(batch.ops):
        if _failure_of(op, batch.outcomes[at]):
            way = None
        elif type(op) is StreamWrite:
            way = "writer" if op.verb in WRITER_VERBS else "http"
        else:
            continue
        for key, _, first, _ in batch.appended.between(at, at + 1).select():
            ways[key, first] = way
    return ways


def _start_of(body: bytes) -> bytes:
    """Returns the start of an entry's message: the value of a lone field `data`, or else its fields as JSON."""
    size = limits.DEBUG_RECORD_BYTES
    try:
        fields = decode_fields(body)
    except DamagedFields:  # watching must not stop a node
        return body[:size]
    if len(fields) == 2 and fields[0] == b"data":
        return fields[1][:size]
    texts = [field[:size].decode(errors="replace") for field in fields[: 2 * limits.KEY_PARTS_SHOWN_MAX]]
    return msgspec.json.encode(dict(zip(texts[::2], texts[1::2], strict=True)))[:size]
