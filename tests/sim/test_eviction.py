"""Eviction in a cluster: reads at every node count, and the cache goes on through a failover."""

import pytest

from riverbus.core.model.eviction import POLICIES
from riverbus.sim.swarm import CACHE_DATABASE, Window
from riverbus.sim.world import Options, World
from tests.sim.stories import Stage

PAGE = "p" * 3000


@pytest.fixture
def stage():
    stage = Stage()
    stage.begin("nodes=3 memory=short eviction=allkeys-lru")
    stage.play(*[f"{client}: SELECT {CACHE_DATABASE}" for client in ("lea", "ann", "bob")])
    return stage


def counts(nodes, name):
    return [getattr(node.engine.status().cache, name) for node in nodes]


def test_reads_at_followers_keep_keys_through_a_failover_and_cost_no_entry(stage):
    stage.play("lea: MSET page:ann 1 page:bob 1 page:cold 1")
    for round_ in range(8):
        if round_ == 4:
            stage.play(f"crash {stage.leader.id}", "wait 5")
        for number in range(20):
            assert stage.play(f"ann: SET page:{round_}:{number} {PAGE}") == "OK"
        stage.play("wait 0.2")
        replica = stage.followers[0].engine.shards[0].replica
        index = replica.applied_index
        stage.play("ann: GET page:ann", "bob: GET page:bob", "wait 0.2")
        assert replica.applied_index == index
    assert stage.play("bob: EXISTS page:ann page:bob") == "2"
    assert stage.play("bob: EXISTS page:cold") == "0"
    assert counts(stage.followers, "evicted") == [163 - int(stage.play("bob: DBSIZE"))] * 2


def test_idle_times_and_misses_are_known_at_other_nodes_without_eviction(stage):
    stage.play("lea: CONFIG SET maxmemory-policy noeviction notify-keyspace-events Em", "lea: MSET a 1 b 1")
    stage.play(f"bob: SUBSCRIBE __keyevent@{CACHE_DATABASE}__:keymiss", "wait 20", "ann: MGET a absent", "wait 0.3")
    assert [stage.play(f"lea: OBJECT IDLETIME {key}") for key in "ab"] == ["0", "20"]
    assert "absent" in stage.play("bob: PING")


def test_a_read_in_the_log_counts_once(stage):
    stage.play("ann: WATCH k", "ann: MULTI", "ann: SET k 1", "ann: GET k", "ann: EXEC", "ann: GETDEL k", "wait 1")
    assert sum(counts(stage.world.nodes, "hits")) == 2


@pytest.mark.parametrize(("seed", "policy"), list(enumerate(POLICIES[1:4])))
def test_a_world_with_faults_evicts_and_breaks_no_rule(seed, policy):
    changes = {"window": Window(is_memory_short=True), "eviction": policy, "has_upgrade": False}
    world = World(Options(seed, chaos_s=4, changes=changes | {"members": 0, "shards": 1, "nodes": 3}))
    evicted = []
    world.observer.entry_watchers.append(lambda entry: evicted.append(entry.evicted_keys))
    assert not world.run().violations
    assert sum(evicted) > 0
