"""The campaign of seeds: every kind of world keeps all promises, and reaches what it is for.

No row relies on what one seed does. `pytest -rP` shows how many seeds each took, and what they reached.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.core.consensus.replica import Replica
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import MEMORY
from riverbus.sim.campaign import GATEWAYS
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, Report, World
from tests.kit.plugin import variation
from tests.sim.answer_mutants import RESTORED_WRITERS, WRITERS
from tests.sim.gateway_mutants import LAG, QUIET
from tests.sim.greedy_mutants import GREEDY
from tests.sim.history_mutants import COLD, slow_captures
from tests.sim.member_mutants import LEAVING
from tests.sim.memory_mutants import MINORITIES
from tests.sim.mutants import NO_DISK
from tests.sim.seeds import Kind, explore
from tests.sim.stream_mutants import AT_GATEWAYS
from tests.sim.transaction_mutants import SHORT

Figures = dict[str, int]

# What `riverbus sim --chaos 15` runs.
DRAWN = Options(
    0,
    chaos_s=15.0,
    gateways=GATEWAYS,
    has_http_streams=None,
    has_added_apps=None,
    has_small_presence=None,
    is_slow=None,
)
DRAWN_PARTS = 6
DRAWN_SEEDS = 10 if "TEST_SEED" in os.environ else 3  # the variations continue the fixed seeds
LOSSES = MINORITIES | {"browsers": 0}  # the checker of pages takes each event that it has seen for final
MAJORITIES = LOSSES | {"publishers": 1, "fault_kinds": ("crash_majority",)}
EVERYONE = LOSSES | {"fault_kinds": ("crash_everyone",)}
DYING_HOMES = NO_DISK | {"gateway_fault_kinds": ("kill_home", "reset_feed")}
FAIR = {"nodes": 3, "weather": Weather(), "has_upgrade": False, "has_operator": False}
# Publishes come evenly, and few other writes wait for a disk ahead of them.
ALWAYS_EARLY = FAIR | {"burst": 1, "producers": 0, "transactors": 0, "has_history_client": False}
# The links between the nodes carry a third of a burst in the time that a command has.
BURSTS = NO_DISK | QUIET | {
    "weather": Weather(bytes_per_s=1_000_000.0), "gateways": 0, "publishers": 1, "burst": 3000, "in_flight": 3000,
    "publishes_per_s": 400.0, "payload_bytes": 1000, "wait_s": limits.FAILOVER_WAIT_S,
}  # fmt: skip
FAILING_FLUSHES = COLD | {"fault_kinds": ("failing_trees", "failing_trees", "crash"), "fault_pace_s": 2.0}


def stormy(seconds: float, base: dict[str, object] | None = None, **changes: object) -> Options:
    """Returns the options of a world that has faults for so long."""
    return Options(0, chaos_s=seconds, changes=(base or {}) | changes)


def calm(seconds: float, base: dict[str, object] | None = None, **changes: object) -> Options:
    """Returns the options of three nodes without faults. In fair weather no reply may wait for a tick (P4)."""
    return Options(0, chaos_s=seconds, has_faults=False, changes=FAIR | (base or {}) | changes)


# --- figures that a report lacks, and lower limits --------------------------------------------------------------------


def deliveries(world: World, report: Report) -> Figures:
    return {"undelivered": max(0, report.acked - report.delivered)}


def bursts(world: World, report: Report) -> Figures:
    return {"long_bursts": report.acked > 1000}


def stops(world: World, report: Report) -> Figures:
    return {"stops": sum(text.count("told to stop") for text in report.fault_log)}


def losses(world: World, report: Report) -> Figures:
    return {
        "power_losses": sum("power loss" in text for text in report.fault_log),
        "majorities_lost": len(world.memory_losses),
        "rewinds": world.observer.rewinds,
    }


def upgrades(world: World, report: Report) -> Figures:
    return {
        "rollbacks": world.upgrader.returns,
        "left_at_old_level": sum(node.engine.members.membership.level != LEVEL for node in world.fit_nodes()),
    }


def newcomers(world: World, report: Report) -> Figures:
    return {"newcomers": len(world.nodes) - world.swarm.nodes}


def crowds(world: World, report: Report) -> Figures:
    return {"miscounted": report.counted - 1_000_000}


def transactions(world: World, report: Report) -> Figures:
    results = [audit.result for audit in world.audits if audit.serial is None]
    return {
        "done": results.count("ok"),
        "failed": results.count("fail"),
        "out_of_memory": any(node.engine.machines[0].store.cut.refused for node in world.nodes),
    }


def disk_refusals(world: World, report: Report) -> Figures:
    return {"disk_refusals": world.nodes[0].engine.machines[0].keyspace.store.disk_refusals}


def stalls(world: World, report: Report) -> Figures:
    return {"stalls": Replica.stall.call_count}


@contextmanager
def early_stalls() -> Iterator[None]:
    """Lowers the limit at which replicas stall, which a world's clients would not reach, and counts the stalls."""
    with (
        patch.object(limits, "UNFLUSHED_BYTES_MIN", 3 * limits.FLUSH_BYTES_MIN),
        patch.object(Replica, "stall", autospec=True, side_effect=Replica.stall),
    ):
        yield


