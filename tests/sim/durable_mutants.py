"""Bugs in how far subscribers with a durable name have come."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from riverbus.commands import DurableOffset, DurableTarget
from riverbus.core.delivery.durable.connection import Begin, DurableConnection
from riverbus.core.state import cursors
from riverbus.sim.clients import SimConnection
from riverbus.sim.swarm import Window
from tests.sim.mutants import Mutant


@contextmanager
def handed_over_taken_for_received() -> Iterator[None]:
    """A durable subscriber's place moves with what was written, whether or not it was sent."""

    def hopeful(connection: SimConnection) -> int:
        return connection.session.taken_bytes

    with patch.object(SimConnection, "acknowledged_bytes", hopeful):
        yield


@contextmanager
def last_words_of_the_dead_count() -> Iterator[None]:
    """The newest report of a durable name counts, also that of an old connection whose client has moved on.

    A client that hangs up would hide it: its node then reports once more how far it is. So all vanish without a word.
    """
    with (
        patch.object(cursors, "further", lambda reported, known: reported),
        patch.object(SimConnection, "hang_up", SimConnection.vanish),
    ):
        yield


@contextmanager
def begun_at_the_end() -> Iterator[None]:
    """A connection of a durable name begins with new messages. If the name has two clients, one may make up for it."""
    begin = DurableConnection.begin

    def hasty(connection: DurableConnection, target: DurableTarget, begins: dict[int, Begin]) -> None:
        machines = connection.session.backend.machines
        ends = {
            shard: each._replace(offset=DurableOffset(machines[shard].last_id(target.name)))
            for shard, each in begins.items()
        }
        begin(connection, target, begins if target.space == "pattern" else ends)

    with patch.object(DurableConnection, "begin", hasty):
        yield


DURABLE_MUTANTS: dict[str, Mutant] = {
    "handed over taken for received": Mutant(
        handed_over_taken_for_received,
        ("C7", "C15"),
        {"fault_kinds": ("stop",), "fault_pace_s": 1.0, "nodes": 3, "durable_subscribers": 2, "window": Window()},
    ),
    "last words of the dead count": Mutant(
        last_words_of_the_dead_count,
        ("C21",),
        {"fault_kinds": ("isolate", "pause"), "fault_pace_s": 1.0, "nodes": 3, "durable_subscribers": 2, "drift": 0.0},
    ),
    "begun at the end": Mutant(
        begun_at_the_end,
        ("C22",),
        {"fault_kinds": ("crash",), "fault_pace_s": 1.0, "nodes": 3, "durable_subscribers": 1, "has_twin": True},
    ),
}
