"""The invariants that the simulator checks, in words for its report.

Checkers label each violation with a rule such as C13, and docs/develop/simulator.md defines the rules. An invariant is
a group of related rules. Most seeds enable only some workloads, so the report lists an invariant only if the run
exercised it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from riverbus.core.model.eviction import NO_EVICTION
from riverbus.sim.world import World


class Invariant(NamedTuple):
    rules: str  # separated by spaces
    statement: str
    is_exercised: Callable[[World], object] = lambda _: True


# Causes come before their effects: a violation of Raft's safety usually also loses messages and stalls the cluster.
INVARIANTS = (
    Invariant("C13", "Each term has at most one leader, and no committed entry or vote is forgotten."),
    Invariant("C14", "Data that a node has persisted survives a power failure."),
    Invariant("C12 C29", "All replicas have the same state after each log entry."),
    Invariant("C1 C2 C3 C4", "No acknowledged message is lost, and no message is duplicated or invented."),
    Invariant("C5 C6 C7", "Subscribers receive messages in order, and are notified of every gap."),
    Invariant(
        "C35 C36",
        "A plain subscriber receives no earlier message, and every later one unless it is disconnected.",
        lambda it: it.swarm.has_non_durable_subscribers or it.gateways,
    ),
    Invariant("C8 C9 C10 L1 L2", "Publishes and reads are linearizable."),
    Invariant(
        "C19 C20", "Nothing expires early or much too late, even if a clock is wrong.", lambda it: it.time_checker
    ),
    Invariant("C40 C41", "The time of day follows the clocks of a majority, and never those of a minority."),
    Invariant(
        "C11", "Consumer groups never deliver an entry again after its acknowledgement.", lambda it: it.swarm.members
    ),
    Invariant(
        "C21 C22", "Durable subscribers resume at their stored offsets.", lambda it: it.swarm.durable_subscribers
    ),
    Invariant(
        "C23 C30 C31 Q1 Q2 Q3 Q4",
        "Transactions and scripts are atomic, and pipelined commands keep their order.",
        lambda it: it.swarm.transactors,
    ),
    Invariant(
        "C24 C25 C26 C27 C28",
        "Hashes, sets, sorted sets and lists lose no acknowledged element.",
        lambda it: it.swarm.producers,
    ),
    Invariant(
        "C32 C33 C34",
        "Only cache keys are evicted, and only when memory is nearly full.",
        lambda it: it.swarm.eviction != NO_EVICTION,
    ),
    Invariant(
        "D1 D2 D3 D4 D5",
        "History on disk equals that of a reference replica that keeps everything in memory.",
        lambda it: it.swarm.stored_bytes,
    ),
    Invariant("M1 M2 M4 M6 M7", "Replicas agree on every membership change.", lambda it: it.operator),
    Invariant("M8", "No node receives data that it cannot read during a rolling upgrade.", lambda it: it.upgrader),
    Invariant("M9", "A cluster restored from a backup keeps all guarantees.", lambda it: it.faults.backup),
    Invariant(
        "E1 E2 E3 E4 E5 E6 E7 E8 E9",
        "Presence is exact, and browsers and webhooks receive their events in order.",
        lambda it: it.swarm.browsers,
    ),
    Invariant(
        "A1 A2 A3 A4 A5 A6", "App changes and bans take effect on every node.", lambda it: it.swarm.has_added_apps
    ),
    Invariant("A7 A8", "A greedy app is refused, and a quiet app loses nothing.", lambda it: it.tally.greedy_refusals),
    Invariant(
        "G1 G2 G3 G4 G5 G6 G7 G8",
        "Gateways keep their clients connected and in order when a node fails.",
        lambda it: it.gateways,
    ),
    Invariant(
        "S1 S2 S3 S4 S5 W1 W2 W3",
        "HTTP stream readers receive each message once and in order, and then the end of the stream.",
        lambda it: it.swarm.stream_readers,
    ),
    Invariant("P8", "Listeners leave a node that is cut off, and an election disconnects nobody."),
    Invariant("C15 P4 P5 P6 P7 R1", "Commands are answered in time, and the cluster recovers once the faults end."),
)


def exercised_by(world: World) -> list[str]:
    """Returns the statements of the invariants that a finished run has exercised."""
    return [invariant.statement for invariant in INVARIANTS if invariant.is_exercised(world)]
