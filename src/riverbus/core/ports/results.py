"""What an applied log entry means for the rest of the node: outcomes, appended messages, and changed keys."""

from __future__ import annotations

from typing import Any

import msgspec

from riverbus._native import Runs

Event = tuple[str, str, bytes]  # (class, event, key), as `notify-keyspace-events` has them
LEASE_NEWS = b"__riverbus__:lease:"  # with a lease's id, the name of a change that wakes its client
CREATED = "created"  # only among `changes`: a collection has appeared under this name, for which pops may wait
ERASED = "erased"  # likewise: BUS.ERASE has named this channel or stream


class BatchResult(msgspec.Struct):
    """What applying one batch has done. Each operation has an outcome. That of a run is None, or its refusal."""

    origin: int
    seq: int
    ops: list[Any]
    outcomes: list[Any]
    appended: Runs
    events: dict[int, list[Event]]  # by the index of the operation
    work_marks: list[int] = []  # the meter of work at its start, and after each operation that is no run


class AppliedEntry(msgspec.Struct):
    time_ms: int
    results: list[BatchResult]
    events: list[Event] = []  # of the keys that expired after the last batch
    changes: list[Event] = []  # all events but those of XADD; if events are not wanted, those for blocked readers
    expired_keys: int = 0
    work: int = 0  # operations, and the commands and keys inside them
    has_flushed: bool = False
    has_new_rules: bool = False  # other channel rules hold from now on
    has_new_view: bool = False  # rules, level or settings have changed
    size_bytes: int = 0  # of the entry
    evicted_keys: int = 0
