"""A slice of the simulator for every run of the tests; `riverbus sim` and `make sim` run many more seeds."""

from __future__ import annotations

import subprocess
import sys

import pytest

from riverbus.sim.campaign import GATEWAYS, run_seed
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, Report, World
from tests.kit.plugin import variation

SLICES = 10
SEEDS_PER_SLICE = 10
SLICE_CHAOS_S = 15.0


def run(options: Options) -> Report:
    outcome = run_seed(options)
    assert outcome.report is not None, outcome.problems
    return outcome.report


@pytest.mark.full
@pytest.mark.parametrize("at", [0, *map(variation, range(1, SLICES))])
def test_no_promise_is_broken_whatever_the_seed_brings(at: int) -> None:
    for seed in range(at * SEEDS_PER_SLICE + 1, (at + 1) * SEEDS_PER_SLICE + 1):
        gateways = GATEWAYS if at % 2 else (0, 0)
        outcome = run_seed(Options(seed, chaos_s=SLICE_CHAOS_S, gateways=gateways, has_http_streams=None))
        assert not outcome.is_failed, "\n".join([f"seed {seed}", *outcome.problems, *outcome.fault_log])


def test_without_faults_nothing_is_refused() -> None:
    quiet = {"weather": Weather(), "window": Window(), "drift": 0.0, "streams": 0}
    report = run(Options(7, nodes=3, chaos_s=10.0, has_faults=False, changes=quiet))
    assert not report.violations
    assert report.refused == report.gaps == 0
    assert report.delivered >= report.acked > 0


@pytest.mark.full
@pytest.mark.parametrize("seed", [7, 9])
def test_without_faults_no_publish_waits_for_a_tick(seed: int) -> None:
    """Both found the wait of a round whose timer was spent: P4."""
    report = run(Options(seed, nodes=3, chaos_s=20.0, has_faults=False, changes={"weather": Weather()}))
    assert not report.violations


@pytest.mark.full
@pytest.mark.full
def test_without_faults_clients_begin_when_the_last_link_is_up() -> None:
    changes = {"weather": Weather(), "has_upgrade": False, "has_operator": False, "publishers": 9, "browsers": 0}
    world = World(Options(1, nodes=3, chaos_s=2.0, has_faults=False, changes=changes))
    world.begin()
    leader = world.leader_of(0, world.nodes)
    assert leader is not None
    late = leader.id, leader.id % 3 + 1
    world.network.cut([late])
    world.network.reset(late)
    world.clock.after(0.7, lambda: world.network.mend([late]))
    assert not world.live().violations


@pytest.mark.full
@pytest.mark.parametrize(("seed", "chaos_s", "has_upgrade"), [(2, 6.0, True), (3, 12.0, False)])
def test_without_faults_a_restarted_or_new_node_may_delay_replies(seed: int, chaos_s: float, has_upgrade: bool) -> None:
    operators = {"has_upgrade": has_upgrade, "has_operator": not has_upgrade}
    changes = {"weather": Weather(), "browsers": 0, **operators}
    assert not run(Options(seed, nodes=3, chaos_s=chaos_s, has_faults=False, changes=changes)).violations


def test_a_burst_that_takes_seconds_is_held_back_and_not_refused() -> None:
    """The links between the nodes carry a third of it in the time that a command has."""
    changes = {
        "weather": Weather(bytes_per_s=1_000_000.0), "window": Window(), "shards": 1, "streams": 0, "members": 0,
        "publishers": 1, "burst": 3000, "in_flight": 3000, "publishes_per_s": 400.0, "payload_bytes": 1000,
        "heals_all_at_once": True,
    }  # fmt: skip
    report = run(Options(1, nodes=3, chaos_s=4.0, has_faults=False, changes=changes))
    assert not report.violations
    assert report.refused == 0
    assert report.acked > 1000


@pytest.mark.full
def test_a_tiny_window_makes_gaps_and_they_are_told() -> None:
    changes = {"window": Window(count=1), "nodes": 3, "in_flight": 64, "burst": 20, "fault_kinds": ("crash", "isolate")}
    report = run(Options(3, chaos_s=15.0, changes={**changes, "publishes_per_s": 80.0}))
    assert not report.violations
    assert report.gaps > 0


@pytest.mark.full
def test_a_short_log_makes_snapshots_be_installed() -> None:
    changes = {"snapshot_log_bytes": 2000, "fault_kinds": ("isolate", "crash"), "nodes": 3, "fault_pace_s": 2.0}
    reports = [run(Options(seed, chaos_s=20.0, changes=changes)) for seed in range(1, 6)]
    assert not any(report.violations for report in reports)
    assert sum(report.snapshots_installed for report in reports) > 0


@pytest.mark.full
def test_damaged_and_wiped_nodes_stay_out_and_the_others_go_on() -> None:
    changes = {"fault_kinds": ("bit_rot", "wipe"), "nodes": 5, "fault_pace_s": 2.0}
    report = run(Options(3, chaos_s=20.0, changes=changes))
    assert not report.violations
    assert report.nodes_lost > 0


def traces_in_a_process(hash_seed: str, seeds: int) -> list[str]:
    program = (
        "from riverbus.sim.world import *\n"
        f"for seed in range({seeds}): print(World(Options(seed, chaos_s=5.0, gateways=(seed % 2,) * 2)).run().trace)"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        env={"PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=True,
        timeout=280,
    )
    return done.stdout.split()


@pytest.mark.full
@pytest.mark.parametrize("seeds", [3, variation(20)])
def test_one_seed_has_one_trace_in_every_process(seeds):
    one, other = traces_in_a_process("1", seeds), traces_in_a_process("2", seeds)
    assert one == other
    assert len(set(one)) == seeds


@pytest.mark.full
def test_the_trace_is_of_all_that_happens() -> None:
    whole = World(Options(3, chaos_s=8.0)).run()
    fewer = World(Options(3, chaos_s=8.0, only_faults=tuple(whole.struck[1:]))).run()
    assert whole.struck
    assert fewer.trace != whole.trace
