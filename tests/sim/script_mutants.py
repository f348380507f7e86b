"""Seeded bugs in drafts and in the slow path of scripts, each with the story that finds it."""

from math import inf
from operator import attrgetter
from unittest.mock import Mock, patch

import msgspec

from riverbus import limits
from riverbus.commands import ScriptAnswers
from riverbus.core.consensus.drafting import Drafter
from riverbus.core.consensus.replica import Replica
from riverbus.core.consensus.reservations import Reservations
from riverbus.core.handlers.scripting import leader, slow_path
from riverbus.core.state import machine
from riverbus.core.state.drafts import effects
from riverbus.core.state.keys.key import CollectionKey
from tests.sim import script_stories as stories
from tests.sim.mutants import forward_duplicated
from tests.sim.sequence_mutants import DIRECTED_SEQUENCE_MUTANTS, later_commands_go_on


def drafts_before_the_log_is_applied():
    advance = Drafter.advance

    def hasty(drafter, time_ms, count_max):
        replica = drafter._replica
        with patch.object(replica, "raft", Mock(hard_state=lambda: (0, 0, 0, replica.machine.applied_index, 0))):
            return advance(drafter, time_ms, count_max)

    return patch.object(Drafter, "advance", hasty)


def draft_survives_its_term():
    become = Replica._become

    def keeping(replica, *news):
        install = replica.machine.keyspace.install_draft
        become(replica, *news)
        replica.machine.keyspace.install_draft = install

    return patch.object(Replica, "_become", keeping)


def effects_count_at_any_index():
    def anywhere(space, logged):
        return effects.apply_effects(space, logged._replace(drafted_for=space.entry.index))

    return patch.object(machine, "apply_effects", anywhere)


def answers_count_without_effects():
    return patch.dict(machine._APPLIERS, {ScriptAnswers: lambda space, answers: answers})


def draft_shares_its_collections():
    return patch.object(CollectionKey, "frozen", lambda key: msgspec.structs.replace(key))


def sent_back_script_is_not_undone():
    return patch.object(leader.DraftCaller, "undo", lambda *_, **__: None)


def later_scripts_go_on():
    return later_commands_go_on()


def draft_is_never_full():
    return patch.object(leader._DraftRun, "_is_full", property(lambda _: False, lambda *_: None), create=True)


def leader_opens_any_name():
    return patch.object(leader.DraftCaller, "_open", lambda *_: iter(()))


def install_forgets(part):
    install = effects._install

    def forgetful(draft, space):
        attrgetter(part)(draft).clear()
        install(draft, space)

    return patch.object(effects, "_install", forgetful)


def install_forgets_expiry():
    update = effects._update

    def forgetful(space, key, copy):
        copy.expire_ms = key.expire_ms
        update(space, key, copy)

    return patch.object(effects, "_update", forgetful)


def draft_is_never_overdue():
    return patch.object(limits, "DRAFT_OVERDUE_S", inf)


def reservation_is_not_renewed():
    return patch.object(slow_path, "renew", lambda _: None)


def draft_ignores_reservations():
    return patch.object(Reservations, "is_reserved", lambda *_: False)


def install_forgets_deletions():
    return install_forgets("deleted")


def install_forgets_wake_ups():
    return install_forgets("entry.changes")


SCRIPT_MUTANTS = DIRECTED_SEQUENCE_MUTANTS | {
    drafts_before_the_log_is_applied: stories.a_script_waits_for_the_entry_under_way,
    forward_duplicated: stories.a_script_that_is_forwarded_twice_runs_once,
    draft_survives_its_term: stories.a_deposed_leader_forgets_its_draft,
    effects_count_at_any_index: stories.another_entry_takes_the_index_of_a_draft,
    answers_count_without_effects: stories.another_entry_takes_the_index_of_a_draft,
    draft_shares_its_collections: stories.nobody_reads_a_draft,
    sent_back_script_is_not_undone: stories.a_script_in_a_pipeline_is_sent_back,
    later_scripts_go_on: stories.a_script_in_a_pipeline_is_sent_back,
    draft_is_never_full: stories.a_full_draft_leaves_scripts_to_the_next,
    leader_opens_any_name: stories.a_script_uses_a_key_of_another_shard,
    install_forgets_deletions: stories.a_watched_key_comes_and_goes_in_a_draft,
    install_forgets_expiry: stories.a_script_lets_a_key_expire,
    install_forgets_wake_ups: stories.a_script_wakes_a_pop_at_the_leader,
    draft_is_never_overdue: stories.a_slow_script_lets_other_writes_pass,
    reservation_is_not_renewed: stories.a_slow_script_ends_on_a_busy_key,
    draft_ignores_reservations: stories.a_slow_script_ends_on_a_busy_key,
}
