"""Stories of a group whose members change. A Raft id above 2**32 is the second life of a place that lost its disk."""

import pytest

from riverbus._native import FOLLOWER, LEADER, NotLeader, ProposalDropped, Raft, RaftError
from tests.native.raft.cluster import GROUP, Cluster, Node, make_raft
from tests.native.raft.test_messages import message

APPENDS, TIMEOUT_NOW = (3, 4), 14
THREE_AGAIN = 1 << 32 | 3


def step_all(cluster: Cluster, source: int, messages: list[tuple[int, bytes]], only: set[int]) -> None:
    """Give a node's messages to some of their receivers. The others are lost."""
    for target, data in messages:
        if target in only:
            cluster.nodes[target].raft.step(data, source)


def progress_state(leader: Node, peer: int) -> str:
    progress = leader.raft.status()["progress"]
    assert isinstance(progress, dict)
    return str(progress[peer]["state"])


def test_a_newcomer_is_offered_no_snapshot_from_before_it_was_added() -> None:
    """It would ignore such a snapshot, and wait for ever."""
    cluster = Cluster()
    leader = cluster.elect(1)
    leader.save()
    newcomer = cluster.add(THREE_AGAIN)
    leader.raft.propose_conf([("learner", THREE_AGAIN)], b"")
    cluster.tick(5)
    wanted = leader.raft.snapshot_wanted()
    assert wanted is not None
    assert wanted > leader.saved_applied  # so the keeper takes a new one
    assert newcomer.snapshots == []
    leader.save()
    cluster.tick(3)
    assert [index for index, _, _ in newcomer.snapshots] == [leader.saved_applied]
    leader.raft.report(THREE_AGAIN, "snapshot_ok")
    leader.raft.propose(b"after")
    cluster.tick(3)
    assert cluster.payloads(THREE_AGAIN) == [b"after"]


def test_a_second_life_votes_leads_and_starts_again() -> None:
    cluster = Cluster([1, 2, THREE_AGAIN])
    leader = cluster.elect(THREE_AGAIN)
    leader.raft.propose(b"x")
    cluster.tick(2)
    assert [node.raft.status()["leader"] for node in cluster.nodes.values()] == [THREE_AGAIN] * 3
    leader.crash()
    status = leader.raft.status()
    assert (status["vote"], status["voters"]) == (THREE_AGAIN, [1, 2, THREE_AGAIN])


@pytest.mark.parametrize("what", ["remove", "learner"])
def test_a_leader_that_applies_the_loss_of_its_vote_steps_down(what: str) -> None:
    cluster = Cluster()
    leader = cluster.elect(1)
    leader.raft.propose_conf([(what, 1)], b"")
    step_all(cluster, 1, leader.take(), {2, 3})
    leader.raft.propose(b"behind")  # on its disk only after the change is applied
    for peer in (2, 3):
        step_all(cluster, peer, cluster.nodes[peer].take(), {1})
    cluster.deliver()
    assert leader.raft.status()["role"] == FOLLOWER
    with pytest.raises(NotLeader):
        leader.raft.propose(b"x")
    cluster.tick(40)
    successor = cluster.leader()
    assert successor is not None
    assert successor.raft.status()["voters"] == [2, 3]
    assert cluster.payloads(successor.number)[-1] == b"behind"


def test_the_last_voter_leads_only_when_its_log_is_on_disk() -> None:
    cluster = Cluster([1, 2])
    leader, last = cluster.elect(2), cluster.nodes[1]
    leader.raft.propose_conf([("remove", 2)], b"")
    step_all(cluster, 2, leader.take(), {1})
    leader.raft.propose(b"behind")
    behind = leader.take()
    step_all(cluster, 1, last.take(), {2})
    for messages in (behind, leader.take()):
        step_all(cluster, 2, messages, {1})
    ready = last.raft.ready()
    assert ready is not None
    ((index, _, kind, data),) = ready.committed
    last.apply_conf(index, kind, data)
    last.raft.applied(index)
    last.applied = index
    assert last.raft.status()["voters"] == [1]
    term = last.raft.status()["term"]
    last.raft.campaign()
    last.raft.step(message(type=TIMEOUT_NOW, to=1, sender=2, term=int(str(term))), 2)
    for _ in range(40):
        last.raft.tick()
    assert last.raft.status()["role"] == FOLLOWER
    last.take()
    last.raft.campaign()
    last.take()
    assert last.raft.status()["role"] == LEADER
    assert last.entries[-2][2] == b"behind"


def test_a_new_leader_changes_no_members_until_it_has_committed_in_its_term() -> None:
    """An earlier leader's change may be committed, and not known here. Two such changes can make two majorities."""
    cluster = Cluster()
    leader = cluster.nodes[1]
    leader.raft.campaign()
    cluster.filter = lambda source, target, data: Raft.peek(data)[0] not in APPENDS
    cluster.deliver()
    assert leader.raft.status()["role"] == LEADER
    assert not leader.raft.status()["has_committed_in_term"]
    with pytest.raises(ProposalDropped, match="nothing is committed in this term"):
        leader.raft.propose_conf([("learner", 4)], b"")