def small_turns() -> AbstractContextManager[object]:
    """Gives a turn room for one of everything, so that work is always left over for the next."""
    return patch.multiple(limits, APPLIED_PER_TURN=1, RECEIVERS_PER_TURN=1, QUANTUM_US=1, TURN_BUDGET_US=1)


# --- the kinds of world -----------------------------------------------------------------------------------------------

QUICK = {
    "no_faults": Kind(
        calm(5, window=Window(), drift=0.0, streams=0, members=0),
        reach={"acked": 100}, never=("refused", "gaps", "undelivered"), measure=deliveries,
    ),
    "graceful_stops": Kind(stormy(15, LEAVING), reach={"stops": 3}, measure=stops),
    "http_streams": Kind(
        stormy(10, AT_GATEWAYS | DYING_HOMES, gateway_fault_pace_s=1.5),
        reach={"homes_lost": 1, "stream_ends": 1, "streams_gone": 1, "stream_messages": 101},
    ),
    "one_message_on_disk": Kind(stormy(5, COLD, window=Window(count=1), publishes_per_s=10.0), reach={"acked": 20}),
    "small_disk_budget": Kind(
        stormy(10, COLD, stored_bytes=10_000, storage=MEMORY), reach={"disk_refusals": 1}, measure=disk_refusals
    ),
}  # fmt: skip

