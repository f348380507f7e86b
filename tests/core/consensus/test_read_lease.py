"""The safety rules of a leader's read lease, and of the read indexes that come from the lease."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from riverbus._native import BadMessage
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.read_indexes import ReadIndexes
from riverbus.core.consensus.read_lease import ReadLease
from riverbus.core.model.counters import Counters
from riverbus.limits import CLOCK_DRIFT_MAX, PROMISE_S, READ_LEASE_RENEW_S, READ_LEASE_S
from riverbus.messages.peer import AskPromise, Promised, ReadIndexAnswer, ReadRequest

TERM, APPLIED, COMMIT = 7, 8, 10
STEP_S = 0.001
CONTEXT = b"12345678"


class Leader:
    """Node 1, which leads `size` voters. It is also its own replica and its own links."""

    node = leader = 1
    shard = 0
    term = raft_term = TERM
    applied_index = APPLIED
    is_leader = has_committed_in_term = True
    is_transferring = is_alone = False

    def __init__(self, size=3, now=100.0):
        self.now = now
        self.sent = []
        self.electorate = Electorate((tuple(range(1, size + 1)),))
        self.raft = Mock(hard_state=lambda: (self.raft_term, 1, COMMIT, COMMIT + 5, 0))
        self.lease = ReadLease(self, self, lambda: self.now)
        self.indexes = ReadIndexes(self, self.lease, SimpleNamespace(is_on=False), self, Counters(), 0)
        self.indexes.uses_leases = True

    def send(self, peer, message):
        self.sent.append(message)

    def advance(self):
        pass

    def ask(self):
        """Requests promises, and returns the answer that a voter would send."""
        self.lease.renew()
        return Promised(*self.sent[-1])

    def take_lease(self):
        promised = self.ask()
        for peer in self.electorate.halves[0][1:]:
            self.lease.on_promised(peer, promised)
        assert self.lease.is_held
        self.sent.clear()
        return self

    def read(self):
        """Requests a read index for a local read, and returns the list that receives the read's outcome."""
        outcomes = []
        self.indexes.barriers.add(outcomes.append, self.now)
        self.indexes.barriers.submit(self.now)
        return outcomes


def test_a_lease_counts_from_the_request_and_not_from_the_answer():
    leader = Leader()
    promised = leader.ask()
    leader.now += READ_LEASE_S - STEP_S
    leader.lease.on_promised(2, promised)
    assert leader.indexes._maybe_leased_index() == COMMIT
    leader.now += 2 * STEP_S
    assert leader.indexes._maybe_leased_index() is None


def test_a_lease_counts_from_the_answered_request_and_not_from_a_later_request():
    leader = Leader()
    first = leader.ask()
    leader.now += READ_LEASE_S + STEP_S
    second = leader.ask()
    leader.lease.on_promised(2, first)
    assert not leader.lease.is_held
    leader.lease.on_promised(2, second)
    assert leader.lease.is_held


def test_a_lease_on_the_slowest_clock_ends_before_a_promise_on_the_fastest_clock():
    leader = Leader().take_lease()
    leader.now += PROMISE_S / (1 + CLOCK_DRIFT_MAX) * (1 - CLOCK_DRIFT_MAX)
    assert not leader.lease.is_held


@pytest.mark.parametrize(
    ("electorate", "too_few", "last"),
    [
        (Electorate(((1, 2, 3, 4, 5),)), [2, 2], 3),
        (Electorate(((1, 2, 3, 4),)), [2], 3),
        (Electorate(((1, 2, 3),), learners=(4, 5)), [4, 5], 2),
        (Electorate(((1, 2, 3), (1, 4, 5))), [2, 3], 4),
        (Electorate(((2, 3, 4),), learners=(1,)), [2], 3),
    ],
    ids=["five", "four", "learners", "joint", "leader_without_a_vote"],
)
def test_a_lease_needs_promises_from_a_quorum_of_voters(electorate, too_few, last):
    leader = Leader(now=STEP_S)  # so early that a lease from time 0 would still be running
    leader.electorate = electorate
    promised = leader.ask()
    for peer in too_few:
        leader.lease.on_promised(peer, promised)
    assert not leader.lease.is_held
    leader.lease.on_promised(last, promised)
    assert leader.lease.is_held


