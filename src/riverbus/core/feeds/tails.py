"""Sends gateways the changes to the streams whose newest entries they cache (core/gateway/tails.py).

A gateway starts watching a stream with the answer to `ReadTails` or `ReadPage`, which describes the stream at the
current position of the feed. From then on, the gateway receives:

- each appended entry;
- how far trimming and deletion have advanced;
- each new expiry time, which HTTP readers need;
- after any other change, the stream's complete new state, without its entries.

A watch ends when the gateway's link ends, so the ring of applied entries needs records only for streams that are
currently watched.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import chain

from riverbus._native import Channel
from riverbus.core.local.state import machine_of, machines_of, read_time_ms
from riverbus.core.ports.queries import ReadStream
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.streams.http_reads import facts_of
from riverbus.core.state.streams.inspection import log_to_read
from riverbus.messages import ID_MIN, XADD
from riverbus.messages.feed import ReadPage, ReadTails, TailsFed, TailsLost, TailState
from riverbus.messages.http_streams import StreamPage

_LEAVES_ENTRIES = frozenset(("expire", "persist", "new"))  # keyspace events
_RUN_COST = 500


class WatchedTails:
    """The streams that any gateway of this home watches."""

    def __init__(self) -> None:
        self.names = Counter[bytes]()  # by how many
        self.paged: set[bytes] = set()  # those of them whose facts a gateway has read

    def release(self, names: Iterable[bytes]) -> None:
        for name in names:
            if left := self.names.pop(name) - 1:
                self.names[name] = left
            else:
                self.paged.discard(name)

    def record_of(self, shard: int, machine: StateMachine, applied: AppliedEntry) -> TailsFed | TailsLost | None:
        """Returns what the entry that was just applied has done to the watched streams, or None if nothing."""
        if applied.has_flushed:
            return TailsLost(shard)
        watched = self.names
        store = machine.store
        runs = [run for batch in applied.results for run in batch.appended.select((watched,))]
        changed = {name: None for name, kind, _, _ in runs if kind != XADD}
        if applied.changes:
            changed |= self._changed_by_events(applied, grown={name for name, _, _, _ in runs})
        expiring = {name: None for _, _, name in applied.changes if name in self.paged} if self.paged else {}
        if not runs and not changed and not expiring:
            return None
        log_of = store.log_of if store.may_have_apart else store.get
        try:
            appended = [
                (name, first, bodies, max(log.dropped_id, log.stream.max_deleted))
                for name, _, first, bodies in runs
                if name not in changed and (log := log_of(name)) is not None and log.stream is not None
            ]
            record = TailsFed(appended, [state_of(machine, name) for name in changed])
            for name in expiring:
                if name not in changed and (log := log_of(name)) is not None and log.stream is not None:
                    facts = facts_of(log.stream, log, store.clock)
                    record.expiries.append((name, facts.ttl_s, facts.expire_ms))
            return record
        except OSError:
            return TailsLost(shard)

    def _changed_by_events(self, applied: AppliedEntry, grown: set[bytes]) -> dict[bytes, None]:
        """Returns the watched streams whose state must be sent anew, by the entry's keyspace events."""
        changed: dict[bytes, None] = {}
        for _, event, name in applied.changes:
            if name in self.names and event not in _LEAVES_ENTRIES:
                is_reported_by_run = event == "xtrim" and name in grown
                if not is_reported_by_run:
                    changed[name] = None
        return changed


def size_of_record(record: TailsFed | TailsLost) -> int:
    """Returns about how many bytes of memory a record holds."""
    if isinstance(record, TailsLost):
        return 0
    bodies = chain.from_iterable([bodies for _, _, bodies, _ in record.runs])
    return _RUN_COST * (len(record.runs) + len(record.states) + len(record.expiries)) + sum(map(len, bodies))


def state_of(machine: StateMachine, name: bytes) -> TailState:
    """Returns whether a name is a stream, and where it ends, at the log's time. It may need the disk."""
    log = log_to_read(machine.keyspace, name, machine.time_ms)
    if not isinstance(log, Channel):
        return name, "absent" if log is None else "other", ID_MIN, ID_MIN
    if log.is_explicit:
        return name, "stream", log.last_id, log.last_id if log.length else ID_MIN
    return (name, "other", log.last_id, log.last_id) if log.length else (name, "absent", ID_MIN, ID_MIN)


def page_for(registry: Registry, request: ReadPage) -> tuple[StreamPage, TailState | None]:
    """Reads a part of a stream for a gateway, and its tail's state if the gateway follows it. It may need the disk."""
    backend = registry.backend
    key = request.key
    page = backend.query(backend.shard_of(key), ReadStream(key, request.after, request.incarnation, request.bytes_max))
    return page, state_of(machine_of(registry, key), key) if request.follows else None


def answer_to(registry: Registry, request: ReadTails) -> tuple[list[TailState], list[int]]:
    """Returns the states of the requested streams, and the requested shards in which an expiry is due."""
    machines = machines_of(registry)
    expiries = [(shard, machines[shard].keyspace.next_expiry_ms) for shard in request.shards]
    due = [shard for shard, at_ms in expiries if at_ms is not None and at_ms <= read_time_ms(registry, shard)]
    return [state_of(machine_of(registry, name), name) for name in request.names], due
