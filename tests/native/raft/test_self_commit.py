"""A follower that is a majority together with its leader commits by itself, and no read misses what it has applied."""

import pytest

from riverbus._native import Raft
from tests.native.raft.cluster import Cluster, Node
from tests.native.raft.test_messages import HEARTBEAT, SNAPSHOT, encoded, entry, message

MSG_APPEND = 3
Messages = list[tuple[int, bytes]]


def commit_of(node: Node) -> int:
    return node.raft.hard_state()[2]


def sent_now(node: Node) -> Messages:
    """What it sends while its disk does nothing."""
    messages: Messages = []
    while (ready := node.raft.ready()) is not None:
        messages += ready.send_now
        node.reads += ready.read_states
        node.applied += len(ready.committed)
    return messages


def give(node: Node, sender: Node, messages: Messages) -> None:
    for to, data in messages:
        if to == node.number:
            node.raft.step(data, sender.number)


@pytest.mark.parametrize("voters", [2, 3])
@pytest.mark.parametrize("is_leader_first", [True, False])
def test_a_follower_commits_when_both_disks_have_the_entry_and_not_before(voters: int, is_leader_first: bool) -> None:
    cluster = Cluster(range(1, voters + 1))
    leader, follower = cluster.elect(1), cluster.nodes[2]
    index, _ = leader.raft.propose(b"x")
    give(follower, leader, sent_now(leader))
    assert sent_now(follower) == []
    disks = [lambda: give(follower, leader, leader.take()), follower.take]
    for disk in disks if is_leader_first else reversed(disks):
        assert commit_of(follower) == index - 1
        disk()
    follower.take()
    assert cluster.payloads(2) == [b"x"]
    assert commit_of(leader) == index - 1


def test_only_the_follower_that_does_not_know_of_the_commit_is_told_and_it_does_not_answer() -> None:
    cluster = Cluster()
    leader, quick, slow = cluster.elect(1), cluster.nodes[2], cluster.nodes[3]
    leader.raft.propose(b"x")
    messages = leader.take()
    give(quick, leader, messages)
    give(slow, leader, messages)
    [answer] = quick.take()
    give(leader, quick, [answer])
    notices = leader.take()
    assert [to for to, _ in notices] == [3]
    assert len(slow.take()) == 1
    give(slow, leader, notices)
    assert slow.take() == []


def test_a_follower_whose_disk_is_late_still_applies_what_the_other_two_have() -> None:
    cluster = Cluster()
    leader, quick, slow = cluster.elect(1), cluster.nodes[2], cluster.nodes[3]
    index, _ = leader.raft.propose(b"x")
    messages = leader.take()
    give(quick, leader, messages)
    give(leader, quick, quick.take())
    give(slow, leader, messages + leader.take())
    sent_now(slow)
    assert slow.applied == index


@pytest.mark.parametrize("members", ["four", "five", "joint", "changing", "learner"])
def test_nobody_commits_by_itself_who_is_not_surely_a_majority_with_the_leader(members: str) -> None:
    cluster = Cluster(range(1, {"four": 5, "five": 6}.get(members, 4)))
    leader, follower = cluster.elect(1), cluster.nodes[2]
    if members == "learner":
        leader.raft.propose_conf([("learner", 2)], b"")
        cluster.tick()
    elif members == "joint":  # the new half has no majority, so the group stays joint
        leader.raft.propose_conf([("voter", 4), ("voter", 5), ("remove", 3)], b"")
        cluster.tick()
        assert leader.raft.status()["voters_outgoing"]
    elif members == "changing":
        leader.raft.propose_conf([("learner", 4)], b"")
    before = commit_of(follower)
    leader.raft.propose(b"x")
    give(follower, leader, leader.take())
    follower.take()
    assert commit_of(follower) == before


