"""Reads under a lease in a simulated cluster: their safety, and their cost in messages and virtual time."""

from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.core.consensus.barriers import Barriers
from riverbus.messages.peer import AskPromise, Promised, RaftMessage, ReadIndexAnswer, ReadRequest, ReleasePromise
from riverbus.sim.backups import save
from tests.sim.read_lease_mutants import DIRECTED_LEASE_MUTANTS
from tests.sim.read_lease_stories import ROUND_TRIP_S, ask, begin, close_links, shard_at, take_lease
from tests.sim.stories import Stage

OF_LEASES = {AskPromise, Promised, ReleasePromise, ReadRequest, ReadIndexAnswer}


@pytest.fixture
def stage():
    stage = Stage()
    begin(stage)
    return stage


def watch_messages(stage):
    """Returns a set that gets the types of all further messages between nodes."""
    kinds = set()
    stage.world.network.is_dropped = lambda _, message: kinds.add(type(message))
    return kinds


def lease_reads(stage):
    return stage.leader.engine.registry.counters.lease_reads


@pytest.mark.parametrize("story", dict.fromkeys(DIRECTED_LEASE_MUTANTS.values()))
def test_no_read_is_stale_when(story):
    Stage().perform(story)


def test_steady_reads_keep_the_lease_and_an_idle_cluster_sends_nothing_for_it(stage):
    take_lease(stage)
    for _ in range(30):
        ask(stage.leader)
        stage.play("wait 0.01")
    assert lease_reads(stage) == 30
    kinds = watch_messages(stage)
    stage.play("lea: SET k new", "wait 3")
    assert kinds.isdisjoint(OF_LEASES)


@pytest.mark.parametrize(("nodes", "has_lease"), [(3, False), (5, True)])
def test_a_follower_needs_one_round_trip(nodes, has_lease):
    stage = Stage()
    begin(stage, f"nodes={nodes}")
    if has_lease:
        take_lease(stage)
    stage.world.network.is_dropped = lambda _, message: type(message) is RaftMessage
    outcomes = ask(stage.followers[0])
    stage.play(f"wait {ROUND_TRIP_S}")
    assert outcomes == [None]


def test_a_read_passes_at_the_end_of_its_turn_while_writes_wait_for_a_commit(stage):
    stage.play("disk 1 stuck", "disk 2 stuck", "disk 3 stuck")
    take_lease(stage)
    shard = shard_at(stage.leader)
    stage.play("lea< SET a 1")
    stage.reach(lambda: shard.replica.proposed_index > shard.replica.applied_index)
    stage.play("lea< SET b 1")
    stage.reach(lambda: shard.route.is_waiting)
    outcomes = ask(stage.leader)
    assert outcomes == []
    stage.play("wait 0.0002")
    assert outcomes == [None]
    assert stage.leader.engine.turns.dirty


@pytest.mark.parametrize(("node_with_setting", "leased"), [(1, 1), (2, 0)])
def test_nodes_whose_settings_differ_read_what_was_written(stage, node_with_setting, leased):
    for node in stage.world.nodes:
        node.engine.set_lease_reads(node.id == node_with_setting)
    for client in ("lea", "ann"):
        ask(stage.leader)
        assert stage.play(f"wait {ROUND_TRIP_S}", f"{client}: GET k") == "old"
        stage.play("wait 0.1")
    assert lease_reads(stage) == leased


def test_rights_apps_and_backups_do_not_use_the_lease(stage):
    take_lease(stage)
    outcomes = []
    stage.leader.input().pusher.catch_up(outcomes.append)
    stage.play("wait 0.005")
    shard_at(stage.leader).route._rights.catch_up()
    stage.play("wait 0.005")
    save(stage.leader, outcomes.append)
    stage.reach(lambda: len(outcomes) == 2)
    assert lease_reads(stage) == 0


@pytest.mark.parametrize("phase_s", [0.0, 0.03, 0.06])
def test_an_election_begins_when_the_promises_end_and_waits_for_no_tick(stage, phase_s):
    stage.play(f"wait {phase_s}")
    take_lease(stage)
    close_links(stage)
    stage.play(f"wait {limits.PROMISE_S + 5 * ROUND_TRIP_S}")
    assert shard_at(stage.followers[0]).replica.is_leader


def test_a_promise_that_nobody_asked_for_is_a_bad_message(stage):
    shard = shard_at(stage.leader)
    stage.leader.on_messages(2, [Promised(0, shard.replica.term, 2**63)])
    assert stage.leader.engine.inbox.bad_messages == 1
    assert not shard.lease.is_held


@pytest.mark.parametrize("read", ["GET n", "MGET n"])
@pytest.mark.parametrize("client", ["lea", "ann"])
def test_a_read_behind_a_write_asks_for_no_read_index(client, read):
    stage = Stage()
    stage.begin()
    with patch.object(Barriers, "_queue", autospec=True, side_effect=Barriers._queue) as queued:
        assert stage.play(f"{client}< INCR n ; {read}", "wait 0.05", f"{client}?") in ("1 1", "1 [1]")
        assert not queued.called
        stage.play(f"{client}: {read}")
        assert queued.called
