"""A story for each bug of the product that a random seed has found. regression_mutants.py puts the bugs back."""

from random import Random
from unittest.mock import patch

from riverbus import limits
from riverbus.core.delivery.durable.connection import Opening
from riverbus.sim.operator import Operator
from riverbus.wire.redis.parsing import GAP_CHANNEL
from tests.kit.fitness import keeping_listeners
from tests.sim.stories import expect

NAME = "CLIENT SETNAME durable:sue"


def replica_of(node, shard=0):
    return node.engine.shards[shard].replica


@keeping_listeners()
def messages_grow_too_old_before_a_snapshot_brings_them(stage):
    """The snapshot has only the channel's last id, and the subscriber must get a gap."""
    stage.begin("nodes=3 snapshot_bytes=200")
    behind = stage.followers[0]
    machine = replica_of(stage.leader).machine
    stage.play("lea: BUS.RULE SET news AGE 1s", f"ann: SUBSCRIBE news {GAP_CHANNEL.decode()}")
    stage.play(f"isolate {behind.id}", "wait 5", "lea: PUBLISH news one")
    stage.reach(lambda: b"news" not in machine.names())
    stage.play(*["lea: PUBLISH other x*1000", "wait 1"] * 5, "heal")
    stage.reach(lambda: behind.engine.shards[0].install.installed)
    arrived = stage.play("wait 1", "ann?")
    expect(arrived.startswith(f"[message, {GAP_CHANNEL.decode()}, news "), True)


def a_voter_alone_takes_writes_though_its_learner_is_gone(stage):
    """After its restart it must learn the time, and the learner's clock never answers."""
    stage.begin("nodes=2")
    voter, learner = stage.leader, stage.followers[0]
    stage.change_members(lambda membership: membership.turn(learner.id, "learner"))
    stage.reach(lambda: replica_of(voter).electorate.halves == ((voter.id,),))
    stage.play("wait 1", f"crash {learner.id}", f"wipe {learner.id}")
    stage.play(f"crash {voter.id}", f"start {voter.id}", "leaders", f"cy @{voter.id}")
    expect(stage.play("cy: SET k v"), "OK")


def a_removed_node_hands_over_after_the_first_shard_has_dropped_it(stage):
    """That shard has the membership, so the node can no longer ask for the newest one.

    The other shard's preferred leader is down. Otherwise it would get the shard anyway.
    """
    stage.begin("nodes=5 shards=2")
    removed, preferred = stage.followers[:2]
    replica = replica_of(removed, shard=1)
    stage.change_members(lambda membership: membership.pin(0, stage.leader.id))
    stage.change_members(lambda membership: membership.pin(1, removed.id))
    stage.reach(lambda: replica.is_leader)
    with patch.object(replica, "transfer"):
        stage.play(f"crash {preferred.id}")
        stage.change_members(lambda membership: membership.pin(1, preferred.id))
        stage.change_members(lambda membership: membership.remove(removed.id))
        stage.reach(lambda: removed.id not in replica_of(stage.leader).electorate.peers)
        stage.play(f"lea: SET k v; SET {stage.key_beside('k')} v", "wait 2")  # now it lacks an entry of that shard
    assert replica.is_leader
    stage.play("wait 10")
    expect(replica.is_leader, False)


def a_removed_node_sends_its_clients_away_while_a_shard_still_has_it(stage):
    """Once one shard has dropped it, it could not serve them."""
    stage.begin()
    removed = stage.followers[0]
    Operator(stage.world, Random(0)).stop()  # it changes nothing, but retires nodes as runtime/node.py does
    with patch.object(stage.leader.engine.membership.regrouping, "_take_step"):
        stage.change_members(lambda membership: membership.remove(removed.id))
        arrived = stage.play("wait 3", "ann?")
    assert removed.is_alive
    expect(arrived, "(connection closed)")
    expect("this node was removed from the cluster" in removed.engine.unready(), True)


def a_removed_node_serves_the_clients_that_have_not_left_yet(stage):
    stage.begin()
    removed = stage.followers[0]
    stage.change_members(lambda membership: membership.remove(removed.id))
    expect(stage.play(f"wait {limits.DRAIN_CLIENTS_S - 3}", "ann: SET k v"), "OK")


def a_durable_pattern_that_one_shard_knows_resumes_in_all(stage):
    """Its first opening is broken off. A backup that is taken during an opening has the same state."""
    stage.begin("nodes=3 shards=2")
    channel = "news"
    missed_shard = stage.world.shard_of(channel)
    ask = Opening._ask

    def ask_the_other_shard(opening, shard, targets):
        if shard != missed_shard:
            ask(opening, shard, targets)

    with patch.object(Opening, "_ask", ask_the_other_shard):
        stage.play(f"ann: {NAME}", "ann< PSUBSCRIBE *", "wait 0.5", "ann hangs up")
    stage.play(f"lea: PUBLISH {channel} one", "wait 0.5")
    arrived = stage.play(f"bob: {NAME}", "bob< PSUBSCRIBE *", "wait 0.5", "bob?")
    expect(arrived, f"[psubscribe, *, (integer) 1] [pmessage, *, {channel}, one]")


def an_abandoned_opening_of_a_durable_name_brings_no_repeats(stage):
    """It reaches the log after the opening of the client's next connection, because its node was cut off."""
    stage.begin()
    cut_off = stage.followers[0]
    stage.play(f"ann: {NAME}", f"isolate {cut_off.id}", "ann< SUBSCRIBE news", "wait 0.1", "ann vanishes")
    stage.play(f"bob: {NAME}; SUBSCRIBE news", "heal", "wait 3")
    assert stage.play("lea: PUBLISH news one", "wait 1", "bob?") == "[message, news, one]"
    stage.play("bob hangs up", "wait 0.5")
    arrived = stage.play(f"lea: {NAME}", "lea< SUBSCRIBE news", "wait 0.5", "lea?")
    expect(arrived, "[subscribe, news, (integer) 1]")


def a_leader_takes_writes_again_when_its_successor_dies(stage):
    """Raft alone would hold them for an election timeout, which slow disks and links stretch to seconds."""
    stage.begin()
    successor = stage.followers[-1]
    replica = replica_of(stage.leader)
    stage.play(f"pause {successor.id}")
    stage.leader.input().shards[0].replica.transfer(successor.id)
    stage.play("ann< SET k v", "wait 0.1")
    assert replica.is_transferring
    expect(stage.play(f"crash {successor.id}", "wait 0.4", "ann?"), "OK")