def test_a_lease_ends_when_its_promises_are_no_quorum_of_the_new_voters():
    leader = Leader().take_lease()
    leader.electorate = Electorate(((1, 4, 5), (1, 2, 3)))
    assert not leader.lease.is_held


@pytest.mark.parametrize(("is_leader", "term"), [(False, TERM), (True, TERM - 1), (True, TERM + 1)])
def test_a_promise_counts_only_for_the_leader_of_its_term(is_leader, term):
    leader = Leader()
    promised = leader.ask()
    leader.is_leader = is_leader
    leader.lease.on_promised(2, promised._replace(term=term))
    assert not leader.lease.is_held


def test_a_promise_for_a_request_that_was_never_sent_is_rejected():
    leader = Leader()
    promised = leader.ask()
    with pytest.raises(BadMessage):
        leader.lease.on_promised(2, promised._replace(asked_us=promised.asked_us + 1))
    assert not leader.lease.is_held


@pytest.mark.parametrize(("name", "value"), [("has_committed_in_term", False), ("raft_term", TERM + 1)])
def test_a_lease_gives_no_index_without_a_commit_in_the_current_term(name, value):
    leader = Leader().take_lease()
    setattr(leader, name, value)
    assert leader.indexes._maybe_leased_index() is None


@pytest.mark.parametrize(
    ("size", "stored", "index"),
    [(2, COMMIT + 2, COMMIT + 2), (3, COMMIT + 2, COMMIT + 2), (3, COMMIT - 1, COMMIT), (5, COMMIT + 2, COMMIT)],
)
def test_a_leased_index_covers_every_entry_that_any_node_may_have_committed(size, stored, index):
    leader = Leader(size).take_lease()
    leader.indexes.stored_index = stored
    assert leader.indexes._maybe_leased_index() == index


def test_a_leader_ends_its_lease_before_it_releases_the_voters():
    leader = Leader().take_lease()
    held_at_release = []
    leader.send = lambda *_: held_at_release.append(leader.lease.is_held)
    leader.lease.give_up()
    assert held_at_release == [False, False]


def test_released_promises_never_count_again():
    leader = Leader()
    promised = leader.ask()
    leader.lease.on_promised(2, promised)
    leader.lease.give_up()
    leader.lease.on_promised(3, promised)
    assert not leader.lease.is_held
    leader.electorate = Electorate(((1, 2, 3),), learners=(4,))  # the leader counts its promises again
    assert not leader.lease.is_held


def test_a_leader_asks_for_no_promises_during_a_transfer():
    leader = Leader().take_lease()
    leader.is_transferring = True
    leader.now += READ_LEASE_RENEW_S + STEP_S
    leader.lease.renew()
    assert leader.sent == []


def test_a_change_of_role_or_term_ends_the_lease():
    leader = Leader().take_lease()
    leader.indexes.on_leader()
    assert not leader.lease.is_held


def test_a_leader_that_an_unprocessed_message_has_deposed_answers_no_follower():
    leader = Leader().take_lease()
    leader.advance = lambda: setattr(leader, "is_leader", False)
    leader.indexes.on_request(2, ReadRequest(0, TERM, CONTEXT, True))
    assert leader.sent == []


def test_without_a_lease_a_follower_receives_only_the_index_that_a_quorum_has_confirmed():
    leader = Leader(5)
    leader.indexes.on_request(2, ReadRequest(0, TERM, CONTEXT, True))
    assert set(map(type, leader.sent)) == {AskPromise}
    leader.indexes.on_round(*leader.raft.read_index.call_args.args, COMMIT)
    assert leader.sent[-1] == ReadIndexAnswer(0, TERM, CONTEXT, COMMIT)


