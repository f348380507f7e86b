"""Finds acknowledged messages that may be lost under durability `memory`.

That is allowed if a majority lost its memory before the flush. Such publishes are judged as if their outcome were
unknown, and all others as usual. What subscribers and readers saw of entries that were lost so is not judged.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from riverbus.messages import MessageId
from riverbus.sim.checkers import Event, Violation

FLUSHED_S = 1.0  # after an early acknowledgement, on the slowest of the disks that such a world has


def without_excused(events: Sequence[Event], losses: Sequence[float]) -> tuple[Sequence[Event], list[Event]]:
    """The events to judge, and the excused publishes. `losses` has the times at which a majority lost its memory."""
    if not losses:
        return events, []
    excused = [
        event
        for event in events
        if event.is_early and any(event.invoked <= at <= event.done + FLUSHED_S for at in losses)
    ]
    values = {(event.channel, event.value) for event in excused}
    kept = [
        event._replace(result="info") if event.is_early and (event.channel, event.value) in values else event
        for event in events
    ]
    return kept, excused


class EarlyEntry(NamedTuple):
    """When and where an entry was first applied, before its commit."""

    at: float
    node: int
    shard: int
    entry: int
    runs: list[tuple[bytes, int, MessageId, list[bytes]]]  # as `Runs.select` gives them


def without_lost(
    events: Sequence[Event], lost: Iterable[EarlyEntry], losses: Sequence[float]
) -> tuple[Sequence[Event], list[Violation]]:
    """The events to judge, and a violation of C1 for each entry that was applied and then lost without an excuse."""
    gone, violations = set[tuple[str, object]](), []
    for early in lost:
        if not any(early.at - FLUSHED_S <= at <= early.at + FLUSHED_S for at in losses):
            text = f"node {early.node} applied entry {early.entry} at {early.at:.3f}, and it was never committed"
            violations.append(Violation("C1", f"shard {early.shard}", text))
        for channel, _, first, payloads in early.runs:
            gone.update((channel.decode(), first.plus(at)) for at in range(len(payloads)))
    if not gone:
        return events, violations
    seen = ("deliver", "read")
    return [
        event for event in events if event.operation not in seen or (event.channel, event.id) not in gone
    ], violations


def count_unread(publishes: Iterable[Event], events: Iterable[Event]) -> int:
    """How many of these publishes nobody has ever read."""
    read = {(event.channel, event.value) for event in events if event.operation == "read"}
    return sum((event.channel, event.value) not in read for event in publishes)