def test_leadership_goes_to_voters_only() -> None:
    cluster = Cluster()
    leader = cluster.elect(1)
    cluster.add(4)
    leader.raft.propose_conf([("learner", 4)], b"")
    cluster.deliver()
    for stranger in (4, 9):
        with pytest.raises(RaftError, match="no vote"):
            leader.raft.transfer(stranger)
    leader.raft.propose(b"goes on")


def test_a_learner_never_campaigns() -> None:
    cluster = Cluster()
    leader = cluster.elect(1)
    learner = cluster.add(4)
    leader.raft.propose_conf([("learner", 4)], b"")
    cluster.deliver()
    leader.save()
    cluster.tick(3)
    assert learner.raft.status()["learners"] == [4]
    cluster.cut = {1}
    learner.raft.campaign()
    assert learner.raft.status()["role"] == FOLLOWER


def test_votes_tell_of_a_committed_removal_that_would_block_the_election() -> None:
    """Node 2 knows that node 4 is out, but node 3 has the longer log, and still asks for three votes of four."""
    cluster = Cluster([1, 2, 3, 4])
    leader = cluster.elect(1)
    leader.raft.propose_conf([("remove", 4)], b"")
    step_all(cluster, 1, leader.take(), {2, 3})
    leader.raft.propose(b"only node 3 has it")
    step_all(cluster, 1, leader.take(), {3})
    for peer in (2, 3):
        step_all(cluster, peer, cluster.nodes[peer].take(), {1})
    leader.raft.tick()  # the heartbeat says what is committed
    step_all(cluster, 1, leader.take(), {2})
    cluster.cut = {1, 4}
    cluster.nodes[2].take()
    assert [cluster.nodes[node].raft.status()["voters"] for node in (2, 3)] == [[1, 2, 3], [1, 2, 3, 4]]
    cluster.tick(100)
    assert cluster.leader() is cluster.nodes[3]


def test_the_commit_index_is_on_disk_with_the_entries_that_it_came_with() -> None:
    """Otherwise a node could campaign with a membership that is two changes old."""
    kept = 0
    for seed in range(20):
        cluster = Cluster()
        leader, follower = cluster.elect(1), cluster.nodes[2]
        leader.raft.propose(b"first")
        step_all(cluster, 1, leader.take(), {2, 3})
        follower.take()
        step_all(cluster, 3, cluster.nodes[3].take(), {1})
        leader.take()  # the news that it is committed is lost
        leader.raft.propose(b"second")
        step_all(cluster, 1, leader.take(), {2})
        while follower.raft.ready() is not None:
            pass
        follower.log.flush()
        log = follower.log.crash(seed)
        if log.last_index(GROUP) == 8:
            kept += 1
            assert make_raft(log, 2, applied=5).status()["commit"] == 7
    assert 0 < kept < 20


def test_a_restarted_node_gives_no_snapshot_a_membership_of_later() -> None:
    cluster = Cluster([1])
    node = cluster.elect(1)
    node.raft.propose(b"x")
    cluster.deliver()
    change, _ = node.raft.propose_conf([("learner", 4)], b"")
    cluster.deliver()
    node.crash()
    assert node.raft.status()["learners"] == [4]
    assert [node.raft.conf_state(index) is None for index in (5, change - 1, change)] == [True, True, False]


class Fragile(Node):
    """Joins, and crashes once: before, between or after the writes to its disk. The log says where it starts again."""

    moments_left = 1 << 30

    def flush(self) -> int:
        for step in (self.log.completed, self.log.flush, self.log.sync):
            step()
            self.moments_left -= 1
            if self.moments_left == 0:
                raise InterruptedError
        return self.log.completed()

    def take(self) -> list[tuple[int, bytes]]:
        try:
            return super().take()
        except InterruptedError:
            self.log = self.log.crash(self.seed)
            self.applied = self.saved_applied = self.log.first_index(GROUP) - 1
            self.entries.clear()
            self.start()
            self.raft.campaign()
            assert self.raft.status()["role"] == FOLLOWER
            return []


def test_a_node_that_joins_may_crash_at_every_moment() -> None:
    moment, has_crashed = 1, True
    while has_crashed:
        for seed in range(4):
            cluster = Cluster([1])
            leader = cluster.elect(1)
            joiner = cluster.nodes[4] = Fragile(4, None, seed)
            joiner.raft.campaign()
            joiner.moments_left = moment
            leader.raft.propose_conf([("learner", 4)], b"")
            cluster.deliver()
            leader.save()
            for number in range(3):
                leader.raft.propose(b"%d" % number)
                cluster.tick(2)
                if progress_state(leader, 4) == "snapshot":
                    leader.raft.report(4, "snapshot_failed")
            has_crashed = joiner.moments_left <= 0
            joiner.moments_left = 1 << 30
            cluster.tick(3)
            assert joiner.applied == leader.applied
            assert joiner.entries == leader.entries[-len(joiner.entries) :]
            assert joiner.raft.status()["learners"] == [4]
        moment += 1
    assert moment > 10


def test_a_restarted_node_does_not_return_to_an_older_membership_while_it_replays_its_log() -> None:
    cluster = Cluster([1])
    node = cluster.elect(1)
    for change in ("learner", "remove"):
        node.raft.propose_conf([(change, 4)], b"")
        cluster.deliver()
    node.crash()
    index, _, kind, data = next(each for each in node.raft.ready().committed if each[3])
    node.raft.apply_conf(index, kind, data)
    assert node.raft.status()["learners"] == []
