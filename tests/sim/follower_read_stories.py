"""Stories of reads at a follower whose request counts toward the leader's quorum (decision 66). L1 judges most."""

from itertools import product
from unittest.mock import patch

from riverbus.core.consensus.members import Electorate
from riverbus.messages.peer import RaftMessage, ReadRequest
from tests.sim.read_lease_stories import ROUND_TRIP_S, await_successor, close_links, read, shard_at
from tests.sim.stories import expect


def begin(stage, nodes=3):
    """Starts a cluster without leases, which node 1 leads."""
    stage.begin(f"nodes={nodes}")
    world = stage.world
    stage.reach(lambda: world.leader_of(0, world.nodes) is world.nodes[0])
    stage.leader, *stage.followers = world.nodes
    stage.play("ann hangs up", "ann @3", "ann: SET k old", "wait 1")


def read_in_a_minority(stage):
    """Cuts nodes 1 and 2 off, and reads at node 2 when the others have elected a leader and written."""
    asker, *others = stage.followers
    for link in product((1, 2), (node.id for node in others)):
        stage.play("cut {} {}".format(*link))
        stage.world.network.reset(link)
    stage.reach(lambda: stage.world.is_led(others))
    stage.play("ann: SET k new")
    assert shard_at(stage.leader).replica.is_leader
    read(stage, asker)
    stage.play(f"wait {ROUND_TRIP_S}")


def two_of_five_voters_are_cut_off(stage):
    begin(stage, nodes=5)
    read_in_a_minority(stage)


def a_learner_is_cut_off_with_the_leader(stage):
    begin(stage, nodes=4)
    stage.change_members(lambda membership: membership.turn(2, "learner"))
    stage.reach(lambda: shard_at(stage.leader).replica.electorate.learners == (2,))
    stage.play("wait 1")
    read_in_a_minority(stage)


def a_quorum_of_only_the_new_voters_is_cut_off(stage):
    """A real joint configuration ends too soon, so the story gives one to the leader."""
    begin(stage, nodes=5)
    replica = shard_at(stage.leader).replica
    before, replica.electorate = replica.electorate, Electorate(((1, 2, 3), (1, 2, 3, 4, 5)))
    read_in_a_minority(stage)
    replica.electorate = before


def a_follower_reads_what_another_has_committed_by_itself(stage):
    begin(stage)
    stage.world.network.is_dropped = lambda way, message: type(message) is RaftMessage and way[1] != 3
    stage.play("ann: SET k new")
    read(stage, stage.followers[0])
    stage.play(f"wait {ROUND_TRIP_S}")


def a_request_of_a_later_term_reaches_a_deposed_leader(stage):
    begin(stage)
    close_links(stage)
    await_successor(stage)
    term = shard_at(stage.followers[0]).replica.term
    with patch.object(shard_at(stage.leader).read_indexes, "_links") as links:
        stage.leader.on_messages(2, [ReadRequest(0, term, bytes(8), may_use_lease=False)])
    expect(links.send.call_args_list, [])


def a_read_arrives_after_its_connections_write_was_sent(stage):
    """Node 2 applies its own write only after node 3 has acknowledged a later write, which node 2 lacks."""
    begin(stage)
    stage.play("bob hangs up", "bob @2", "disk 2 stuck", "bob< SET mine 1", "wait 0.0012")
    replica = shard_at(stage.leader).replica
    stage.reach(lambda: replica.proposed_index > replica.applied_index)
    own_index = replica.proposed_index
    held = []

    def is_held(way, message):
        if way == (1, 2) and type(message) is RaftMessage:
            held.append(message)
            return True
        return False

    stage.world.network.is_dropped = is_held
    stage.reach(lambda: replica.applied_index >= own_index)
    stage.play("wait 0.01")
    of_own_write = held.copy()
    stage.play("ann: SET k new", "bob< GET k", "wait 0.01")
    stage.followers[0].on_messages(1, of_own_write)
    stage.play("disk 2 well", "wait 0.01")
    assert shard_at(stage.followers[0]).replica.applied_index == own_index
    stage.world.network.is_dropped = lambda *_: False
    expect(stage.play("wait 3", "bob?"), "OK new")
