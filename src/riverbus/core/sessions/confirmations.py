"""Decides whether a change of access that was committed in shard 0 is in force in the whole cluster.

Committing the change is not enough, because events in other shards, and events that bypass the Raft log, are not
ordered after it. A request that takes access away therefore calls `Confirmations.confirm` before it reports success.

A cluster-wide job (broadcast.py) asks every process to catch up with shard 0. A process that does not confirm is
harmless once its lease has expired (access_lease.py). To obtain a lease, a node must reach a quorum, directly or
through the leader, and a gateway must reach its upstream node. Each node therefore reports how long the processes that
it has heard from could still hold a lease. If a quorum of nodes reports, every valid lease was obtained through one of
them.

The request waits until those leases have expired. For example, a node that crashed a minute ago is in no report, so the
request succeeds at once. If the node crashed 2 s ago, it cannot be told apart from a partitioned node that still serves
clients, and the request waits. No request waits longer than EXPIRED_AFTER_S, because every lease from before the change
has expired by then. Waiting is better than failing, because many clients treat an error as fatal.

A node that stops cleanly delays no request, because it gives up its lease after it has closed its clients.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.delivery.reports import NO_ANSWER, Given, NodeReport, as_given, ask_gateways, from_given
from riverbus.core.loop.steps import Task
from riverbus.core.model.membership import name_of
from riverbus.core.sessions.access_lease import EXPIRED_AFTER_S, AccessLease
from riverbus.core.sessions.broadcast import GATEWAY_WAIT_S, ClusterBroadcast, OtherNodes

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Delivery
    from riverbus.core.ports.interfaces import Done
    from riverbus.core.sessions.gateways import Gateways

_IN_CLUSTER, _AT_NODE, _AT_GATEWAY = "withdrawal", "withdrawal at node", "withdrawal at gateway"
_STOPPED = "lease given up"
_STOP_WAIT_S = 0.3  # a silent peer delays the stop by this long


class Withdrawal(msgspec.Struct):
    """What a change takes from a Pusher app's user (core/pusher/withdrawals.py). Empty for any other change."""

    app_id: str
    user: str
    scope: str
    has_row: bool = True


class Findings(msgspec.Struct):
    """What the processes know about the credentials of a withdrawal's app."""

    has_tokens: bool  # tokens with a user
    has_unidentified_tokens: bool = False  # signed URLs, or tokens without a user
    gap_s: float = 0.0  # what clients need between two removals from the channel (core/pusher/unidentified.py)


class _Confirmation(Findings, kw_only=True):
    """The answer of a process, including the processes that it has asked."""

    unconfirmed: dict[str, str] = {}  # the reasons, by name. The answering process has the empty name
    confirmed: list[int] = []  # the peer numbers of nodes, and the origins of gateways
    # Likewise by number: each process that may hold a lease, with the seconds left. None if unknown.
    leases: dict[int, float] | None = None

    def include(self, name: str, other: _Confirmation) -> None:
        self.has_tokens |= other.has_tokens
        self.has_unidentified_tokens |= other.has_unidentified_tokens
        self.gap_s = max(self.gap_s, other.gap_s)
        self.unconfirmed |= {f"{name}/{part}" if part else name: why for part, why in other.unconfirmed.items()}
        self.confirmed += other.confirmed


