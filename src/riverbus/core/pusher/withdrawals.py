"""Handles a backend's request to withdraw a user's tokens, access to one channel, or access to everything.

A withdrawal has three steps:

1. The call writes a row to the revocation table in shard 0. Each process ends the user's access when it receives the
   row (user_connections.py). A channel's first removal is preceded by the row of signed_urls.py.
2. The call waits until every process has received the row, or can no longer serve clients
   (core/sessions/confirmations.py).
3. If the app uses tokens, the response is delayed until the next second begins. Their timestamps have a
   resolution of one second, so a token issued just before the call and one issued just after it can be identical. The
   row must therefore reject all tokens of the current second, and the delay ensures that a token issued after the
   response is valid.

A removal also makes the channel's unidentified subscribers authorize again (unidentified.py), and may wait before
step 1 so that they succeed. If they use tokens or signed URLs, it waits for the next second, because their new
credentials would otherwise be rejected too. If they need a gap between removals, it waits until the log's time is a
multiple of that gap, so that the removals of all processes arrive together.

If the table is full, step 2 still closes the user's present connections. The call fails nevertheless, because the user
could come back with an old token.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, TypeAlias

from riverbus import limits
from riverbus.commands import RevokeTokens, WithdrawAccess
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher import grants, signed_urls
from riverbus.core.sessions.confirmations import Findings, Withdrawal
from riverbus.messages import BusError, ErrorReply
from riverbus.messages.pusher import App, BadRequest
from riverbus.messages.refusals import Cause
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS

if TYPE_CHECKING:
    from riverbus.core.pusher.service import PusherService

Outcome: TypeAlias = BusError | BadRequest | None  # None: the access has ended everywhere


def withdraw(
    pusher: PusherService, app: App, user: str, scope: str, sent_s: int, done: Callable[[Outcome], None]
) -> None:
    """Takes the channel named `scope`, EVERYTHING or ONLY_TOKENS from a user.

    `sent_s` is the time of the app's backend.
    """
    backend = pusher.registry.backend
    until_s = grants.present_second(backend, sent_s)
    rest_s = min(1.0, until_s + 1 - backend.wall_ms() / 1000)
    next_second_at = backend.time() + rest_s + limits.WITHDRAWAL_SKEW_S
    _WithdrawalCall(pusher, app, Withdrawal(app.id, user, scope), until_s, next_second_at, done).begin()


@dataclass(eq=False)
class _WithdrawalCall:
    _pusher: PusherService
    _app: App
    _what: Withdrawal
    _until_s: int
    _next_second_at: float
    _done: Callable[[Outcome], None]
    _outcome: Outcome = None  # a failure that is reported after the remaining steps

    def __post_init__(self) -> None:
        self._backend = self._pusher.registry.backend
        self._is_removal = self._what.scope not in (ONLY_TOKENS, EVERYTHING)

    def begin(self) -> None:
        app, what = self._app, self._what
        if what.scope == ONLY_TOKENS:
            grants.write_revocation(self._backend, app, RevokeTokens(app.id, what.user, self._until_s), self._on_row)
        elif self._is_removal:
            self._pusher.registry.confirmations.survey(what, self._on_surveyed)
        else:
            self._write_withdrawal()

    def _on_surveyed(self, found: Findings) -> None:
        backend, wait_s = self._backend, 0.0
        if found.has_unidentified_tokens and self._app.ban_waits is not False:
            wait_s = max(0.0, self._next_second_at - backend.time())
        last_stamp, _ = backend.view.revocations.last_withdrawal(self._app.id, self._what.scope)
        ready_s = backend.time_ms(USERS_SHARD) / 1000 + wait_s
        if found.gap_s and ready_s < last_stamp / 1e6 + 2 * found.gap_s:
            wait_s += -ready_s % found.gap_s
        backend.schedule(backend.time() + wait_s, self._write_removal)

    def _write_removal(self) -> None:
        view, app_id, name = self._backend.view, self._app.id, self._what.scope
        if signed_urls.rejects_undated(view.revocations, app_id, name):
            self._write_withdrawal()
        else:  # this row comes first, so that a stream that the removal ends cannot be opened again
            row = signed_urls.row_against_undated(view.revocations, app_id, name, view.level)
            submit_one(self._backend, USERS_SHARD, row, self._on_undated_row)

    def _on_undated_row(self, write: object) -> None:
        if _failure_of(write) is None:
            self._backend.schedule(self._backend.time(), self._write_withdrawal)
        else:
            self._on_row(write)

    def _write_withdrawal(self) -> None:
        row = WithdrawAccess(self._app.id, self._what.user, self._until_s, self._what.scope)
        grants.write_revocation(self._backend, self._app, row, self._on_row)

    def _on_row(self, write: object) -> None:
        self._outcome = _failure_of(write)
        self._what.has_row = self._outcome is None
        if self._what.has_row or (isinstance(write, ErrorReply) and self._what.scope != ONLY_TOKENS):
            self._pusher.registry.confirmations.confirm_withdrawal(self._what, self._on_confirmed)
        else:
            self._done(self._outcome)

    def _on_confirmed(self, found: Findings) -> None:
        answer_at = self._backend.time()
        has_tokens = found.has_tokens or (found.has_unidentified_tokens and self._is_removal)
        if self._outcome is None and has_tokens and self._app.ban_waits is not False:
            answer_at = max(answer_at, self._next_second_at)
        self._backend.schedule(answer_at, partial(self._done, self._outcome))


def _failure_of(write: object) -> Outcome:
    if isinstance(write, ErrorReply):
        return BadRequest(Cause.REVOCATIONS_FULL(problem=write.text.partition(" ")[2]))
    return write if isinstance(write, BusError) else None


def on_confirming(pusher: PusherService, what: Withdrawal) -> Findings:
    """Does this process's part of a withdrawal, after the process has tried to catch up with the log."""
    if not what.has_row:
        pusher.withdraw(what.app_id, what.user, what.scope)
    app_id, unidentified = what.app_id, pusher.holders.unidentified
    gap_s = unidentified.gap_of(app_id, what.scope)
    return Findings(app_id in pusher.holders.apps_with_tokens, app_id in unidentified.apps_with_tokens, gap_s)
