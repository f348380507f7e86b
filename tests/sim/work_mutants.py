"""Seeded bugs in how work is measured and entries pause, each with the story that finds it."""

from contextlib import contextmanager
from unittest.mock import patch

from riverbus.core.consensus import replica
from riverbus.core.state import admission, execute
from tests.sim import work_stories as stories


@contextmanager
def replies_are_no_work():
    with patch.object(execute, "reply_work", lambda _: 0), patch.object(admission, "reply_work", lambda _: 0):
        yield


def heavy_batch_joins_any_entry():
    return patch.object(replica, "MAY_BE_HEAVY", frozenset())


def replica_never_rests():
    return patch.object(replica.Replicas, "resting", property(lambda _: [], lambda *_: None), create=True)


def rehearsal_counts_no_work():
    return patch.object(admission, "reply_work", lambda _: 0)


def few_commands_are_never_rehearsed():
    return patch.object(admission, "may_reply_too_much", lambda *_: False)


WORK_MUTANTS = {
    replies_are_no_work: stories.a_few_commands_on_a_large_element_pause,
    heavy_batch_joins_any_entry: stories.a_heavy_write_follows_a_change_of_users,
    replica_never_rests: stories.a_reader_runs_between_two_heavy_entries,
    rehearsal_counts_no_work: stories.a_transaction_does_too_much_work,
    few_commands_are_never_rehearsed: stories.the_replies_to_pops_would_be_too_large,
}
