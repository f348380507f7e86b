"""The safety rules that depend on how a shard's components are connected to each other and to the engine."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from riverbus._native import Log, Raft
from riverbus.core.consensus.shard import bootstrap
from riverbus.limits import ELECTION_TICKS
from riverbus.messages.peer import AskPromise, RaftMessage, Recalled, Received
from riverbus.sim.scenario import Story
from tests.native.raft.test_messages import message

VOTE, TIMEOUT_NOW, PRE_VOTE = 5, 14, 17  # from eraftpb.MessageType


class Cluster:
    """Three simulated nodes. The tests give inputs directly to the engine of `follower`."""

    def __init__(self, *steps):
        self.story = Story()
        self.play("cluster nodes=3", *steps)
        self.world = self.story.world
        self.leader = self.world.leader_of(0, self.world.nodes)
        self.follower, self.other = (node for node in self.world.nodes if node is not self.leader)

    def play(self, *steps):
        for step in steps:
            self.story.carry_out(step)

    @property
    def shard(self):
        return self.follower.input().shards[0]

    def watch(self):
        """Returns a list that receives the follower's further messages instead of its peers."""
        sent = []
        self.follower.engine.links.send = lambda _, each: sent.append(each)
        return sent

    def provoke_election(self, cause):
        """Returns True if the follower votes or campaigns in response. The clock stands still meanwhile."""
        engine, shard, sent = self.follower.input(), self.shard, self.watch()
        term, vote, *_ = shard.replica.raft.hard_state()
        if cause == "lost_link":
            engine.inbox.on_peer_down(self.leader.id)
        if cause == "request":
            shard.campaign()
        elif cause in ("timeout", "lost_link"):
            for _ in range(2 * ELECTION_TICKS):
                engine.on_tick()
        else:
            sender = self.leader.id if cause == TIMEOUT_NOW else self.other.id
            fields = {"term": term} if cause == TIMEOUT_NOW else {"term": term + 1, "log_term": term, "index": 1000}
            data = message(type=cause, to=self.follower.id, sender=sender, context=b"CampaignTransfer", **fields)
            engine.inbox.on_messages(sender, [RaftMessage(0, data)])
        kinds = {Raft.peek(each.data)[0] for each in sent if type(each) is RaftMessage}
        return shard.replica.raft.hard_state()[:2] != (term, vote) or PRE_VOTE in kinds


CAUSES = [VOTE, TIMEOUT_NOW, "timeout", "lost_link"]


def with_memory_rule():
    return Cluster("ann @1", "ann: BUS.RULE SET ticks DURABILITY memory", "ann: PUBLISH ticks x", "wait 0.1")


def restarted_with_memory_rule():
    """Returns a cluster whose follower may have lost entries, and is connected again but has not recovered yet."""
    cluster = with_memory_rule()
    cluster.world.network.is_dropped = lambda _, each: type(each) is Recalled
    cluster.follower.crash()
    cluster.follower.start()
    cluster.play("wait 0.6")
    assert cluster.shard.replica.leader == cluster.leader.id
    return cluster


@pytest.mark.parametrize("cause", [*CAUSES, "request"])
def test_a_voter_takes_part_in_an_election_only_without_a_promise(cause):
    assert Cluster().provoke_election(cause)
    cluster = Cluster()
    cluster.shard.promise.on_request(cluster.leader.id, AskPromise(0, cluster.shard.replica.term, 1))
    assert not cluster.provoke_election(cause)


@pytest.mark.parametrize("cause", CAUSES)
def test_a_node_that_may_have_lost_acknowledged_entries_takes_no_part_in_elections(cause):
    assert not restarted_with_memory_rule().provoke_election(cause)


