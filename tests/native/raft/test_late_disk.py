"""A leader whose own disk is late applies what the others have on theirs, and loses nothing by it."""

from tests.native.raft.cluster import Cluster, Node


def answers_of_all_others(cluster: Cluster, leader: Node) -> None:
    """They take what the leader has to say, and it hears them. Its own disk has nothing of it yet."""
    ready = leader.raft.ready()
    assert ready is not None
    for to, data in ready.send_now:
        cluster.nodes[to].raft.step(data, leader.number)
        for _, answer in cluster.nodes[to].take():
            leader.raft.step(answer, to)


def test_what_the_others_have_on_disk_is_applied_before_the_leaders_own_disk_has_it() -> None:
    cluster = Cluster()
    leader = cluster.elect(1)
    index, _ = leader.raft.propose(b"x")
    answers_of_all_others(cluster, leader)
    ready = leader.raft.ready()
    assert ready is not None
    assert [entry[0] for entry in ready.committed] == [index]
    leader.raft.applied(index)
    leader.raft.compact(index)
    status = leader.raft.status()
    assert (status["applied"], status["persisted"], status["first"]) == (index - 1, index - 1, index)
    leader.raft.persisted(leader.flush())
    status = leader.raft.status()
    assert (status["applied"], status["persisted"]) == (index, index)
    leader.applied = index
    leader.raft.propose(b"lost with the leader's memory")
    answers_of_all_others(cluster, leader)
    leader.saved_applied = leader.applied
    leader.crash()
    cluster.elect(2)
    cluster.tick(2)
    assert cluster.payloads(1)[-1:] == cluster.payloads(2)[-1:] == [b"lost with the leader's memory"]


def test_a_membership_change_is_applied_once_it_is_on_this_disk_too() -> None:
    cluster = Cluster()
    leader = cluster.elect(1)
    index, _ = leader.raft.propose_conf([("learner", 4)], b"")
    leader.raft.propose(b"behind it")
    answers_of_all_others(cluster, leader)
    while (ready := leader.raft.ready()) is not None:
        assert ready.committed == []
        assert leader.raft.ready() is None
    leader.raft.persisted(leader.flush())
    ready = leader.raft.ready()
    assert ready is not None
    assert [entry[0] for entry in ready.committed] == [index, index + 1]
