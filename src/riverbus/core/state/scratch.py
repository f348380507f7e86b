"""Holds the temporary state that the commands of one log entry share, available to them as `space.entry`.

Each entry that contains commands starts with a new `EntryScratch`, and each draft (a working copy of the keyspace) has
its own. The scratch is never included in a snapshot. Between entries, a shard keeps the last entry's scratch, whose
index and timestamp show how recent the keyspace is.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from msgspec import Struct, field
from xxhash import xxh3_64_hexdigest

from riverbus.commands import name_of
from riverbus.core.model.refusals import INTERNAL_ERROR
from riverbus.core.ports.results import Event
from riverbus.core.state.entries import Batch
from riverbus.core.state.operations import AnyCommand
from riverbus.messages import ErrorReply, Reply


class EntryScratch(Struct):
    """An entry's position in the log, and what its commands have done so far."""

    index: int = 0
    time_ms: int = 0
    wants_events: bool = False  # keyspace events are recorded only on demand
    batches: Sequence[Batch] = ()  # until the entry ends
    lineage: Sequence[bytes] = ()  # the running hash before the entry, and the entry's bytes; until the entry ends
    _tag: bytes = b""

    # The transaction that is applied now.
    is_admitted: bool = False  # it was admitted as a whole, so its writes don't check the room (admission.py)
    lag_ms: int = 0  # deadlines are set and met so long before `time_ms`: when the script ran whose writes are applied

    # What the entry has done.
    events: dict[int, list[Event]] = field(default_factory=dict)  # of the present batch, by the index of the operation
    changes: list[Event] = field(default_factory=list)
    expired: int = 0  # the number of expired keys that it has freed
    evicted: int = 0
    digest: int = 0  # for the running hash: a sum over the collections and `HttpState`s that it has changed
    failed_reads: list[tuple[str, Exception]] = field(default_factory=list)  # each command's name, and its bug
    has_flush: bool = False  # it has deleted keys without naming them in `changes`
    has_effects: bool = False  # the scripts that were drafted for it have taken effect (drafts/effects.py)

    # The replies that it holds until it ends.
    reply_bytes: int = 0  # of its transactions
    reply_strings: dict[bytes, bytes] | None = None  # from its first pause on; see `work.shared`
    read_replies: dict[int, Reply] = field(default_factory=dict)  # to its deferred reads, by their numbers

    @property
    def tag(self) -> bytes:
        """A hash of the log up to and including this entry, in 16 hexadecimal digits.

        All replicas compute the same tag. Logs that have diverged, such as two restores of one backup, have different
        tags from then on, because entries contain the random boot IDs of the processes that wrote them.
        """
        if not self._tag:
            self._tag = xxh3_64_hexdigest(b"".join(self.lineage)).encode()
        return self._tag

    def fail_read(self, read: AnyCommand, error: Exception) -> ErrorReply:
        """Records a read's bug for the node to report, and returns the read's reply."""
        self.failed_reads.append((name_of(read), error))
        return INTERNAL_ERROR

    @contextmanager
    def admitted(self) -> Iterator[None]:
        """Lets the block write without a check of the room."""
        was_admitted, self.is_admitted = self.is_admitted, True
        try:
            yield
        finally:
            self.is_admitted = was_admitted