def test_a_recovering_node_does_not_campaign_when_its_promise_ends():
    cluster = restarted_with_memory_rule()
    cluster.play(f"isolate {cluster.follower.id}", "wait 0.01")
    shard, sent = cluster.shard, cluster.watch()
    shard.promise.on_request(cluster.leader.id, AskPromise(0, shard.replica.term, 1))
    shard.on_peer_down(cluster.leader.id)
    shard.election.campaigns_in = 1  # as on the first node in the order of candidates
    cluster.play("wait 0.1")
    assert PRE_VOTE not in {Raft.peek(each.data)[0] for each in sent if type(each) is RaftMessage}


def test_a_recovering_node_acknowledges_nothing_from_memory():
    cluster = restarted_with_memory_rule()
    sent = cluster.watch()
    cluster.play(f"lea @{cluster.leader.id}", "lea: PUBLISH ticks y", "wait 0.01")
    assert RaftMessage in map(type, sent)
    assert Received not in map(type, sent)


@pytest.mark.parametrize("event", ["on_peer_down", "on_peer_up"])
def test_an_acknowledgement_from_memory_is_forgotten_when_its_link_changes(event):
    cluster = with_memory_rule()
    shard = cluster.leader.input().shards[0]
    index, term = shard.replica.raft.propose(b"")
    shard.replica.advance()
    shard.memory_acks.on_received(cluster.follower.id, term, index)
    getattr(cluster.leader.engine.inbox, event)(cluster.follower.id)
    assert shard.memory_acks.on_turn() < index


def test_a_leader_is_in_charge_only_after_a_commit_in_its_term():
    shard = Cluster().leader.engine.shards[0]
    assert shard.is_in_charge
    shard.replica.has_committed_in_term = False
    assert not shard.is_in_charge


def test_a_route_judges_its_batches_by_the_term_of_the_applied_entry():
    cluster = Cluster()
    shard, host = cluster.shard, cluster.follower.engine.host
    replica, shard.route = shard.replica, Mock()
    replica.term += 1
    applied = SimpleNamespace(results=[], size_bytes=0, has_new_rules=False)
    host.on_committed(replica, replica.applied_index, applied)
    shard.route.on_entry.assert_called_once_with(replica.applied_index, replica.term - 1)


def test_a_route_takes_no_result_of_another_process():
    cluster = Cluster()
    shard = cluster.shard
    shard.route.on_applied = Mock()
    cluster.play(f"lea @{cluster.leader.id}", "lea: PUBLISH news x", "wait 0.1")
    assert shard.store.messages == 1
    shard.route.on_applied.assert_not_called()


def test_a_route_takes_no_result_of_another_process_when_an_early_entry_commits():
    cluster = Cluster()
    shard, host = cluster.shard, cluster.follower.engine.host
    shard.route, host._usage = Mock(), Mock()
    own, other = (SimpleNamespace(origin=shard.origin + more, appended=None) for more in (0, 1))
    applied = SimpleNamespace(results=[other, own], size_bytes=0, has_new_rules=False)
    host.on_committed(shard.replica, shard.replica.applied_index, applied)
    shard.route.on_applied.assert_called_once_with(own)


def test_a_route_learns_that_a_snapshot_may_hide_its_batches():
    cluster = Cluster()
    shard = cluster.shard
    shard.route, shard.keeper, shard.install = Mock(), Mock(), Mock()
    cluster.follower.engine.host.on_snapshot_installed(shard.replica, shard.replica.machine)
    shard.route.on_snapshot.assert_called_once_with(shard.replica.applied_index)


def test_a_membership_change_does_not_rely_on_a_lease():
    engine = Cluster().leader.input()
    engine.change_members(lambda membership: membership, Mock())
    assert engine.shards[0].barriers.has_strict_reads


@pytest.mark.parametrize("is_joining", [False, True])
def test_only_a_founder_bootstraps_a_group(is_joining):
    log = Log.in_memory(0)
    bootstrap(replace(Cluster().leader.engine.settings, is_joining=is_joining), log)
    assert Raft.is_bootstrapped(log, 0) != is_joining