FULL = {
    "greedy_app": Kind(stormy(10.0, GREEDY, stored_bytes=30_000), reach={"greedy_refusals": 20, "quiet_reads": 20}),
    # In parts, which pytest's workers share.
    **{f"drawn_{part}": Kind(DRAWN, DRAWN_SEEDS, reach={"faults": 20, "acked": 1000}) for part in range(DRAWN_PARTS)},
    "prompt_replies": Kind(calm(12), seeds=2, reach={"acked": 500}),
    "calm_upgrade": Kind(calm(6, has_upgrade=True, browsers=0), never=("left_at_old_level",), measure=upgrades),
    "calm_newcomer": Kind(calm(12, has_operator=True, browsers=0), reach={"newcomers": 1}, measure=newcomers),
    "long_burst": Kind(calm(4, BURSTS), reach={"long_bursts": 1}, never=("refused",), measure=bursts),
    "small_turns": Kind(stormy(15, burst=20, in_flight=64), reach={"acked": 100}, patches=small_turns),
    "tiny_window": Kind(
        stormy(
            15, nodes=3, window=Window(count=1), in_flight=64, burst=20, publishes_per_s=80.0,
            fault_kinds=("crash", "isolate"),
        ),
        reach={"gaps": 1},
    ),
    "short_log": Kind(
        stormy(20, nodes=3, snapshot_log_bytes=2000, fault_kinds=("isolate", "crash"), fault_pace_s=2.0),
        seeds=3, reach={"snapshots_installed": 1},
    ),
    "lost_disks": Kind(stormy(20, nodes=5, fault_kinds=("bit_rot", "wipe"), fault_pace_s=2.0), reach={"nodes_lost": 1}),
    "minority_forgets": Kind(
        stormy(40, MINORITIES),
        reach={"early_acked": 501, "power_losses": 8}, never=("majorities_lost",), measure=losses,
    ),
    "minority_of_five_forgets": Kind(
        stormy(40, MINORITIES, nodes=5),
        reach={"early_acked": 125, "power_losses": 2}, never=("majorities_lost",), measure=losses,
    ),
    "all_forget": Kind(stormy(20, EVERYONE), reach={"majorities_lost": 3}, measure=losses),
    "majority_of_five_forgets": Kind(stormy(20, MAJORITIES, nodes=5), reach={"majorities_lost": 3}, measure=losses),
    "early_acknowledgement_lost": Kind(stormy(4, EVERYONE | ALWAYS_EARLY), reach={"early_lost": 1}),
    "rewinds": Kind(stormy(4, MAJORITIES | ALWAYS_EARLY), reach={"rewinds": 3}, measure=losses),
    "upgrade": Kind(
        stormy(20, has_upgrade=True, has_operator=False),
        seeds=3, reach={"rollbacks": 1}, never=("left_at_old_level",), measure=upgrades,
    ),
    "upgrade_with_operator": Kind(
        stormy(20, has_upgrade=True, has_operator=True),
        seeds=3, reach={"rollbacks": 1}, never=("left_at_old_level",), measure=upgrades,
    ),
    "dying_homes": Kind(
        stormy(10, QUIET | DYING_HOMES, nodes=5, publishes_per_s=30.0, browsers=3),
        reach={"homes_lost": 1}, never=("fallbacks", "gaps"),
    ),
    "writers": Kind(
        stormy(15, WRITERS | DYING_HOMES, gateways=2),
        reach={"answers_whole": 5, "answers_repeated": 5, "answers_abandoned": 3, "homes_lost": 1},
    ),
    "restored_writers": Kind(stormy(6, RESTORED_WRITERS), reach={"answers_lost": 1}),
    "all_slow": Kind(replace(stormy(3), is_slow=True), seeds=4, reach={"acked": 100, "elections": 6}),
    "lagging_gateways": Kind(stormy(5, NO_DISK | LAG), reach={"fallbacks": 1}, never=("gaps",)),
    "million_subscribers": Kind(
        replace(DRAWN, nodes=3, chaos_s=8.0, publishes_per_s=20.0, gateways=(100, 100), crowd=10_000, is_slow=False),
        reach={"homes_lost": 1}, never=("miscounted",), measure=crowds,
    ),
    "short_memory": Kind(
        calm(8, SHORT, browsers=0, producers=0),
        reach={"done": 3, "failed": 3, "out_of_memory": 3}, measure=transactions,
    ),
    "slow_captures": Kind(
        stormy(10, COLD, fault_kinds=("crash_all",), fault_pace_s=2.0, publishes_per_s=300.0, turn_s=0.004),
        seeds=3, reach={"faults": 10}, patches=slow_captures,
    ),
    "failing_flushes": Kind(
        stormy(20, FAILING_FLUSHES, nodes=3, payload_bytes=2000),
        reach={"stalls": 1}, measure=stalls, patches=early_stalls,
    ),
}  # fmt: skip

KINDS = QUICK | FULL
REPETITIONS = {"minority_of_five_forgets", *(f"drawn_{part}" for part in range(2, DRAWN_PARTS))}
if "TEST_SEED" in os.environ:  # `make new-seeds` runs no variations, and must try every kind
    REPETITIONS = set()


@pytest.mark.parametrize(
    "name",
    [
        *QUICK,
        *(variation(name) if name in REPETITIONS else pytest.param(name, marks=pytest.mark.full) for name in FULL),
    ],
)
def test_worlds_keep_their_promises(name: str, request: pytest.FixtureRequest) -> None:
    explore(name, KINDS[name], request.node.nodeid)


@pytest.mark.parametrize(
    ("name", "seeds"),
    [
        *(variation(f"drawn_{part}", 30) for part in range(DRAWN_PARTS)),
        variation("graceful_stops", 8),
        variation("small_turns", 6),
        variation("minority_of_five_forgets", 4),
        pytest.param("failing_flushes", 40, marks=pytest.mark.long),
    ],
)
def test_more_worlds_keep_their_promises(name: str, seeds: int, request: pytest.FixtureRequest) -> None:
    explore(name, replace(KINDS[name], seeds=seeds), request.node.nodeid)


@pytest.mark.full
def test_rollbacks_do_not_keep_two_nodes_from_healing():
    """This seed's operator would restart one of its two nodes every second."""
    assert World(replace(DRAWN, seed=8900039, chaos_s=2.0)).run().violations == []
