"""Runs a job on every node, worker and edge, and lists the processes that could not be reached.

A job is implemented as a report (core/delivery/reports.py). Each node does its own part, and forwards the job to its
gateways (its workers and edges) with `ask_gateways`.

A process is listed as unreached if it is:

- a cluster member that does not answer;
- a gateway that does not answer its upstream node;
- an edge whose link to its upstream node was lost, because the edge may still have clients;
- a node running an older release, which rejects a report that it does not know.

An unreached process may already have done its part, or may do it later. Every job must therefore be safe to repeat.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Generic, NamedTuple

import msgspec

from riverbus import limits
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.reports import NO_ANSWER, Found, Given, NodeReport, with_unheard
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.steps import Task
from riverbus.core.model.membership import name_of
from riverbus.core.sessions.gateways import LostEdges

GATEWAY_WAIT_S = 2.0  # for a job's `ask_gateways`: a worker that is only busy should not be missing
_NODE_WAIT_S = GATEWAY_WAIT_S + limits.COMMAND_DEADLINE_S

AskNodes = Callable[[Sequence[int], bytes, float, Callable[[list[bytes]], None]], None]  # as `Questions.ask`


class OtherNodes(NamedTuple):
    """How a node lists its peers, and asks them."""

    numbers: Callable[[], Sequence[int]]
    ask: AskNodes
    is_only_node: Callable[[], bool] = lambda: False
    is_quorum: Callable[[Collection[int]], bool] = lambda _nodes: False
    silent_s: Callable[[], Mapping[int, float]] = dict  # by peer: at least this long ago it last sent anything


NO_OTHER_NODES = OtherNodes(tuple, lambda _nodes, _question, _deadline, done: done([]))


class BroadcastAnswers(NamedTuple, Generic[Found]):
    answers: dict[int, Found]  # by peer number
    unreached: dict[str, str]  # the reasons, by names such as `3`, `1/worker-2` and `2/edge paris`


class _NodePart(msgspec.Struct):
    answer: msgspec.Raw
    unreached: dict[str, str]  # of the node's gateways


class ClusterBroadcast:
    """Runs jobs in the whole cluster."""

    def __init__(self, node: Delivery, lost_edges: LostEdges, others: OtherNodes) -> None:
        self._node = node
        self._backend = node.backend
        self._lost_edges = lost_edges
        self.peer_nodes = others.numbers
        self._ask_nodes = others.ask

    def add(self, job: str, part: Callable[[Given], Task[object]]) -> None:
        """Lets other nodes ask for this one's part of a job."""

        def report(given: Given) -> Task[_NodePart]:
            answer, unreached = yield from self._with_unreached(part(given))
            return _NodePart(msgspec.Raw(msgspec.json.encode(answer)), unreached)

        self._node.reports.add(job, report)

    def run(
        self, job: str, given: Given, kind: type[Found], own: Task[Found] | None, peers: Collection[int] | None = None
    ) -> Task[BroadcastAnswers[Found]]:
        """Asks `peers`, by default all, for their parts of a job, and does the `own` part meanwhile.

        `Gateways.run` has to drive this task.
        """
        asked = list(self.peer_nodes() if peers is None else peers)
        gathered: BroadcastAnswers[Found] = BroadcastAnswers({}, {})
        gate = Gate(is_closed=bool(asked))
        reports: dict[int, NodeReport] = {}

        def on_answers(answers: list[bytes]) -> None:
            reports.update({each.node: each for each in cluster_query.decode_answers(answers, NodeReport)})
            gate.open()
            self._node.ask_for_turn()

        if gate.is_closed:
            question = cluster_query.encode(cluster_query.About(job, dict(given)))
            self._ask_nodes(asked, question, self._backend.time() + _NODE_WAIT_S, on_answers)
            self._node.ask_for_turn()
        if own is not None:
            answer, unreached = yield from self._with_unreached(own)
            _add_answer(gathered, self._backend.topology().node, answer, unreached)
        if gate.is_closed:
            yield from waiting_for(gate)
        for peer in asked:
            report = reports.get(peer, NodeReport(peer, refusal=NO_ANSWER))
            _add_report(gathered, report, kind)
            yield len(report.json) // limits.BYTES_PER_US
        return gathered

    def _with_unreached(self, part: Task[Found]) -> Task[tuple[Found, dict[str, str]]]:
        """Does this node's part. Returns its answer, and the gateways that it has missed, with the reason."""
        lost = self._lost_edges.missing(self._backend.time())  # one may come back too late to be asked
        answer, unheard = yield from with_unheard(part)
        lost += self._lost_edges.missing(self._backend.time())
        return answer, unheard | dict.fromkeys(lost, "its link has ended")


def _add_report(gathered: BroadcastAnswers[Found], report: NodeReport, kind: type[Found]) -> None:
    try:
        part = msgspec.json.decode(report.json, type=_NodePart)
        _add_answer(gathered, report.node, msgspec.json.decode(part.answer, type=kind), part.unreached)
    except msgspec.DecodeError as error:
        gathered.unreached[name_of(report.node)] = report.refusal or f"its release answers otherwise: {error}"


def _add_answer(gathered: BroadcastAnswers[Found], node: int, answer: Found, unreached: dict[str, str]) -> None:
    gathered.answers[node] = answer
    gathered.unreached.update({f"{name_of(node)}/{title}": why for title, why in unreached.items()})
