"""The safety rules of a replica across terms, snapshots and membership changes. The tests supply Raft's output."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from riverbus._native import ENTRY_CONF_CHANGE, ENTRY_NORMAL, FOLLOWER, LEADER
from riverbus.commands import Publish
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.memory_acks import EarlyApplier
from riverbus.core.consensus.replica import Replica
from riverbus.core.model.rules import Rules
from riverbus.core.state.entries import IN_MEMORY, encode_batch, encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.messages import PUBLISH

TERM, APPLIED = 7, 5


def entry(payload, flags=IN_MEMORY):
    return encode_entry(1000, [encode_batch(77, 1 | flags, [Publish(b"c", PUBLISH, [payload])])])


def state_after(*entries):
    machine = StateMachine(Rules(), APPLIED)
    for data in entries:
        machine.apply(machine.applied_index + 1, data)
    return machine


class Node:
    """Node 1, a follower. `status` is what Raft reports, and `log` holds the entries by index."""

    def __init__(self):
        self.status = {"voters": [1, 2, 3], "voters_outgoing": [], "learners": []}
        self.status |= {"has_committed_in_term": False, "commit": APPLIED}
        self.log = {APPLIED: b""}
        self.restored = None
        meter = SimpleNamespace(clock=lambda: 0.0, applying_s=0.0)
        batches = SimpleNamespace(flushed=4, completed=4)
        self.host = Mock(meter=meter, batches=batches, replicas=Mock(resting=[]), wants_events=lambda: False)
        self.replica = Replica(
            0,
            1,
            Mock(status=lambda: self.status),
            state_after(),
            Mock(),
            self.host,
            lambda _: self.restored,
            lambda index: state_after(*[self.log[each] for each in range(APPLIED + 1, index + 1)]),
            lambda machine: Mock(catalog=machine.catalog, apply=machine.apply),
        )
        log = Mock(last_index=lambda _: max(self.log), entry=lambda _, index: (TERM, ENTRY_NORMAL, self.log[index]))
        self.early = EarlyApplier(self.replica, log)
        self.ready()

    def ready(self, term=TERM, role=FOLLOWER, committed=(), snapshot=None):
        leader = 1 if role == LEADER else 2
        ready = SimpleNamespace(term=term, role=role, leader=leader, committed=list(committed), read_states=[])
        ready.snapshot = snapshot
        self.replica.act_on(ready)

    def commit(self, index, data=b"", term=TERM, kind=ENTRY_NORMAL):
        self.log[index] = data
        self.ready(self.replica.term, self.replica.role, [(index, term, kind, data)])

    def install(self, machine):
        self.restored = machine
        self.ready(snapshot=(machine.applied_index, TERM, b""))


@pytest.fixture
def node():
    return Node()


@pytest.fixture
def current(node):
    """A node that has applied entry 6, the first entry of its term."""
    node.commit(6)
    assert node.replica.has_committed_in_term
    return node


def test_a_replica_is_current_only_after_it_has_applied_an_entry_of_the_current_term(current):
    current.status["commit"] = 6
    current.ready(TERM + 1)
    assert not current.replica.has_committed_in_term
    current.commit(7, term=TERM)
    assert not current.replica.has_committed_in_term
    current.commit(8, term=TERM + 1)
    assert current.replica.has_committed_in_term


@pytest.mark.parametrize(("commit", "is_current"), [(6, True), (7, False)])
def test_a_snapshot_makes_a_replica_current_only_if_no_committed_entry_is_left(node, commit, is_current):
    node.status |= {"has_committed_in_term": True, "commit": commit}
    node.install(state_after(b""))
    assert node.replica.has_committed_in_term == is_current


@pytest.mark.parametrize(("term", "role"), [(TERM + 2, LEADER), (TERM, FOLLOWER)])
def test_a_submitted_batch_is_rejected_when_the_leadership_of_its_term_ends(node, term, role):
    node.ready(TERM, LEADER)
    node.replica.submit(None, 1, encode_batch(77, 1, []))
    node.ready(term, role)
    assert node.replica.submitted == []
    node.host.on_rejected.assert_called_once()


def test_a_draft_is_not_installed_in_another_term(node):
    node.replica.machine.keyspace.install_draft = Mock()
    node.ready(TERM + 1)
    assert node.replica.machine.keyspace.install_draft is None


def test_a_transfer_gives_up_the_lease_and_stops_proposals_before_it_sends_anything(node):
    node.ready(TERM, LEADER)
    seen = []
    node.host.replicas.advance = lambda: seen.append((node.replica.is_transferring, node.host.on_handover.called))
    node.replica.transfer(2)
    assert seen == [(True, True)]


def test_an_entry_is_applied_early_only_if_it_is_marked_and_a_quorum_holds_it(current):
    current.log |= {7: entry(b"a"), 8: entry(b"b"), 9: entry(b"c", flags=0), 10: entry(b"d")}
    for held, applied in ((None, 6), (7, 7), (10, 8)):
        current.early.on_turn(held)
        assert current.replica.machine.applied_index == applied
    assert current.replica.applied_index == 6


def test_no_entry_is_applied_early_before_a_commit_in_the_current_term(node):
    node.log[6] = entry(b"a")
    node.early.on_turn(6)
    assert not node.replica.early


def test_an_entry_that_a_new_leader_has_overwritten_is_not_applied_early(current):
    current.log |= {7: entry(b"lost"), 8: entry(b"lost too")}
    current.early.on_turn(6)
    current.ready(TERM + 1)
    current.commit(7, term=TERM + 1)
    current.log[8] = entry(b"new")
    current.early.on_turn(8)
    assert current.replica.machine.running_hash == state_after(b"", b"", entry(b"new")).running_hash


def test_an_early_entry_is_undone_if_another_entry_is_committed_at_its_index(current):
    assert current.replica.apply_early(7, entry(b"lost"))
    current.ready(TERM + 1)
    current.commit(7, entry(b"new"), term=TERM + 1)
    assert current.replica.machine.running_hash == state_after(b"", entry(b"new")).running_hash


def test_no_entry_is_applied_early_while_a_committed_entry_waits(current):
    current.host.may_apply.return_value = False
    current.commit(7)
    current.host.may_apply.return_value = True
    assert not current.replica.may_apply_early


def test_no_entry_is_applied_early_after_an_uncommitted_change_of_rules(current):
    current.replica.prefetcher.apply = lambda *_: SimpleNamespace(has_new_rules=True)
    assert current.replica.may_apply_early
    current.replica.apply_early(7, entry(b"a"))
    assert not current.replica.may_apply_early


def test_a_snapshot_replaces_the_early_and_the_waiting_entries_that_it_contains(current):
    current.replica.apply_early(7, entry(b"a"))
    current.replica.stall()
    current.commit(7, entry(b"a"))
    current.install(state_after(b"", entry(b"a")))
    current.replica.resume()
    assert (current.replica.applied_index, list(current.replica.early)) == (7, [])


@pytest.mark.parametrize("source", ["entry", "snapshot"])
def test_a_replica_counts_both_halves_of_a_joint_configuration(node, source):
    node.status |= {"voters": [1, 4, 5], "voters_outgoing": [1, 2, 3], "learners": [6]}
    if source == "entry":
        node.commit(6, kind=ENTRY_CONF_CHANGE)
    else:
        node.install(state_after(b""))
    assert node.replica.electorate == Electorate(((1, 4, 5), (1, 2, 3)), (6,))


def test_raft_learns_of_the_membership_changes_that_a_copy_of_the_state_skips(node):
    node.replica.take_copy(state_after(b""), [(6, ENTRY_CONF_CHANGE, b"change")])
    node.replica.raft.apply_conf.assert_called_once_with(6, ENTRY_CONF_CHANGE, b"change")


def test_a_removed_peer_is_relied_on_until_its_removal_is_on_disk(node):
    node.status["voters"] = [1, 2]
    node.commit(6, kind=ENTRY_CONF_CHANGE)
    assert node.replica.relied_on == {1, 2, 3}
    node.host.batches.completed += 1
    assert node.replica.relied_on == {1, 2}
