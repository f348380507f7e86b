"""Changes the cluster membership atomically, from any node.

A change is a function from the current membership to the next one (core/model/membership.py). `Change` reads the newest
membership after a read index, applies the function, and writes the result with compare-and-set. If another change
committed first, the function runs again on the new membership.

As a result, a rejected change has no effect, and a change with an unknown outcome can safely be repeated.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

import msgspec

from riverbus import limits
from riverbus.commands import MembershipSet
from riverbus.core.consensus.config_agreement import ConfigAgreement
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.membership import Membership, Refusal, to_bytes
from riverbus.core.ports.interfaces import Backend
from riverbus.core.ports.writes import Result, submit_one
from riverbus.messages import BusError, NotAccepted, OutcomeUnknown

MEMBERSHIP_SHARD = 0
_RETRY_S = 0.1

Edit: TypeAlias = Callable[[Membership], Membership]
Changed: TypeAlias = Callable[[Membership | Refusal | BusError], None]  # the new membership, or the failure
_PERIOD_S = 1.0


class Change:
    """A change of the members.

    Call `begin` to start it. `changed` is called once, within a second after CHANGE_DEADLINE_S at the latest.
    """

    def __init__(self, backend: Backend, members: Members, edit: Edit, changed: Changed) -> None:
        self._backend = backend
        self._members = members
        self._edit = edit
        self._done: Changed | None = changed
        self._deadline = backend.time() + limits.CHANGE_DEADLINE_S
        self._wanted = members.membership
        self._unknown: OutcomeUnknown | None = None  # a try that may still have its effect
        self._is_submitted = False
        self._timer = backend.schedule(self._deadline + limits.COMMAND_DEADLINE_S + limits.TICK_S, self._give_up)

    def begin(self) -> None:
        self._backend.await_strict_read_index((MEMBERSHIP_SHARD,), self._on_read_index)

    def _on_read_index(self, error: BusError | None) -> None:
        """Applies the edit to the current membership, and submits the result if it differs."""
        if self._done is None:
            return
        if error is not None:
            self._retry(error)
            return
        before = self._members.membership
        try:
            edited = self._edit(before)
        except Refusal as refusal:
            self._changed(refusal)
            return
        if edited is before:
            self._changed(before)
        elif not edited.is_served:
            self._changed(Refusal("the upgrade is not finished: run `riverbus upgrade finalize` first"))
        else:
            self._wanted = msgspec.structs.replace(edited, version=before.version + 1)
            self._is_submitted = True
            submit_one(self._backend, MEMBERSHIP_SHARD, MembershipSet(to_bytes(self._wanted)), self._on_written)

    def _on_written(self, result: Result) -> None:
        self._is_submitted = False
        if isinstance(result, BusError):
            self._retry(result)
        elif result == 1:
            self._changed(self._wanted)
        else:
            self._retry(NotAccepted("another membership change is in progress: nothing was changed, try again"))

    def _retry(self, error: BusError) -> None:
        """Begins again soon, or fails if the error is final or the time is over.

        The next try reads the membership again, because the change may have been made after all.
        """
        now = self._backend.time()
        if isinstance(error, OutcomeUnknown):
            self._unknown = error
        if isinstance(error, OutcomeUnknown | NotAccepted) and now < self._deadline:
            self._backend.schedule(now + _RETRY_S, self.begin)
        else:
            self._changed(self._unknown or error)

    def _give_up(self) -> None:
        """Fails the change at its deadline. An operator waits less than a client's command may."""
        if self._is_submitted:
            self._unknown = OutcomeUnknown("not confirmed in time: the change may or may not have been applied")
        self._changed(self._unknown or NotAccepted("no leader has answered in time: nothing was changed, try again"))

    def _changed(self, outcome: Membership | Refusal | BusError) -> None:
        """Passes the outcome of the membership change to its callback, at most once, and cancels the timeout."""
        done, self._done = self._done, None
        self._timer.cancel()
        if done is not None:
            done(outcome)


@dataclass(eq=False)
class MemberFacts:
    """Updates each member's addresses, release and supported levels in the membership.

    The nodes report these to each other (consensus/config_agreement.py). Once a second the leader of the membership's
    shard compares them, and writes all differences in one change. So nodes that start together cost one entry, and a
    node with nothing new costs none.
    """

    _members: Members
    _shard: Shard  # it stores the membership
    _agreement: ConfigAgreement
    _change_members: Callable[[Edit, Changed], None]
    _poll_at: float = 0.0
    _is_changing: bool = False

    def on_tick(self, now: float) -> None:
        if now < self._poll_at or self._is_changing or not self._shard.replica.is_leader:
            return
        self._poll_at = now + _PERIOD_S
        membership = self._members.membership
        if membership.is_served and self._correct(membership) is not membership:
            self._is_changing = True
            self._change_members(self._correct, self._on_changed)

    def _correct(self, membership: Membership) -> Membership:
        return membership.correct(self._agreement.facts)

    def _on_changed(self, _: object) -> None:
        """Notes that a membership change has ended, so the next may begin. A refused one is retried in a second."""
        self._is_changing = False
