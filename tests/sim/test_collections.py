"""The checker of collections, its workload, and blocked clients in a cluster."""

from math import inf

import pytest

from riverbus.sim.checkers import Access
from riverbus.sim.collection_workload import (
    LARGE,
    as_of_backup,
    check_collections,
    compare_replicas,
    elements_in,
)
from riverbus.sim.scenario import Story
from riverbus.sim.world import Options, World
from tests.kit.fitness import keeping_listeners
from tests.sim.collection_mutants import QUEUES


def history(text):
    """Steps such as `add a b`, one a second. After the action, ? marks an unknown result and ! a refusal."""
    accesses = []
    for at, (action, *elements) in enumerate(map(str.split, text.split(","))):
        result = {"?": "info", "!": "fail"}.get(action[-1], "ok")
        done = at + 0.5 if result == "ok" else inf
        accesses.append(Access("k", action.rstrip("?!"), tuple(map(str.encode, elements)), at, done, result, True))
    return accesses


def broken(accesses):
    return " ".join(sorted({each.rule for each in check_collections(accesses)}))


@pytest.mark.parametrize(
    ("text", "rules"),
    [
        ("add a b c, pop a, move b, remove c, read b", ""),
        ("add a b, read a", "C24"),
        ("add a b, pop?, read b", ""),
        ("add a b, pop?, read", "C24"),
        ("add a b, read b, pop?", "C24"),
        ("add a, move?, read", "C24"),
        ("add a b, remove? a, read b", ""),
        ("add a b, remove? a, read a", "C24"),
        ("add? a, add b, read b, read b a", ""),
        ("add! a, read a", "C24"),
        ("add a, pop a, read a", "C24"),
        ("add a, read a a", "C24"),
        ("add a, pop a, remove a", "C25"),
        ("add a, move a, move a", "C25"),
        ("add a, add b, read b a", "C26"),
        ("add a b, pop b, pop a", "C26"),
        ("add a b, pop?, pop b, pop a", ""),
    ],
)
def test_the_checker(text, rules):
    assert broken(history(text)) == rules


@pytest.mark.parametrize(("found", "rules"), [("a b", ""), ("b c", ""), ("a c", "C24")])
def test_a_backup_must_have_only_what_was_done_before_it(found, rules):
    *old, read = history(f"add a b, pop a, add c, read {found}")
    assert broken([*as_of_backup(old, 0.9), read]) == rules


def test_a_wrong_score_or_value_makes_an_unknown_element():
    assert elements_in([b"key", [b"1@c", b"1"], [b"2@c", b"3"]]) == (b"1@c", b"2@c=3")


@pytest.mark.full
def test_the_workload_fills_all_types_and_a_replica_that_differs_is_found():
    world = World(Options(1, chaos_s=20, has_faults=False, publishes_per_s=2, changes=QUEUES | {"browsers": 0}))
    assert world.run().violations == []
    done = {each.action for each in world.accesses if each.result == "ok" and each.elements}
    assert done == {"add", "remove", "pop", "move", "read"}
    engines = [node.engine for node in world.nodes]
    stored = {name: engines[1].machine(name.encode()).keyspace.find(name.encode()).items for name in LARGE}
    assert [stored[name].encoding for name in ("hash", "set", "sorted")] == ["hashtable", "hashtable", "skiplist"]
    stored["list"].push(tuple(stored["list"].pop(1, True)), False)
    assert [(each.rule, each.channel) for each in compare_replicas(world, engines)] == [("C27", "list")]


@pytest.fixture
def play():
    """Runs the steps of a scenario, and returns the first line that the last one shows."""
    story = Story()
    story.carry_out("cluster nodes=3 snapshot_bytes=2000 snapshot_s=1")
    leader = story.world.leader_of(0, story.world.nodes).id
    one, two = {1, 2, 3} - {leader}

    def play(*steps):
        return "".join([story.carry_out(step.format(leader=leader, one=one, two=two)) for step in steps][-1][:1])

    play("ann @{one}", "bob @{two}")
    play.world = story.world
    yield play
    story.end()


def test_one_element_goes_to_one_of_the_nodes_and_the_other_waits_on(play):
    play("ann< BLPOP q 0", "bob< BLPOP q 0", "cy @{leader}", "wait 0.1", "cy: RPUSH q a")
    assert sorted([play("ann?"), play("bob?")]) == ["(nothing)", "[q, a]"]
    play("cy: RPUSH q b")
    assert sorted([play("ann?"), play("bob?")]) == ["(nothing)", "[q, b]"]


@pytest.mark.parametrize("fault", ["crash", "pause", "isolate"])
def test_blocking_pops_ride_out_an_election(play, fault):
    play("ann: RPUSH q a", fault + " {leader}", "bob< BZPOPMIN z 0")
    assert play("ann: BLPOP q 0") == "[q, a]"
    assert play("ann: ZADD z 1 m", "wait 0.5", "bob?") == "[z, m, 1]"


@keeping_listeners()
def test_an_element_that_comes_with_a_snapshot_wakes_its_waiter(play):
    play("ann< BLPOP q 0", "wait 0.1", "isolate {one}", "bob: RPUSH q a")
    play(*["bob: SET filler x*3000", "wait 1"] * 10, "heal", "wait 4")
    assert play.world.observer.snapshots_installed
    assert play("ann?") == "[q, a]"
