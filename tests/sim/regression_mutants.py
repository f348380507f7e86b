"""Seeded bugs that the product once had, each with the story that finds it."""

from unittest.mock import patch

from riverbus.core.cluster.group_reconciler import GroupReconciler
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.replica import Replica
from riverbus.core.delivery.durable.connection import DurableConnection
from riverbus.core.model.levels import LEVEL
from riverbus.core.state import cursors
from riverbus.core.state.machine import StateMachine
from tests.sim import regression_stories as stories


def forgotten_channels_have_no_gap():
    return patch.object(StateMachine, "forgotten_after", lambda *_: [])


def learners_count_for_the_time():
    known_offsets = Clocks._known_offsets

    def of_all_members(clocks):
        members = len(clocks._members.peers) + 1
        has_heard_half = len(clocks._offsets) >= members // 2
        return known_offsets(clocks) if has_heard_half else []

    return patch.object(Clocks, "_known_offsets", of_all_members)


def node_ignores_its_removal():
    return patch.object(GroupReconciler, "is_removed", False)


def removed_leader_waits_for_the_newest_membership():
    on_tick = GroupReconciler.on_tick

    def as_a_member(regrouping, *arguments):
        with node_ignores_its_removal():
            on_tick(regrouping, *arguments)

    return patch.object(GroupReconciler, "on_tick", as_a_member)


def shards_drop_a_node_that_has_clients():
    return patch.object(GroupReconciler, "_have_removed_clients", lambda *_: False)


def each_shard_begins_a_pattern_by_itself():
    begin = DurableConnection.begin

    def at_own_offsets(connection, target, begins):
        all_known = {shard: each._replace(is_known=True) for shard, each in begins.items()}
        begin(connection, target, all_known)

    return patch.object(DurableConnection, "begin", at_own_offsets)


def abandoned_connection_keeps_its_offset():
    """Gives a cursor an offset for each connection, as old levels do."""
    return patch.object(cursors, "DATABASES_AND_SCRIPTS", LEVEL + 1)


def handover_outlives_its_successor():
    return patch.object(Replica, "_abort_transfer_to", lambda *_: None)


REGRESSION_MUTANTS = {
    forgotten_channels_have_no_gap: stories.messages_grow_too_old_before_a_snapshot_brings_them,
    learners_count_for_the_time: stories.a_voter_alone_takes_writes_though_its_learner_is_gone,
    removed_leader_waits_for_the_newest_membership: (
        stories.a_removed_node_hands_over_after_the_first_shard_has_dropped_it
    ),
    node_ignores_its_removal: stories.a_removed_node_sends_its_clients_away_while_a_shard_still_has_it,
    shards_drop_a_node_that_has_clients: stories.a_removed_node_serves_the_clients_that_have_not_left_yet,
    each_shard_begins_a_pattern_by_itself: stories.a_durable_pattern_that_one_shard_knows_resumes_in_all,
    abandoned_connection_keeps_its_offset: stories.an_abandoned_opening_of_a_durable_name_brings_no_repeats,
    handover_outlives_its_successor: stories.a_leader_takes_writes_again_when_its_successor_dies,
}
