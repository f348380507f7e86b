"""Stops a single-voter node from logging a write that it could not apply because a history file is damaged.

In a cluster, the other replicas can apply such a write, and the damaged replica is repaired from them
(storage/history/repair.py). A lone node has no such fallback. It therefore prefetches the data that its batches will
read before proposing them, instead of during their fsync. If the prefetch fails, the node finds the operations that
need the damaged data, and logs an `Unreadable` operation in place of each.

Like any prefetch, this check only predicts what an operation will read. Damage that the check misses is handled by
core/state/quarantine.py.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from riverbus._native import Job, Run
from riverbus.commands import FlushDatabase, Publish, TenantsChange, Transaction, Unreadable
from riverbus.core.consensus.prefetch import FetchAttempts
from riverbus.core.consensus.replica import Replica
from riverbus.core.state.entries import Batch, check_batch, encode_batch
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.probing import lists_keys, uses_of
from riverbus.core.state.quarantine import Quarantine


class DamageCheck:
    """Checks a lone replica's batches for damaged history before they are proposed.

    `start` runs a job, and marks the shard after it.
    """

    def __init__(self, replica: Replica, start: Callable[[Job], None]) -> None:
        self._replica = replica
        self._start = start
        self._submitted: list[tuple[int | None, int, bytes]] = []  # the batches that are being screened
        self._batches: list[Batch] = []
        self._attempts = FetchAttempts()
        self._applied_index = 0  # at the last probe

    def passed(self, time_ms: int) -> int | None:
        """Checks a lone node's submitted batches for reads of damaged files, and returns how many may be proposed.

        None while the check has to wait: ask again when the shard is marked.
        """
        replica, fetch, attempts = self._replica, self._attempts.fetch, self._attempts
        if not replica.has_committed_in_term or (fetch is not None and not fetch.job.has_run):
            return None
        if replica.prefetcher.is_stepping:
            return None
        has_changed = self._submitted != replica.submitted[: len(self._submitted)]
        if fetch is None or has_changed:
            self._submitted = replica.submitted.copy()
            self._batches = [check_batch(batch) for _, _, batch in self._submitted]
        if fetch is not None:
            if has_changed:
                attempts.restart()
            attempts.take(fetch, replica.machine.catalog)
        if self._applied_index != replica.applied_index:  # the list below has lost its first operations
            self._applied_index, attempts.done_uses = replica.applied_index, 0
        ahead = replica.prefetcher.unapplied_ops()
        ops = [*ahead, *(op for batch in self._batches for op in batch.ops)]
        if not attempts.are_over and (missing := attempts.next_fetch(replica.machine.keyspace, uses_of(ops), None)):
            attempts.begin(missing, self._start, may_hold=not ahead)  # an earlier entry may be holding its own channels
            return None
        count = len(self._batches)
        if attempts.has_failed or replica.machine.catalog.quarantine is not None or _reads_catalog(ops):
            self._refuse(self._damage_for(ops, time_ms)[len(ahead) :])
        if fetch is not None:
            attempts.end()
        self._submitted, self._batches = [], []
        return count

    def _damage_for(self, ops: list[AnyCommand], time_ms: int) -> list[str]:
        """Returns for each operation the damage that it would meet, or an empty string.

        FLUSHDB and listings read the whole catalog, which no probe does.
        """
        machine, found = self._replica.machine, [""] * len(ops)
        if self._attempts.has_failed or machine.catalog.quarantine is not None:
            with suppress(OSError):  # no damage, but a lack of descriptors, say
                found = Quarantine.of(machine).damage_for(ops, max(time_ms, machine.time_ms))
        in_catalog = next(filter(None, (layer.damage for layer in machine.catalog.archive.layers)), "")
        return [damage or (in_catalog if _reads_catalog([op]) else "") for op, damage in zip(ops, found, strict=True)]

    def _refuse(self, found: list[str]) -> None:
        """Replaces each submitted operation that needs a damaged file by `Unreadable`. `found` has the damages."""
        rest = iter(found)
        for at, batch in enumerate(self._batches):
            damages = [next(rest) for _ in batch.ops]
            if any(damages):
                ops = [Unreadable(it) if it else _command_of(op) for op, it in zip(batch.ops, damages, strict=True)]
                peer, seq, _ = self._submitted[at]
                self._replica.submitted[at] = peer, seq, encode_batch(batch.origin, batch.seq, ops)


def _reads_catalog(ops: list[AnyCommand]) -> bool:
    """True if an operation is FLUSHDB or a recount, or a transaction that has FLUSHDB or lists keys."""
    kinds = set(map(type, ops))
    if Transaction in kinds:
        if any(map(lists_keys, ops)):
            return True
        kinds.update(type(each) for op in ops if type(op) is Transaction for each in op.commands)
    return FlushDatabase in kinds or TenantsChange in kinds


def _command_of(op: AnyCommand) -> AnyCommand:
    return Publish(op.channel, op.kind, op.payloads()) if type(op) is Run else op
