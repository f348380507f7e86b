"""Without a setting, the memory budget follows the smallest voter, and never falls below what is stored."""

from __future__ import annotations

from collections import defaultdict

import pytest

from riverbus.core.consensus.config_agreement import ConfigAgreement
from riverbus.core.model.rules import Capacity, ChannelRule, Rules, fitted_budget
from riverbus.sim.scenario import Story
from tests.sim.test_retention import engines, length, publish


@pytest.fixture
def capacities(monkeypatch):
    """By node: what it finds at its next start."""
    found = defaultdict(lambda: Capacity(1_000_000, True))

    def agreement(settings, *callbacks):
        made = ConfigAgreement(settings, *callbacks)
        made._capacity = found[settings.node]
        made._state(settings)
        return made

    monkeypatch.setattr("riverbus.core.cluster.maintenance.ConfigAgreement", agreement)
    return found


def cluster(shards=1):
    story = Story()
    story.carry_out(f"cluster nodes=3 shards={shards} snapshot_bytes=20000 snapshot_s=5")
    for node in story.world.nodes:
        node.configure(Rules(default=ChannelRule(count=10**6), shard_bytes_max=10**9))
    return after(story)


def after(story, *steps):
    for step in (*steps, "wait 4", "ann @1"):
        story.carry_out(step)
    assert not any(engine.unready() for engine in engines(story))
    return story


def budget(story):
    [found] = {sum(machine.rules.shard_bytes_max for machine in engine.machines) for engine in engines(story)}
    return found


@pytest.mark.full
@pytest.mark.parametrize("shards", [1, 4])
def test_the_budget_is_that_of_the_smallest_voter_even_while_it_is_down(capacities, shards):
    capacities[3] = Capacity(40_000, True)
    story = cluster(shards)
    assert [engine.warnings() for engine in engines(story)] == [{}, {}, {}]
    publish(story, "a", 60)
    assert budget(story) == 40_000
    assert 25 < length(after(story), "a") < 40
    assert budget(after(story, "crash 1", "crash 2", "crash 3", "start 1 2")) == 40_000
    del capacities[3]
    assert budget(after(story, "start 3")) == 1_000_000


def test_a_setting_holds_whatever_the_memory(capacities):
    capacities.default_factory = lambda: Capacity(40_000, False)
    assert budget(cluster()) == 10**9


@pytest.mark.full
@pytest.mark.parametrize("shards", [1, 4])
def test_data_from_before_is_kept_and_the_budget_follows_it_down(capacities, shards):
    capacities.update(dict.fromkeys((1, 2, 3)))
    story = cluster(shards)
    publish(story, "a", 60)
    capacities.update(dict.fromkeys((1, 2, 3), Capacity(20_000, True)))
    after(story, "crash 1", "crash 2", "crash 3", "start 1 2 3")
    publish(story, "a", 1)
    assert length(story, "a") == 61
    assert budget(story) < 80_000
    assert "more is stored than fits" in engines(story)[0].warnings()["stored"]
    assert budget(after(story, "ann: BUS.ERASE a")) == 20_000
    assert engines(story)[0].warnings() == {}


def test_neither_a_replay_nor_a_flood_moves_the_budget():
    assert fitted_budget(800, None, [100]) == 800
    assert fitted_budget(800, 900, [100]) == 800
    assert fitted_budget(100, 150, [100]) == 100