def test_what_a_former_leader_had_on_disk_commits_nothing_of_the_next_one() -> None:
    cluster = Cluster()
    old, follower, new = cluster.elect(1), cluster.nodes[2], cluster.nodes[3]
    for _ in range(3):
        old.raft.propose(b"lost")
    appends = sent_now(old)
    stored = old.take()
    assert appends
    give(follower, old, stored)  # the entries themselves never arrive
    before = commit_of(follower)
    for node in (follower, new):
        node.raft.report(1, "unreachable")
    new.raft.campaign()
    for _ in range(2):  # the pre-vote, then the vote
        give(follower, new, new.take())
        give(new, follower, follower.take())
    give(follower, new, sent_now(new))
    give(follower, old, stored)
    follower.take()
    assert follower.raft.hard_state()[3] == before + 1, "it has the new leader's first entry, and only its disk has"
    assert commit_of(follower) == before


@pytest.mark.parametrize("reader", [1, 3])
def test_a_read_waits_for_an_entry_that_only_a_follower_knows_to_be_committed(reader: int) -> None:
    cluster = Cluster()
    leader, follower = cluster.elect(1), cluster.nodes[2]
    index, _ = leader.raft.propose(b"x")
    give(follower, leader, leader.take())
    answers = follower.take()
    assert cluster.payloads(2) == [b"x"]  # so a client may have its reply
    cluster.cut = {2}
    cluster.filter = lambda source, target, data: Raft.peek(data)[0] != MSG_APPEND
    assert cluster.nodes[reader].raft.read_index(b"read")
    cluster.deliver()
    assert cluster.nodes[reader].reads == []
    give(leader, follower, answers)
    cluster.deliver()
    assert cluster.nodes[reader].reads == [(index, b"read")]


def test_a_follower_that_has_committed_by_itself_is_heard_again_after_its_answer_was_lost() -> None:
    cluster = Cluster()
    leader, follower = cluster.elect(1), cluster.nodes[2]
    index, _ = leader.raft.propose(b"x")
    give(follower, leader, leader.take())
    follower.take()
    cluster.cut = {3}
    cluster.tick(2)
    assert commit_of(leader) == index


def test_a_leader_reports_as_stored_only_what_its_disk_has_and_not_all_that_it_has_sent() -> None:
    cluster = Cluster()
    leader, follower = cluster.elect(1), cluster.nodes[2]
    stored, _ = leader.raft.propose(b"on disk")
    give(follower, leader, sent_now(leader))
    batch = leader.flush()
    leader.raft.propose(b"in memory")
    give(follower, leader, sent_now(leader))
    give(follower, leader, leader.raft.persisted(batch))
    follower.take()
    assert commit_of(follower) == stored


def test_what_a_leader_has_on_disk_commits_no_entry_of_an_earlier_term_at_the_same_index() -> None:
    follower = Cluster().nodes[1]
    follower.raft.step(message(type=MSG_APPEND, index=5, log_term=5, entries=[entry(6, 6)]), 2)
    follower.raft.step(message(type=HEARTBEAT, sender=3, term=7), 3)
    follower.take()
    follower.raft.step(message(type=MSG_APPEND, sender=3, term=7, index=6, log_term=7, context=b"s"), 3)
    assert commit_of(follower) == 5


def test_nobody_commits_by_itself_in_a_joint_configuration_whose_new_half_is_small() -> None:
    cluster = Cluster(range(1, 6))
    joint = encoded({1: bytes([1, 2]), 3: bytes([1, 2, 3, 4, 5])})  # the new voters, and the outgoing voters
    snapshot = encoded({2: encoded({1: joint, 2: 9, 3: 6})})
    for number, node in cluster.nodes.items():
        node.raft.step(message(type=SNAPSHOT, to=number, sender=9, snapshot=snapshot), 9)
        node.take()
        node.raft.report(9, "unreachable")
    leader, follower = cluster.elect(1), cluster.nodes[2]
    index, _ = leader.raft.propose(b"x")
    give(follower, leader, leader.take())
    follower.take()
    assert commit_of(follower) == index - 1
