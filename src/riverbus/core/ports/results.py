"""The types in which the state machine reports what an applied log entry did.

The state machine (state/machine.py) knows nothing about clients. It returns an `AppliedEntry` with the outcome of each
operation, the appended messages and the changed keys. turn/host.py turns that report into replies and deliveries.
"""

from __future__ import annotations

from typing import Any

import msgspec

from riverbus._native import Runs

Event = tuple[str, str, bytes]  # (class, event, key), as in `notify-keyspace-events`
LEASE_NEWS = b"__riverbus__:lease:"  # followed by a lease's ID, names the change that wakes the lease's client
CREATED = "created"  # only in `changes`: a collection was created under this name, and pops may be waiting for it
ERASED = "erased"  # only in `changes`: BUS.ERASE was applied to this channel or stream


class BatchResult(msgspec.Struct):
    """The result of applying one batch.

    `outcomes` has one item per operation. For a run (consecutive messages to one channel), the outcome is None on
    success, or else the error. The appended messages are in `appended`.
    """

    origin: int
    seq: int
    ops: list[Any]
    outcomes: list[Any]
    appended: Runs
    events: dict[int, list[Event]]  # keyed by the operation's index in `ops`
    work_marks: list[int] = []  # the work counter at the start of the batch, and after each operation other than a run


class AppliedEntry(msgspec.Struct):
    time_ms: int
    results: list[BatchResult]
    events: list[Event] = []  # events for the keys that expired after the last batch
    changes: list[Event] = []  # all events except XADD's; if events are off, only those that blocked readers need
    expired_keys: int = 0
    work: int = 0  # counts the operations, and the commands and keys inside them
    has_flushed: bool = False
    has_new_rules: bool = False  # different channel rules are in force from now on
    has_new_view: bool = False  # the rules, the format version or the settings have changed
    size_bytes: int = 0  # the size of the encoded entry
    evicted_keys: int = 0
    failed_reads: list[tuple[str, Exception]] = []  # reads that a bug has failed, with their commands' names
