"""A change of the members that fails says whether it may still happen."""

from __future__ import annotations

from unittest.mock import Mock

from riverbus.core.cluster.changes import Change
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import founded
from riverbus.limits import CHANGE_DEADLINE_S
from riverbus.messages import NotAccepted, OutcomeUnknown


def test_a_change_that_may_be_in_the_log_is_not_called_refused_when_the_majority_is_lost() -> None:
    backend, changed, unknown = Mock(), Mock(), OutcomeUnknown("the leader is gone")
    backend.time.return_value = 0.0
    change = Change(
        backend, Mock(membership=founded({1: "1" * 32}, {}, LEVEL)), lambda membership: membership.invite(2), changed
    )
    change.begin()
    backend.await_strict_read_index.call_args.args[1](None)
    backend.submit.call_args.args[0].fail(unknown)
    backend.time.return_value = CHANGE_DEADLINE_S
    change.begin()
    backend.await_strict_read_index.call_args.args[1](NotAccepted("no leader in reach"))
    changed.assert_called_once_with(unknown)
