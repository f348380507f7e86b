"""Loads the on-disk history that upcoming entries will read, so that applying them does not block the event loop.

The prefetcher looks ahead in the log and loads the data for many entries in one background job, usually during their
fsync. Only one job runs at a time. Just before an entry is applied, the prefetcher checks again, and the entry waits if
anything is still missing (`FetchAttempts`). A long transaction waits in the same way before each of its parts.

If an entry needs a damaged file, the replica halts until it has copied a peer's state (storage/history/repair.py). A
replica without peers continues without the damaged data instead (state/quarantine.py).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from riverbus import limits
from riverbus._native import ENTRY_NORMAL, HistoryDamaged, Job, Log
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.channels.catalog import Catalog
from riverbus.core.state.drafts.deferred_reads import own_reads
from riverbus.core.state.entries import DamagedEntry, Entry, UnknownEntry, decode_entry
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.probing import Missing, Use, has_many_keys, names_needed, probe, record_of, uses_of
from riverbus.core.state.quarantine import Failures, Quarantine, note_failure


@dataclass(slots=True)
class FetchAttempts:
    """Bounds the wait of work that must have its data in memory before it begins.

    A read that misses the cache begins again (loop/cold_reads.py). A write cannot, so it waits beforehand, in attempts:
    it probes for what is missing (state/probing.py), a thread fetches that, and it probes again. The attempts end when
    nothing is missing, a fetch fails, or a limit is reached. Whatever is missing then is read on the event loop.

    Commands wait so before they are submitted (local/write_prefetch.py), a lone node's batches before they are proposed
    (damage_check.py), and entries before they are applied.
    """

    count: int = 0
    fetched_bytes: int = 0
    has_failed: bool = False
    are_over: bool = False  # a fetch has failed, or a limit is reached
    held: Catalog | None = None  # it keeps the needed channels in memory
    fetch: Missing | None = None  # its job runs, or its result has yet to be taken
    done_uses: int = 0  # of commands with many keys

    def next_fetch(self, space: Keyspace, uses: list[Use], time_ms: int | None) -> Missing | None:
        """Probes, and returns the fetch to `begin`. None if nothing is missing.

        Commands with many keys are probed in parts, each with attempts of its own. A fetch lies between any two parts,
        so that each has its own turn.
        """
        if len(uses) <= limits.KEYS_PER_STEP or not has_many_keys(uses):
            return probe(space, uses, time_ms, self.count)
        end = self.done_uses + limits.KEYS_PER_STEP
        fetch = probe(space, uses[self.done_uses : end], time_ms, self.count)
        if fetch is None and end < len(uses):
            self.done_uses, self.count = end, 0
            fetch = record_of(space, uses[end][0])
        return None if fetch is None else fetch._replace(needed=names_needed(space, uses) | fetch.needed)

    def begin(self, fetch: Missing, start: Callable[[Job], None], may_hold: bool = True) -> None:
        """Starts the job that reads missing channel data from disk, and counts the attempt, unless a job runs.

        With `may_hold`, nothing that the work needs is evicted until `end`. A catalog has one such set at a time.
        """
        if may_hold:
            self.held = fetch.catalog
            self.held.hold(fetch.needed, 2 * limits.PREFETCH_BYTES_MAX)
        if self.fetch is None:
            self.count, self.fetch = self.count + 1, fetch
            start(fetch.job)

    def take(self, fetch: Missing, catalog: Catalog) -> None:
        """Puts the data of a finished disk read into `catalog`, and notes whether another attempt is allowed.

        Data for another catalog is dropped: a snapshot may have replaced that one.
        """
        self.fetch = None
        self.fetched_bytes += fetch.job.bytes_done
        if fetch.catalog is catalog and not fetch.finish():
            self.has_failed = True
        is_at_limit = self.count >= limits.PREFETCH_JOBS_MAX or self.fetched_bytes >= limits.PREFETCH_BYTES_MAX
        self.are_over = self.has_failed or is_at_limit

    def restart(self) -> None:
        self.count = self.fetched_bytes = self.done_uses = 0
        self.has_failed = self.are_over = False

    def end(self) -> None:
        """Lets the cache evict the prefetched channels again, and resets the counts of attempts and bytes."""
        if self.held is not None:
            self.held.hold((), 0)
        self.held = None
        self.restart()


class BrokenState(Exception):
    """An entry has met damage halfway. The state has to be built anew, and the next try will foresee that damage."""


class _Decoded(NamedTuple):
    data: bytes
    entry: Entry
    uses: list[Use]


@dataclass(eq=False)
class Prefetcher:
    """Applies entries to a state machine, after fetching from disk what they read.

    `start` runs a job, and wakes the replica after it.
    """

    _shard: int
    _log: Log
    _start: Callable[[Job], None]
    _is_alone: Callable[[], bool]
    _failures: Failures
    _machine: StateMachine

    def __post_init__(self) -> None:
        self.halt = ""  # the damage that the next entry needs
        self.catalog = self._machine.catalog
        self._decoded: dict[int, _Decoded] = {}  # by index. The log may have replaced them since
        self._step = range(0)  # the entries of the last look ahead
        self._again: list[Use] = []  # their uses: probed for pages once their records are in memory
        self._attempts = FetchAttempts()  # of the next entry. They hold its channels while it waits
        self._ahead: list[Use] = []  # of the next step of a paused entry

    @property
    def is_stepping(self) -> bool:
        return self._machine.paused is not None

    @property
    def is_advancing(self) -> bool:
        """True if an entry is partly applied, and its next step does not wait for the disk."""
        fetch = self._attempts.fetch
        return self._machine.paused is not None and not (self._ahead and fetch is not None and not fetch.job.has_run)

    def look_ahead(self) -> None:
        """Starts to fetch what the next group of entries will read, once the replica has reached the previous group."""
        if self._attempts.held is not None or self.halt or self._machine.paused is not None:
            return
        if not self.catalog.has_cold or not self._finish():
            return
        applied = self._machine.applied_index
        uses, self._again = self._again, []
        if uses and applied + 1 < self._step.stop:
            self._fetch_ahead(uses)
        has_reached_group = applied + 1 >= self._step.start
        if self._attempts.fetch is not None or not has_reached_group:
            return
        if uses := self._read_step(applied):
            fetch = self._fetch_ahead(uses)
            self._again = uses if fetch is not None and fetch.unknown else []

    def _read_step(self, applied: int) -> list[Use]:
        """Decodes the next group of entries from the log, and returns what they will read."""
        uses: list[Use] = []
        first, size = max(applied + 1, self._step.stop), 0
        for index in range(first, self._log.last_index(self._shard) + 1)[: limits.APPLIED_PER_TURN]:
            _, kind, data = self._log.entry(self._shard, index)
            if kind == ENTRY_NORMAL and (decoded := self._decode(index, data)) is not None:
                is_in_parts = len(decoded.uses) > limits.KEYS_PER_STEP and has_many_keys(decoded.uses)
                uses += decoded.uses[: limits.KEYS_PER_STEP] if is_in_parts else decoded.uses
            self._step, size = range(first, index + 1), size + len(data)
            if len(uses) >= limits.APPLIED_PER_TURN or size >= limits.ENTRY_BYTES_TARGET:
                break
        return uses

    def unapplied_ops(self) -> list[AnyCommand]:
        ops: list[AnyCommand] = []
        for index in range(self._machine.applied_index + 1, self._log.last_index(self._shard) + 1):
            _, kind, data = self._log.entry(self._shard, index)
            if kind == ENTRY_NORMAL and (decoded := self._decode(index, data)) is not None:
                ops += [op for batch in decoded.entry.batches for op in batch.ops]
        return ops

    def _decode(self, index: int, data: bytes) -> _Decoded | None:
        if (known := self._decoded.get(index)) is None or known.data != data:
            try:
                entry = decode_entry(data)
            except DamagedEntry, UnknownEntry:
                return None  # it is Raft's own, or stops the node if it is committed
            reads = [read.command for read in own_reads(self._machine.keyspace, entry.batches)]
            uses = uses_of(reads + [op for batch in entry.batches for op in batch.ops])
            known = self._decoded[index] = _Decoded(data, entry, uses)
        return known

    def _fetch_ahead(self, uses: list[Use]) -> Missing | None:
        """Starts a job for those `uses` that are not in memory, and returns what is missing, if anything."""
        fetch = self._attempts.fetch = probe(self._machine.keyspace, uses, None)
        if fetch is not None:
            self._start(fetch.job)
        return fetch

    def _finish(self) -> bool:
        """Takes the result of a finished fetch, if there is one. False while a job runs."""
        attempts = self._attempts
        if (fetch := attempts.fetch) is not None and fetch.job.has_run:
            if attempts.count:
                attempts.take(fetch, fetch.catalog)
            else:
                attempts.fetch = None
                fetch.finish()  # a look ahead counts against no entry
        return attempts.fetch is None

    def is_ready(self, index: int, data: bytes) -> bool:
        """True if the next entry may be applied now. If not, its data is being fetched, or the replica is halted."""
        if self.halt and not self._is_alone():
            return False
        if not self.catalog.has_cold or (decoded := self._decode(index, data)) is None:
            return True
        if not self._finish() and self._attempts.held is not None:
            return False
        if self._attempts.are_over:
            return self._may_go_on(index, decoded.entry)
        time_ms = max(self._machine.time_ms, decoded.entry.time_ms)
        fetch = self._attempts.next_fetch(self._machine.keyspace, decoded.uses, time_ms)
        if fetch is None:
            return not (self._failures or self.catalog.quarantine) or self._may_go_on(index, decoded.entry)
        self._attempts.begin(fetch, self._start)
        return False

    def _may_go_on(self, index: int, entry: Entry) -> bool:
        """Halts a replica with peers if the entry needs a damaged file. True if it is not halted."""
        is_at_risk = self._attempts.has_failed or index in self._failures or self.catalog.quarantine is not None
        is_checked = is_at_risk and not self._is_alone()
        self.halt = Quarantine.of(self._machine).obstacle(entry, self._failures.get(index, {})) if is_checked else ""
        return not self.halt

    def apply(self, index: int, data: bytes, wants_events: bool) -> AppliedEntry:
        """Applies a whole entry to the state machine, and returns its result.

        Whatever is missing now is read at once. Raises BrokenState.
        """
        known = self._decoded.pop(index, None)
        entry = known.entry if known is not None and known.data == data else None
        is_at_risk = self._attempts.has_failed or index in self._failures or self.catalog.quarantine is not None
        try:
            if is_at_risk and entry is not None and self._is_alone():
                quarantine, self.halt = Quarantine.of(self._machine), ""
                applied = quarantine.apply(index, entry, data, wants_events, self._failures.get(index, {}))
            else:
                applied = self._machine.apply(index, data, wants_events, entry)
        except OSError as error:
            raise self._failure(index, error) from error
        if self._attempts.held is not None:
            self._attempts.end()
        if known is not None:
            self.look_ahead()
        return applied

    def _failure(self, index: int, error: OSError) -> Exception:
        """Returns the exception for an entry's failed read: BrokenState if another try can foresee the damage."""
        if isinstance(error, HistoryDamaged) and note_failure(self._failures, self._machine, index, error):
            return BrokenState()
        return HistoryDamaged(f"entry {index} of shard {self._shard} cannot be applied: {error}")

    # --- an entry that takes several turns ----------------------------------------------------------------------------

    def step(self, index: int, data: bytes, wants_events: bool) -> AppliedEntry | None:
        """Applies the next part of an entry, or starts to read from disk what that part needs.

        Returns the entry's result after its last part, and else None. Raises BrokenState.
        If damage is known, the entry is applied at once.
        """
        machine = self._machine
        is_at_risk = self._attempts.has_failed or index in self._failures or self.catalog.quarantine is not None
        if is_at_risk and machine.paused is None:
            return self.apply(index, data, wants_events)
        if self._ahead and not self._has_fetched(machine.keyspace.entry.time_ms):
            return None
        known = self._decoded.pop(index, None)
        entry = known.entry if known is not None and known.data == data else None
        try:
            applied = machine.step(index, data, wants_events, entry)
        except OSError as error:
            raise self._failure(index, error) from error
        self._attempts.done_uses = 0
        self._ahead = uses_of([machine.lookups]) if applied is None and self.catalog.has_cold else []
        if applied is not None and self._attempts.held is not None:
            self._attempts.end()
        if known is not None:
            self.look_ahead()
        return applied

    def _has_fetched(self, time_ms: int) -> bool:
        """True if the next step of a paused entry need not wait for the disk. Otherwise starts or awaits a fetch."""
        attempts = self._attempts
        if not self._finish():
            return False
        with self._machine.store.between_steps():
            fetch = None if attempts.are_over else attempts.next_fetch(self._machine.keyspace, self._ahead, time_ms)
        if fetch is None:
            attempts.end()
        else:
            attempts.begin(fetch, self._start)
        return fetch is None