@pytest.mark.parametrize("uses_leases", [False, True])
def test_without_a_lease_a_local_read_waits_for_a_quorum(uses_leases):
    leader = Leader()
    leader.indexes.uses_leases = uses_leases
    outcomes = leader.read()
    assert outcomes == []
    leader.indexes.on_round(*leader.raft.read_index.call_args.args, APPLIED)
    assert outcomes == [None]


def test_a_follower_ignores_a_read_index_of_an_earlier_term():
    follower = Leader()
    follower.is_leader, follower.leader = False, 2
    outcomes = follower.read()
    [request] = follower.sent
    follower.indexes.on_answer(ReadIndexAnswer(0, TERM - 1, request.context, APPLIED))
    assert outcomes == []
    follower.indexes.on_answer(ReadIndexAnswer(0, TERM, request.context, APPLIED))
    assert outcomes == [None]


def test_a_read_asks_the_next_leader_again_if_its_index_is_not_committed():
    leader = Leader().take_lease()
    leader.indexes.stored_index = COMMIT + 1
    leader.read()
    leader.is_leader, leader.leader = False, 2
    leader.indexes.on_leader()
    leader.indexes.barriers.ask_again(leader.now)
    assert list(map(type, leader.sent)) == [ReadRequest]


@pytest.mark.parametrize("turn", [[True], [True, False], [False, True]])
def test_a_turn_with_a_strict_read_does_not_use_the_lease(turn):
    leader = Leader().take_lease()
    leader.applied_index = COMMIT
    assert leader.read() == [None]
    outcomes = []
    for is_strict in turn:
        leader.indexes.barriers.add(outcomes.append, leader.now, is_strict)
    leader.indexes.barriers.submit(leader.now)
    assert leader.read() == outcomes == []


@pytest.mark.parametrize(
    ("electorate", "term", "needs_round"),
    [
        (Electorate(((1, 2, 3),)), TERM, False),
        (Electorate(((1, 2),)), TERM, False),
        (Electorate(((1, 2, 4), (1, 2, 3))), TERM, False),
        (Electorate(((1, 2, 3),)), TERM + 1, True),
        (Electorate(((1, 2, 3, 4),)), TERM, True),
        (Electorate(((1, 3, 4),), learners=(2,)), TERM, True),
        (Electorate(((1, 2, 3), (1, 3, 4))), TERM, True),
    ],
)
def test_a_request_needs_no_round_if_its_sender_completes_a_quorum_in_the_leaders_term(electorate, term, needs_round):
    leader = Leader()
    leader.electorate = electorate
    leader.indexes.stored_index = COMMIT + 1
    leader.indexes.on_request(2, ReadRequest(0, term, CONTEXT, False))
    assert leader.raft.read_index.called == needs_round
    assert leader.sent == ([] if needs_round else [ReadIndexAnswer(0, TERM, CONTEXT, COMMIT + 1)])


def test_a_new_leader_answers_no_follower_before_its_first_commit():
    leader = Leader()
    leader.has_committed_in_term = False
    leader.indexes.on_request(2, ReadRequest(0, TERM, CONTEXT, False))
    assert leader.sent == []


@pytest.mark.parametrize(("uses_leases", "is_strict"), [(True, True), (False, False)])
def test_a_follower_can_forbid_the_use_of_the_lease(uses_leases, is_strict):
    leader, follower = Leader(5).take_lease(), Leader(5)
    follower.is_leader, follower.leader, follower.indexes.uses_leases = False, 2, uses_leases
    follower.indexes.barriers.add(print, follower.now, is_strict)
    follower.indexes.barriers.submit(follower.now)
    leader.indexes.on_request(2, *follower.sent)
    assert (leader.sent, leader.raft.read_index.called) == ([], True)
