"""Seeded bugs of reads under a leader's lease: one for each rule, with the story that finds it."""

from math import inf
from unittest.mock import patch

from riverbus import limits
from riverbus.core.consensus import read_indexes
from riverbus.core.consensus.barriers import Barriers
from riverbus.core.consensus.read_indexes import ReadIndexes
from riverbus.core.consensus.read_lease import ReadLease
from riverbus.core.consensus.shard import Shard
from riverbus.core.consensus.vote_promise import VotePromise
from riverbus.messages.peer import ReleasePromise
from riverbus.sim.node import SimNode
from tests.sim import read_lease_stories as stories
from tests.sim.mutants import Mutant


def lease_goes_by_the_time_of_the_turn():
    """That time stands still while the process is frozen."""
    return patch.object(SimNode, "uptime_s", lambda node: node.engine.time() if node.engine else 0.0)


def lease_never_ends():
    return patch.object(limits, "READ_LEASE_S", inf)


def lease_has_no_margin():
    return patch.object(limits, "READ_LEASE_S", limits.PROMISE_S)


def lease_counts_from_the_answer():
    on_promised = ReadLease.on_promised

    def from_now(lease, peer, promised):
        on_promised(lease, peer, promised)
        lease._until = lease._clock() + limits.READ_LEASE_S

    return patch.object(ReadLease, "on_promised", from_now)


def closed_link_ends_the_promise():
    on_peer_down = Shard.on_peer_down

    def freeing(shard, peer):
        shard.promise._until = -inf
        on_peer_down(shard, peer)

    return patch.object(Shard, "on_peer_down", freeing)


def _unbound(for_own_steps):
    when_free = VotePromise.when_free

    def hasty(promise, node, step):
        is_own = node == promise._replica.node
        if is_own == for_own_steps:
            step()
        else:
            when_free(promise, node, step)

    return patch.object(VotePromise, "when_free", hasty)


def bound_node_votes():
    return _unbound(for_own_steps=False)


def bound_node_campaigns():
    return _unbound(for_own_steps=True)


def bound_node_times_out():
    return patch.object(VotePromise, "is_running", False)


def restart_ends_the_promise():
    return patch.object(VotePromise, "on_restart", lambda _: None)


def any_leader_gets_a_promise():
    return patch.object(VotePromise, "_follows", lambda *_: True)


def handover_keeps_the_lease():
    def only_release(lease):
        lease._send_to_voters(ReleasePromise(0, lease._replica.term, lease._asked_us))

    return patch.object(ReadLease, "give_up", only_release)


def released_promise_counts():
    forget = ReadLease.forget

    def only_those_that_came(lease):
        forget(lease)
        lease._void_us = 0

    return patch.object(ReadLease, "forget", only_those_that_came)


def handover_releases_nobody():
    return patch.object(ReadLease, "give_up", ReadLease.forget)


def lease_counts_former_voters():
    return patch.object(ReadLease, "is_held", property(lambda lease: lease._clock() < lease._until))


def read_skips_announced_entries():
    return patch.object(read_indexes, "_SELF_COMMIT_VOTERS_MAX", 0)


def leader_reads_before_its_first_commit():
    maybe_index = ReadIndexes._maybe_index

    def hasty(indexes):
        with patch.object(indexes._replica, "has_committed_in_term", True):
            return maybe_index(indexes)

    return patch.object(ReadIndexes, "_maybe_index", hasty)


def read_keeps_a_lost_index():
    return patch.object(Barriers, "forget_above", lambda *_: None)


def strict_read_uses_the_lease():
    return patch.object(Barriers, "has_strict_reads", False)


DIRECTED_LEASE_MUTANTS = {
    lease_goes_by_the_time_of_the_turn: stories.a_frozen_leader_wakes_after_its_successor_has_written,
    lease_has_no_margin: stories.a_leader_with_a_slow_clock_loses_its_links,
    lease_counts_from_the_answer: stories.promises_arrive_late,
    closed_link_ends_the_promise: stories.a_free_node_asks_for_the_vote_of_a_bound_one,
    bound_node_votes: stories.a_free_node_asks_for_the_vote_of_a_bound_one,
    bound_node_campaigns: stories.a_bound_node_could_win_the_vote_of_a_free_one,
    bound_node_times_out: stories.the_election_timeout_of_a_bound_node_ends,
    restart_ends_the_promise: stories.a_bound_node_restarts_at_once,
    any_leader_gets_a_promise: stories.a_deposed_leader_asks_for_promises,
    handover_keeps_the_lease: stories.a_leader_misses_the_end_of_its_handover,
    released_promise_counts: stories.a_leader_misses_the_end_of_its_handover,
    handover_releases_nobody: stories.a_handover_waits_for_no_promise,
    lease_counts_former_voters: stories.the_voters_change_during_a_lease,
    read_skips_announced_entries: stories.a_follower_commits_before_its_leader,
    leader_reads_before_its_first_commit: stories.a_new_leader_does_not_know_the_last_commit,
    read_keeps_a_lost_index: stories.a_read_waits_for_entries_that_are_lost,
    strict_read_uses_the_lease: stories.a_strict_read_meets_a_lease,
}
_FROZEN = {"lease_share": 1.0, "fault_kinds": ("pause", "isolate"), "fault_pace_s": 1.0, "drift": 0.1}
LEASE_MUTANTS = {
    "read lease never ends": Mutant(lease_never_ends, ("L1",), _FROZEN),
    "read lease stands still in a frozen leader": Mutant(lease_goes_by_the_time_of_the_turn, ("L2",), _FROZEN),
    "read lease skips announced entries": Mutant(read_skips_announced_entries, ("L1",), _FROZEN),
}
