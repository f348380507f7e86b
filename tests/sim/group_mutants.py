"""Seeded bugs of consumer groups and keyed publishes, beside those of mutants.py; found by the same test.

What they change is the same on all replicas where it can be, so that it is not the replicas' hashes that tell.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import msgspec

from riverbus._native import Excerpt
from riverbus.commands import XAck, XAutoClaim
from riverbus.core.consensus.batch_numbers import SEQ_MASK
from riverbus.core.consensus.route import Route
from riverbus.core.state.idempotency.kept_keys import KeptKey, KeptKeys
from riverbus.core.state.idempotency.sequences import Sequences
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.replies import Outcome
from riverbus.core.state.streams import deliveries
from riverbus.core.state.streams.groups import FoundGroup, advance
from riverbus.core.state.streams.trimming import acknowledge
from riverbus.core.state.tables import ShardTables
from riverbus.messages import MessageId
from riverbus.sim.swarm import Weather, Window
from tests.sim.mutants import Mutant, answer_now


@contextmanager
def acknowledgement_forgotten_at_failover() -> Iterator[None]:
    """XACK is answered when it is in the leader's log: a leader that dies takes it along."""
    on_proposed = Route.on_proposed

    def hasty(route: Route, seq: int, index: int) -> None:
        batch = route._flying.get(seq := seq & SEQ_MASK)
        on_proposed(route, seq, index)
        if batch is None or seq not in route._flying:
            return
        for write in batch.writes:
            if all(type(each) is XAck for each in write.commands):
                answer_now(route, seq, write, [len(each.ids) for each in write.commands])

    with patch.object(Route, "on_proposed", hasty):
        yield


@contextmanager
def acknowledgement_not_carried_out() -> Iterator[None]:
    """One entry in twenty stays pending, though its acknowledgement is answered."""

    def forgetful(space: Keyspace, key: StreamKey, group: bytes, ids: Sequence[tuple[int, int]]) -> int:
        kept = [id_ for id_ in ids if id_[0] % 20]
        return acknowledge(space, key, group, kept) + len(ids) - len(kept)

    with patch.object(deliveries, "acknowledge", forgetful):
        yield


@contextmanager
def entry_handed_out_twice() -> Iterator[None]:
    """A group does not always move on with what it handed out."""

    def lazy(place: FoundGroup, new: Excerpt) -> None:
        before = place.group.last_id
        advance(place, new)
        if place.group.last_id.ms % 20 == 0:
            place.group.last_id = before

    with patch.object(deliveries, "advance", lazy):
        yield


@contextmanager
def entry_skipped() -> Iterator[None]:
    """A group moves on past an entry that nobody was given."""

    def eager(place: FoundGroup, new: Excerpt) -> None:
        advance(place, new)
        if place.group.last_id.ms % 20 == 0:
            place.group.last_id = place.channel.last_id

    with patch.object(deliveries, "advance", eager):
        yield


@contextmanager
def claimed_too_early() -> Iterator[None]:
    """XAUTOCLAIM takes what its consumer still works on."""

    def greedy(space: Keyspace, command: XAutoClaim) -> Outcome:
        return deliveries.xautoclaim(space, command._replace(min_idle_ms=command.min_idle_ms // 4))

    with patch.dict("riverbus.core.state.machine._APPLIERS", {XAutoClaim: greedy}):
        yield


@contextmanager
def keys_lost_in_a_snapshot() -> Iterator[None]:
    """A state that was restored knows none of the keys that publishes had."""
    frozen = KeptKeys.frozen

    def garbled(table: KeptKeys) -> list[tuple[int, list[KeptKey]]]:
        return [
            (window_ms, [msgspec.structs.replace(key, digest=key.digest[::-1]) for key in keys])
            for window_ms, keys in frozen(table)
        ]

    with patch.object(KeptKeys, "frozen", garbled):
        yield


@contextmanager
def keys_forgotten() -> Iterator[None]:
    """One key in four is not known again."""
    find = KeptKeys.find

    def forgetful(keys: KeptKeys, digest: bytes, *args: Any) -> MessageId | None:
        return find(keys, digest, *args) if digest[1] % 4 else None

    with patch.object(KeptKeys, "find", forgetful):
        yield


@contextmanager
def numbers_lost_in_a_snapshot() -> Iterator[None]:
    """A state that was restored knows no producer by its name."""
    restore = Sequences.restore
    with patch.object(Sequences, "restore", lambda known, name, *args: restore(known, name.upper(), *args)):
        yield


@contextmanager
def numbers_of_a_bundle_forgotten() -> Iterator[None]:
    """Only the numbers of the first run of a batch are remembered."""
    remember = ShardTables.remember_run

    def forgetful(tables: ShardTables, *args: Any) -> None:
        if not tables.store.operation:
            remember(tables, *args)

    with patch.object(ShardTables, "remember_run", forgetful):
        yield


_GROUPS = {"members": 3, "claim_ms": 1000, "window": Window(), "nodes": 3}
_FAILOVERS = {"fault_kinds": ("crash", "isolate", "halves"), "fault_pace_s": 0.7}
_SLOW_COMMITS = {"weather": Weather(delay_s=(0.02, 0.05)), "shards": 1}  # so most faults meet a write under way
_KEYS = {"retries": True, "has_keys": True, "publishers": 2, "window": Window(), "nodes": 3}

GROUP_MUTANTS: dict[str, Mutant] = {
    "acknowledgement forgotten at failover": Mutant(
        acknowledgement_forgotten_at_failover,
        ("C11",),
        {**_GROUPS, **_SLOW_COMMITS, "members": 8, "fault_kinds": ("isolate",), "fault_pace_s": 2},
    ),
    "acknowledgement not carried out": Mutant(acknowledgement_not_carried_out, ("C11",), _GROUPS),
    "entry handed out twice": Mutant(entry_handed_out_twice, ("C11",), _GROUPS),
    "entry skipped": Mutant(entry_skipped, ("C11",), _GROUPS),
    "claimed too early": Mutant(claimed_too_early, ("C11",), {**_GROUPS, "claim_ms": 4000}),
    "keys lost in a snapshot": Mutant(
        keys_lost_in_a_snapshot,
        ("C3", "C12"),
        {**_KEYS, **_SLOW_COMMITS, **_FAILOVERS, "snapshot_log_bytes": 200, "has_numbers": False},
    ),
    "keys forgotten": Mutant(keys_forgotten, ("C3",), {**_KEYS, **_FAILOVERS}),
    "numbers lost in a snapshot": Mutant(
        numbers_lost_in_a_snapshot, ("C3", "C12"), {**_KEYS, "snapshot_log_bytes": 2000, **_FAILOVERS}
    ),
    "numbers of a bundle forgotten": Mutant(
        numbers_of_a_bundle_forgotten, ("C3",), {**_KEYS, "burst": 20, **_FAILOVERS}
    ),
}
