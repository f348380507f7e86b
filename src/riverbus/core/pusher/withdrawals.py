"""Handles a backend's request to withdraw a user's access to one channel or to everything.

A withdrawal has three steps:

1. The call writes a row to the revocation table in shard 0. Each process ends the user's access when it receives the
   row (user_connections.py).
2. A cluster-wide job asks every process to catch up with shard 0. This step is needed because events in other shards,
   and events that bypass the Raft log, are not ordered after the row. The response lists any process that did not
   confirm.
3. If the app uses tokens, the response is delayed until the next second begins. Token timestamps have a resolution of
   one second, so a token issued just before the call and one issued just after it can be identical. The row must
   therefore reject all tokens of the current second, and the delay ensures that a token issued after the response is
   valid.

If the table is full and the row cannot be written, the job in step 2 ends the user's access directly.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import WithdrawAccess
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.delivery.reports import NO_ANSWER, Given, NodeReport, as_given, ask_gateways, from_given
from riverbus.core.loop.steps import Task
from riverbus.core.model.membership import name_of
from riverbus.core.pusher import grants, users
from riverbus.core.sessions.broadcast import GATEWAY_WAIT_S
from riverbus.messages import BusError, ErrorReply
from riverbus.messages.pusher import App
from riverbus.messages.revocations import EVERYTHING

if TYPE_CHECKING:
    from riverbus.core.pusher.service import PusherService

Unconfirmed = dict[str, str]  # reasons, by the name of a process or CLUSTER. Empty: the withdrawal holds everywhere
CLUSTER = "cluster"
_IN_CLUSTER, _AT_NODE, _AT_GATEWAY = "withdrawal", "withdrawal at node", "withdrawal at gateway"
_BEHIND = "it could not catch up with the log"


class _Withdrawn(msgspec.Struct):
    app_id: str
    user: str
    scope: str
    has_row: bool = True


class _Confirmation(msgspec.Struct):
    """The answer of a process, with those that it has asked. Its own name is empty."""

    has_tokens: bool
    unconfirmed: Unconfirmed

    def include(self, name: str, other: _Confirmation) -> None:
        self.has_tokens |= other.has_tokens
        self.unconfirmed |= {f"{name}/{part}" if part else name: why for part, why in other.unconfirmed.items()}


def withdraw(
    pusher: PusherService, app: App, user: str, scope: str, sent_s: int, done: Callable[[Unconfirmed | BusError], None]
) -> None:
    """Takes the channel named `scope`, or EVERYTHING, from a user.

    `sent_s` is the time of the app's backend.
    """
    backend = pusher.registry.backend
    until_s = grants.present_second(backend, sent_s)
    rest_s = min(1.0, until_s + 1 - backend.wall_ms() / 1000)
    next_second_at = backend.time() + rest_s + limits.WITHDRAWAL_SKEW_S
    _WithdrawalCall(pusher, app, _Withdrawn(app.id, user, scope), next_second_at, done).write(until_s)


@dataclass(eq=False)
class _WithdrawalCall:
    _pusher: PusherService
    _app: App
    _what: _Withdrawn
    _next_second_at: float
    _done: Callable[[Unconfirmed | BusError], None]
    _unconfirmed: Unconfirmed = field(default_factory=dict)

    def write(self, until_s: int) -> None:
        backend, what = self._pusher.registry.backend, self._what
        row = WithdrawAccess(what.app_id, what.user, until_s, what.scope)
        grants.write_revocation(backend, self._app, row, self._on_row)

    def _on_row(self, outcome: object) -> None:
        if isinstance(outcome, ErrorReply):
            self._what = replace(self._what, has_row=False)
            self._unconfirmed[CLUSTER] = outcome.text.removeprefix("ERR ")
        if isinstance(outcome, BusError):
            self._done(outcome)
        elif self._what.scope == EVERYTHING and not self._what.has_row:
            backend = self._pusher.registry.backend  # the log also reaches the nodes that the job misses
            backend.schedule(backend.time(), partial(users.terminate, backend, self._app, self._what.user, self._ask))
        else:
            self._ask(None)

    def _ask(self, error: BusError | None) -> None:
        if error is not None:
            self._done(error)
            return
        question = cluster_query.encode(cluster_query.About(_IN_CLUSTER, dict(as_given(self._what))))
        self._pusher.registry.ask_node(question, self._on_answers)

    def _on_answers(self, answers: list[bytes]) -> None:
        reports = cluster_query.decode_answers(answers, NodeReport)
        report = reports[0] if reports else NodeReport(0, refusal=NO_ANSWER)
        if report.refusal:
            found = _Confirmation(has_tokens=True, unconfirmed={CLUSTER: report.refusal})
        else:
            found = msgspec.json.decode(report.json, type=_Confirmation)
        backend = self._pusher.registry.backend
        answer_at = backend.time()
        if found.has_tokens and self._app.ban_waits is not False:
            answer_at = max(answer_at, self._next_second_at)
        backend.schedule(answer_at, partial(self._done, found.unconfirmed | self._unconfirmed))


# --- the job ----------------------------------------------------------------------------------------------------------


def add_reports(pusher: PusherService) -> None:
    """Lets this process confirm withdrawals."""
    pusher.registry.reports.add(_IN_CLUSTER, partial(_confirm_in_cluster, pusher))
    pusher.registry.everywhere.add(_AT_NODE, partial(_confirm_at_node, pusher))
    pusher.registry.reports.add(_AT_GATEWAY, partial(_confirm_here, pusher))


def _confirm_in_cluster(pusher: PusherService, given: Given) -> Task[_Confirmation]:
    own = _confirm_at_node(pusher, given)
    answers, unreached = yield from pusher.registry.everywhere.run(_AT_NODE, given, _Confirmation, own)
    found = _Confirmation(has_tokens=False, unconfirmed=unreached)
    for node, answer in answers.items():
        found.include(name_of(node), answer)
    return found


def _confirm_at_node(pusher: PusherService, given: Given) -> Task[_Confirmation]:
    """Catches up, and then asks the gateways. One that attaches later gets the row before any event."""
    found = yield from _confirm_here(pusher, given)
    is_on_disk = yield from awaiting(pusher.registry, pusher.persist_commit_indexes)
    if not is_on_disk:  # a restart could hide the row for a while
        found.unconfirmed[""] = "its disk is too slow"
    for _, name, answer in (yield from ask_gateways(_AT_GATEWAY, given, _Confirmation, wait_s=GATEWAY_WAIT_S)):
        found.include(name, answer)
    return found


def _confirm_here(pusher: PusherService, given: Given) -> Task[_Confirmation]:
    what = from_given(given, _Withdrawn)
    error = yield from awaiting(pusher.registry, pusher.catch_up)
    if not what.has_row:
        pusher.withdraw(what.app_id, what.user, what.scope)
    if (app := pusher.by_id.get(what.app_id)) is not None and pusher.debug.is_watched(app):
        pusher.registry.spawn(pusher.debug.check_ban(app, what.user, what.scope, list(pusher.sessions.values())))
    return _Confirmation(what.app_id in pusher.holders.apps_with_tokens, {} if error is None else {"": _BEHIND})
