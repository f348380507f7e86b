"""Campaigns: figures add up, failures are shrunk to the faults that matter, the command that replays them is right."""

from __future__ import annotations

import json

import pytest

from riverbus.sim.campaign import GATEWAYS, Outcome, figures_of, replay_command, run_seed, run_seeds, shrink
from riverbus.sim.checkers import Violation
from riverbus.sim.node import SimNode
from riverbus.sim.swarm import Weather
from riverbus.sim.world import Options, World
from tests.kit.processes import riverbus


def failing_with(needed: set[int]) -> tuple[Outcome, list[int]]:
    """A failure of 20 faults that only needs some of them, and how many runs were asked for."""
    runs: list[int] = []

    def run(options: Options) -> Outcome:
        struck = list(range(20)) if options.only_faults is None else list(options.only_faults)
        runs.append(len(struck))
        problems = ["C1 lost"] if needed <= set(struck) else []
        return Outcome(options, None, problems, [str(number) for number in struck], struck)

    return shrink(run(Options(1)), run), runs


def test_a_failure_is_shrunk_to_the_faults_that_it_needs() -> None:
    shrunk, runs = failing_with({3, 17})
    assert shrunk.struck == [3, 17]
    assert shrunk.is_failed
    assert len(runs) < 100


def test_a_failure_that_needs_no_faults_keeps_none() -> None:
    shrunk, _ = failing_with(set())
    assert shrunk.struck == []
    assert replay_command(shrunk.options).endswith("--only-faults ''")


def test_the_replay_command_says_all_that_makes_the_run() -> None:
    options = Options(7, nodes=3, chaos_s=20.0, only_faults=(3, 17), publishes_per_s=50.0, gateways=GATEWAYS)
    options.has_http_streams = options.has_added_apps = options.has_small_presence = options.is_slow = None
    assert replay_command(options) == "riverbus sim --seed 7 --nodes 3 --chaos 20 --rate 50 --only-faults 3,17"
    options = Options(7, has_faults=False)
    without = "--no-http-streams --no-apps --no-small-presence --no-slow --no-faults"
    assert replay_command(options) == f"riverbus sim --seed 7 --gateways 0 {without}"
    options = Options(7, gateways=(1, 4), crowd=9, has_http_streams=True, has_added_apps=True, has_small_presence=True)
    assert (
        replay_command(options)
        == "riverbus sim --seed 7 --gateways 1-4 --http-streams --apps --small-presence --no-slow --crowd 9"
    )


def publishes_evenly(seed: int) -> bool:
    """Returns whether nothing in this seed's world holds publishers up, or makes it last long without them."""
    swarm = World(Options(seed, gateways=GATEWAYS, has_http_streams=None)).swarm
    has_room = swarm.window.is_unlimited and swarm.weather == Weather() and swarm.in_flight > swarm.burst
    has_operators = swarm.has_operator or swarm.has_upgrade
    settles_slowly = swarm.browsers or swarm.gateways or swarm.stream_readers or swarm.stored_bytes
    return has_room and swarm.burst < 10 and not has_operators and not settles_slowly


@pytest.mark.variation
def test_a_rate_that_is_asked_for_is_what_clients_publish_and_the_figures_say_so() -> None:
    seed = next(filter(publishes_evenly, range(2000)))
    done = riverbus(*f"sim --seed {seed} --nodes 3 --chaos 20 --rate 70 --no-faults --json".split())
    figures = json.loads(done.stdout.splitlines()[-1])
    assert 40 < figures["published_per_s"] < 90  # of all simulated time: nobody publishes before the cluster is founded
    assert 0.9 * figures["published_per_s"] < figures["acked_per_s"] <= figures["published_per_s"]


def test_what_a_world_raises_is_reported_with_what_checkers_found_before(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(node: SimNode) -> None:
        node._observer.violations += [Violation("C13", "shard 0", text) for text in ("the cause", "its effect")]
        raise AssertionError("broken")

    monkeypatch.setattr(SimNode, "walk", broken)
    outcome = run_seed(Options(1, chaos_s=1.0))
    assert outcome.is_failed
    assert outcome.report is None
    assert outcome.problems[1:-1] == ["C13 shard 0: the cause"]
    assert "Traceback" in outcome.problems[-1]


@pytest.mark.variation
def test_figures_add_up_over_seeds_whatever_the_number_of_processes() -> None:
    all_options = [Options(seed, chaos_s=2.0) for seed in (1, 2, 3)]
    alone, together = (list(run_seeds(all_options, jobs)) for jobs in (1, 2))
    assert alone == together
    figures = figures_of(alone)
    assert figures["seeds"] == 3
    assert figures["acked"] == sum(outcome.report.acked for outcome in alone) > 0
    assert figures["trace"] == figures_of(together)["trace"] != figures_of(alone[:2])["trace"]


@pytest.mark.full
def test_the_command_prints_one_object_with_the_figures_and_the_trace() -> None:
    done = riverbus("sim", "--seed", "4", "--nodes", "3", "--chaos", "3", "--json")
    figures = json.loads(done.stdout.splitlines()[-1])
    assert figures["seeds"] == 1
    assert figures["failed"] == 0
    assert figures["acked"] > 0
    options = Options(
        4,
        nodes=3,
        chaos_s=3.0,
        gateways=GATEWAYS,
        has_http_streams=None,
        has_added_apps=None,
        has_small_presence=None,
        is_slow=None,
    )
    assert figures["trace"] == run_seed(options).report.trace