class Confirmations:
    """Requests confirmations from all processes, and gives this process's own."""

    def __init__(
        self,
        node: Delivery,
        ask_node: Callable[[bytes, Callable[[list[bytes]], None]], None],
        broadcast: ClusterBroadcast,
        gateways: Gateways,
        access_lease: AccessLease,
        others: OtherNodes,
    ) -> None:
        self._node = node
        self._ask_node = ask_node
        self._broadcast = broadcast
        self._gateways = gateways
        self._access_lease = access_lease
        self._stopped: set[int] = set()  # the peers that have given up their leases, until they link again
        self._inherited: dict[int, float] = {}  # by process: when the lease that a stopped peer reported expires
        self._backend = node.backend
        self._others = others
        self.on_withdrawal: Callable[[Withdrawal], Findings] = lambda _: Findings(has_tokens=False)
        # A node sets this to `LogBatches.persist_commit_indexes`.
        self.persist_commit_indexes: Callable[[Callable[[bool], None]], None] = lambda done: done(True)
        node.reports.add(_IN_CLUSTER, self._answer_for_cluster)
        broadcast.add(_AT_NODE, self._answer_for_node)
        node.reports.add(_AT_GATEWAY, self._answer_for_process)
        node.reports.add(_STOPPED, self._on_stopped)

    def confirm(self, done: Done) -> None:
        """Calls `done` with None when all changes committed so far are in force everywhere."""
        self.confirm_withdrawal(Withdrawal("", "", ""), lambda _: done(None))

    def confirm_withdrawal(self, what: Withdrawal, done: Callable[[Findings], None]) -> None:
        """Like `confirm`, but also calls `on_withdrawal` in each process, and passes the combined findings on."""
        self._ask(what, partial(self._wait_for_leases, self._backend.time(), done))

    def survey(self, what: Withdrawal, done: Callable[[Findings], None]) -> None:
        """Passes on the findings of the processes that answer, before a withdrawal is written."""
        self._ask(what, lambda answer: self._backend.schedule(self._backend.time(), partial(done, answer)))

    def _ask(self, what: Withdrawal, done: Callable[[_Confirmation], object]) -> None:
        def on_answers(raw: list[bytes]) -> None:
            reports = cluster_query.decode_answers(raw, NodeReport)
            report = reports[0] if reports else NodeReport(0, refusal=NO_ANSWER)
            if report.refusal:
                done(_Confirmation(has_tokens=True, unconfirmed={"cluster": report.refusal}))
            else:
                done(msgspec.json.decode(report.json, type=_Confirmation))

        self._ask_node(cluster_query.encode(cluster_query.About(_IN_CLUSTER, dict(as_given(what)))), on_answers)

    def _wait_for_leases(self, began_at: float, done: Callable[[Findings], None], answer: _Confirmation) -> None:
        now = self._backend.time()
        self._backend.schedule(min(now + _seconds_left(answer), began_at + EXPIRED_AFTER_S), partial(done, answer))

    # --- a node that stops --------------------------------------------------------------------------------------------

    def give_up_lease(self, done: Callable[[list[bytes]], None]) -> None:
        """Tells the peers that this node will never serve a client again, and calls `done` when they have answered.

        Other processes may have obtained their leases through this node, so the peers take over its report.
        """
        given = {"node": str(self._backend.topology().node), "leases": msgspec.json.encode(self._leases()).decode()}
        question = cluster_query.encode(cluster_query.About(_STOPPED, given))
        self._others.ask(self._others.numbers(), question, self._backend.time() + _STOP_WAIT_S, done)

    def _on_stopped(self, given: Given) -> bool:
        now, peer = self._backend.time(), int(given["node"])
        for number, left_s in msgspec.json.decode(given["leases"], type=dict[int, float]).items():
            if number not in self._stopped:
                self._inherited[number] = max(now + left_s, self._inherited.get(number, now))
        self._inherited = {number: at for number, at in self._inherited.items() if at > now and number != peer}
        self._stopped.add(peer)
        return True

    def on_peer_up(self, peer: int) -> None:
        self._stopped.discard(peer)

    def _leases(self) -> dict[int, float]:
        """Returns the processes that may have obtained a lease through this node, with the seconds that are left."""
        now = self._backend.time()
        heard = {origin: now - asked_at for origin, asked_at in self._gateways.lease_requests.items()}
        heard |= {peer: ago_s for peer, ago_s in self._others.silent_s().items() if peer not in self._stopped}
        left = {number: EXPIRED_AFTER_S - ago_s for number, ago_s in heard.items()}
        for number, expires_at in self._inherited.items():
            left[number] = max(expires_at - now, left.get(number, 0.0))
        return {number: left_s for number, left_s in left.items() if left_s > 0}

    # --- the job ------------------------------------------------------------------------------------------------------

    def _answer_for_cluster(self, given: Given) -> Task[_Confirmation]:
        own = self._answer_for_node(given)
        answers, unreached = yield from self._broadcast.run(_AT_NODE, given, _Confirmation, own)
        found = _Confirmation(has_tokens=False, unconfirmed=unreached)
        leases: dict[int, float] = {}
        for node, answer in answers.items():
            found.include(name_of(node), answer)
            if "" not in answer.unconfirmed:
                found.confirmed.append(node)
            for number, left_s in (answer.leases or {}).items():
                leases[number] = max(left_s, leases.get(number, 0.0))
        are_all_known = all(answer.leases is not None for answer in answers.values())
        if are_all_known and self._others.is_quorum(found.confirmed):
            found.leases = leases
        return found

    def _answer_for_node(self, given: Given) -> Task[_Confirmation]:
        """Catches up, and then asks the gateways. One that attaches later receives the change before any event."""
        found = yield from self._answer_for_process(given)
        if not (yield from awaiting(self._node, self.persist_commit_indexes)):
            found.unconfirmed[""] = "its disk is too slow"  # a restart could hide the change for a while
        for origin, name, answer in (yield from ask_gateways(_AT_GATEWAY, given, _Confirmation, wait_s=GATEWAY_WAIT_S)):
            found.include(name, answer)
            if not answer.unconfirmed:
                found.confirmed.append(origin)
        found.leases = self._leases()
        return found

    def _answer_for_process(self, given: Given) -> Task[_Confirmation]:
        what = from_given(given, Withdrawal)
        error = yield from awaiting(self._node, self._access_lease.renew)
        findings = self.on_withdrawal(what)
        unconfirmed = {} if error is None else {"": "it could not catch up with the log"}
        return _Confirmation(*msgspec.structs.astuple(findings), unconfirmed=unconfirmed)


def _seconds_left(answer: _Confirmation) -> float:
    """Returns for how long some process may still serve clients without the change."""
    if answer.leases is None:
        return EXPIRED_AFTER_S if answer.unconfirmed else 0.0
    return max((left_s for number, left_s in answer.leases.items() if number not in answer.confirmed), default=0.0)
