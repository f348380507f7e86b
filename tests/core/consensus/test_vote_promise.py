"""The safety rules of a voter's promise to stay out of elections."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from riverbus.core.consensus.vote_promise import VotePromise
from riverbus.limits import PROMISE_S
from riverbus.messages.peer import AskPromise, Promised, ReleasePromise

LEADER, CANDIDATE, TERM = 1, 3, 7
ASKED_US = 5_000_000  # by the leader's clock, which is unrelated to the voter's clock
REQUEST = AskPromise(0, TERM, ASKED_US)
STEP_S = 0.001


class Voter:
    """A follower whose turn began long ago, as after a pause of the process."""

    def __init__(self, raft_term=TERM):
        self.now = 100.0
        self.sent = []
        self.timers = Mock(now=50.0)
        replica = Mock(leader=LEADER, term=TERM, raft=Mock(hard_state=lambda: (raft_term, 0, 0, 0, 0)))
        links = SimpleNamespace(send=lambda _, message: self.sent.append(message))
        self.promise = VotePromise(replica, links, self.timers, lambda: self.now)

    def votes(self):
        """True if a request for a vote reaches Raft at once."""
        step = Mock()
        self.promise.when_free(CANDIDATE, step)
        return step.called


def test_a_promise_lasts_for_its_whole_time_from_the_arrival_of_the_request():
    voter = Voter()
    voter.promise.on_request(LEADER, REQUEST)
    assert voter.sent == [Promised(*REQUEST)]
    voter.now += PROMISE_S - STEP_S
    assert (voter.promise.is_running, voter.votes()) == (True, False)
    voter.now += 2 * STEP_S
    assert (voter.promise.is_running, voter.votes()) == (False, True)


def test_a_second_request_extends_the_promise():
    voter = Voter()
    for asked_us in (ASKED_US, ASKED_US + 1):
        voter.promise.on_request(LEADER, AskPromise(0, TERM, asked_us))
        voter.now += PROMISE_S - STEP_S
    assert not voter.votes()


def test_a_timer_that_fires_early_does_not_end_the_promise():
    voter, step = Voter(), Mock()
    voter.promise.on_request(LEADER, REQUEST)
    voter.promise.when_free(CANDIDATE, step)
    for wait_s, calls in ((PROMISE_S - STEP_S, 0), (2 * STEP_S, 1)):
        voter.now += wait_s
        _, fire = voter.timers.schedule.call_args.args
        fire()
        assert step.call_count == calls


@pytest.mark.parametrize(
    ("peer", "term", "raft_term"),
    [(CANDIDATE, TERM, TERM), (LEADER, TERM - 1, TERM), (LEADER, TERM, TERM + 1)],
    ids=["another_node", "earlier_term", "has_just_voted"],
)
def test_a_voter_promises_only_to_its_leader_in_its_current_term(peer, term, raft_term):
    voter = Voter(raft_term)
    voter.promise.on_request(peer, AskPromise(0, term, ASKED_US))
    assert voter.sent == []


@pytest.mark.parametrize(
    ("term", "asked_us", "votes"), [(TERM, ASKED_US, True), (TERM, ASKED_US - 1, False), (TERM - 1, ASKED_US, False)]
)
def test_only_a_release_of_the_last_promise_ends_that_promise(term, asked_us, votes):
    voter = Voter()
    voter.promise.on_request(LEADER, REQUEST)
    voter.promise.on_release(ReleasePromise(0, term, asked_us))
    assert voter.votes() == votes


def test_a_restarted_voter_waits_for_a_whole_promise_that_no_release_can_end():
    voter = Voter()
    voter.promise.on_restart()
    voter.promise.on_request(LEADER, REQUEST)
    voter.promise.on_release(ReleasePromise(*REQUEST))
    voter.now += PROMISE_S - STEP_S
    assert not voter.votes()
    voter.now += 2 * STEP_S
    assert voter.votes()
