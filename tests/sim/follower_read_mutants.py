"""Planted bugs against the conditions of decision 66, each with the story that finds it.

A lease read has the same condition on a new leader's first entry, so read_lease_mutants.py plants that bug.
"""

from functools import partial
from unittest.mock import patch

from riverbus.core.consensus import read_indexes
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.read_indexes import ReadIndexes
from riverbus.core.engine import Engine
from tests.sim import follower_read_stories as stories


def _with_quorum(is_majority):
    on_request = ReadIndexes.on_request

    def careless(indexes, peer, request):
        with patch.object(Electorate, "is_majority", is_majority):
            on_request(indexes, peer, request)

    return patch.object(ReadIndexes, "on_request", careless)


def any_follower_completes_a_quorum():
    return _with_quorum(lambda *_: True)


def learner_completes_a_quorum():
    return _with_quorum(lambda electorate, peers: all(2 * len(peers) > len(half) for half in electorate.halves))


def joint_quorum_ignores_the_old_voters():
    is_majority = Electorate.is_majority
    return _with_quorum(lambda electorate, peers: is_majority(Electorate(electorate.halves[:1]), peers))


def follower_read_skips_announced_entries():
    return patch.object(read_indexes, "_SELF_COMMIT_VOTERS_MAX", 0)


def leader_ignores_the_requests_term():
    on_request = ReadIndexes.on_request

    def in_any_term(indexes, peer, request):
        on_request(indexes, peer, request._replace(term=indexes._replica.term))

    return patch.object(ReadIndexes, "on_request", in_any_term)


def earlier_write_covers_a_read():
    return patch.object(Engine, "note_arrival", lambda engine: partial(engine._await_read_index_after, [0]))


FOLLOWER_READ_MUTANTS = {
    earlier_write_covers_a_read: stories.a_read_arrives_after_its_connections_write_was_sent,
    any_follower_completes_a_quorum: stories.two_of_five_voters_are_cut_off,
    learner_completes_a_quorum: stories.a_learner_is_cut_off_with_the_leader,
    joint_quorum_ignores_the_old_voters: stories.a_quorum_of_only_the_new_voters_is_cut_off,
    follower_read_skips_announced_entries: stories.a_follower_reads_what_another_has_committed_by_itself,
    leader_ignores_the_requests_term: stories.a_request_of_a_later_term_reaches_a_deposed_leader,
}
