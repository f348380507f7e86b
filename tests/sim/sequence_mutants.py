"""Seeded bugs in sequences, each with the story or the checker that finds it."""

from contextlib import contextmanager
from unittest.mock import patch

from riverbus import limits
from riverbus.commands import GetString, LoggedRead, Order, keys_of
from riverbus.core.handlers.scripting import answering, leader, sending, sequence
from riverbus.core.handlers.scripting.gathering import GatheredPipeline
from riverbus.core.handlers.scripting.sequence import CommandSequence
from riverbus.core.sessions import pipeline, writing
from riverbus.core.sessions.pipeline import Pipeline
from riverbus.core.state import logged_sequences
from riverbus.core.state.execute import READS
from tests.sim import sequence_stories as stories
from tests.sim.mutants import Mutant


def sequence_waits_as(order):
    try_sequence = Pipeline._try_sequence

    def hasty(*arguments):
        with patch.object(pipeline, "_ALONE", order):
            return try_sequence(*arguments)

    return patch.object(Pipeline, "_try_sequence", hasty)


def sequence_waits_for_no_write():
    return sequence_waits_as(Order.WRITE)


def sequence_waits_for_no_read():
    return sequence_waits_as(Order.READ)


def commands_start_beside_a_sequence():
    gather = CommandSequence.gather

    def sharing(started, found):
        started.session.is_alone = False
        return gather(started, found)

    return patch.object(CommandSequence, "gather", sharing)


def answered_commands_stay_in_the_backlog():
    answer = CommandSequence._answer

    def keeping(*arguments):
        with patch.object(Pipeline, "drop_from_backlog"):
            answer(*arguments)

    return patch.object(CommandSequence, "_answer", keeping)


def sent_back_command_is_not_undone():
    return patch.object(leader.DraftCaller, "undo", lambda caller, *_, **__: setattr(caller.draft, "refusal", None))


def transaction_is_sent_back_in_part():
    def step_by_step(run, queued):
        yield 0
        return [b"", *map(run._run_command, queued), b""]

    return patch.object(leader._DraftRun, "_run_transaction", step_by_step)


def later_commands_go_on():
    on_cut_short = CommandSequence._on_cut_short

    def overtaken(started, answers):
        on_cut_short(started, answers)
        started.session.pipeline.backlog.rotate(-1)

    return patch.object(CommandSequence, "_on_cut_short", overtaken)


def large_replies_are_logged():
    return patch.object(limits, "LOGGED_REPLY_BYTES", limits.DRAFT_BYTES)


def deferred_reads_come_first():
    return patch.object(leader, "LoggedRead", lambda number, _, read: LoggedRead(number, 0, read))


def logged_pop_never_blocks():
    return patch.object(logged_sequences, "may_block", lambda _: False)


def only_its_own_node_runs_a_logged_read():
    get = READS[GetString]
    return patch.dict(READS, {GetString: lambda space, *rest: get(space, *rest) if space.counts_reads else None})


def logged_pop_overtakes_a_blocked_client():
    def hasty(gathered, pop):
        gathered.pops[len(gathered.steps)] = pop.keys[0], None

    return patch.object(GatheredPipeline, "_add_pop", hasty)


def reads_await_no_read_index():
    add = sending._Sender.add

    def hasty(sender, started):
        with patch.object(started.session.backend, "await_read_index", lambda _, done: done(None)):
            add(sender, started)

    return patch.object(sending._Sender, "add", hasty)


def stamp_of_the_user_is_ignored():
    return patch.object(leader._DraftRun, "_take_rights", lambda *_: None)


def gathering_checks_no_rights():
    return patch.object(GatheredPipeline, "_is_denied", lambda *_: False)


def read_overtakes_a_pop():
    return patch.object(GatheredPipeline, "_check_pops", lambda *_: None)


def sequence_tracks_no_keys():
    def forgetful(gathered):
        gathered.caching_asked = [False] * len(gathered.commands)

    return patch.object(GatheredPipeline, "_track", forgetful)


def reads_fail_as_writes():
    return patch.object(answering, "may_write", lambda _: True)


def full_disk_fails_the_whole_sequence():
    return patch.object(sequence, "DiskFull", ())


@contextmanager
def reads_wait_only_for_their_keys():
    submit, waits_by_order = writing._submit, Pipeline.waits_by_order
    written = {}  # the keys of each session's plain writes, since it last had none in flight

    def noting(registry, writers, writes, ack):
        written.update({session: set() for session in writers if not session.writes_in_flight})
        for session, write in zip(writers, writes, strict=True):
            written.setdefault(session, set()).update(keys_of(write))
        submit(registry, writers, writes, ack)

    def hasty(waiting, order, names):
        keys = written.get(waiting._session)
        is_elsewhere = order is Order.READ and names and keys and keys.isdisjoint(names)
        return not is_elsewhere and waits_by_order(waiting, order, names)

    with patch.object(writing, "_submit", noting), patch.object(Pipeline, "waits_by_order", hasty):
        yield


DIRECTED_SEQUENCE_MUTANTS = {
    sequence_waits_for_no_write: stories.a_sequence_follows_a_write,
    sequence_waits_for_no_read: stories.a_sequence_follows_a_slow_read,
    commands_start_beside_a_sequence: stories.a_read_arrives_while_a_sequence_is_under_way,
    answered_commands_stay_in_the_backlog: stories.each_command_of_a_sequence_runs_once,
    sent_back_command_is_not_undone: stories.a_write_with_a_large_reply_is_sent_back,
    later_commands_go_on: stories.a_write_with_a_large_reply_is_sent_back,
    transaction_is_sent_back_in_part: stories.a_transaction_with_a_large_reply_is_sent_back,
    large_replies_are_logged: stories.a_large_reply_stays_out_of_the_log,
    deferred_reads_come_first: stories.a_deferred_read_lies_between_two_writes,
    logged_pop_never_blocks: stories.a_logged_sequence_meets_an_empty_list,
    only_its_own_node_runs_a_logged_read: stories.a_logged_sequence_stops_at_a_large_read,
    logged_pop_overtakes_a_blocked_client: stories.a_logged_pop_follows_a_blocked_client,
    reads_await_no_read_index: stories.a_node_that_is_behind_gets_a_sequence_of_reads,
    stamp_of_the_user_is_ignored: stories.a_user_loses_a_right_while_its_reads_wait,
    gathering_checks_no_rights: stories.a_sequence_has_a_forbidden_command,
    read_overtakes_a_pop: stories.a_read_follows_a_push_for_which_a_client_waits,
    sequence_tracks_no_keys: stories.a_key_changes_that_a_sequence_has_read,
    reads_fail_as_writes: stories.the_outcome_of_a_sequence_is_unknown,
    full_disk_fails_the_whole_sequence: stories.a_sequence_meets_full_disks,
}

_ISOLATIONS = {"transactors": 2, "fault_kinds": ("isolate",), "fault_pace_s": 2.0}
SEQUENCE_MUTANTS = {
    "a read overtakes the write of another key": Mutant(reads_wait_only_for_their_keys, ("Q4",), {"transactors": 1}),
    "a sequence of reads awaits no read index": Mutant(reads_await_no_read_index, ("Q1",), _ISOLATIONS),
    "a transaction is sent back in part": Mutant(transaction_is_sent_back_in_part, ("Q2",), {"transactors": 1}),
    "the reads of a sequence fail as writes": Mutant(reads_fail_as_writes, ("Q3",), _ISOLATIONS),
}
