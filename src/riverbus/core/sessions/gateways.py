"""Collects statistics from a node's gateways (its workers and edges), and sends them queries.

To its users, a node with workers should look like one server. Once a second, the node asks each gateway what it has
counted since the previous report (core/gateway/registry.py), and adds the result to its own counters. Totals therefore
never decrease when a gateway exits, and the node does no work here per message.

The counts of edges are kept separately. INFO includes them, but /metrics does not, because each edge exports its own
metrics.

All other information is requested on demand. A task that is driven by `Gateways.run` can query the gateways with
`ask_gateways` (core/delivery/reports.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple, Protocol

import msgspec

from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.cluster_query import Answered
from riverbus.core.delivery.reports import NO_ANSWER, Inquiry, NodeReport, ask_gateways
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.loop.steps import Task
from riverbus.core.model.app_usage import AppTotals
from riverbus.core.model.budgets import Fill, fullest
from riverbus.core.model.counters import Counters, LostHistory, Totals
from riverbus.core.model.status import GatewaysStatus, GatewayStatus, LostEdge, SessionsStatus, Usage, summed
from riverbus.core.ports.interfaces import FeedLink
from riverbus.core.sessions.access_lease import EXPIRED_AFTER_S
from riverbus.core.sessions.command_logs import Slow, Slowlog
from riverbus.limits import GATEWAYS_MAX

_POLL_S = 1.0
REPORT_NOW = "report"  # asks a gateway for its figures: it sends `Reported`, and then answers
_REFRESH_S = 0.25  # INFO and /metrics wait this long for fresh reports, and then use the last ones
_ENDED_KEPT = 256  # for `riverbus explain` and the doctor
_RELEASE_LENGTH_MAX = 64  # it is in every status
MOVE_S = 3.0  # for an edge to find another home, and for that one to report it
KEPT_S = 3600.0  # of a lost edge

Ask = Callable[[bytes, Collection[int], float, Answered], None]  # takes a question, origins and a deadline


class Gauges(msgspec.Struct):
    """A gateway's present numbers of clients, and the resources that it uses."""

    connected: int = 0
    subscribers: int = 0  # of those
    browsers: int = 0
    memory_bytes: int = 0
    held_back: int = 0
    watched: int = 0
    apps: dict[str, int] = {}  # connections by app
    usage: Usage = msgspec.field(default_factory=Usage)
    blocked: int = 0  # clients that block at the gateway
    blocking_keys: int = 0


class Report(msgspec.Struct):
    """The statistics that a gateway sends to its home.

    All but `gauges` is what has been added since the last report.
    """

    gauges: Gauges
    counted: Totals = {}
    apps: Totals = {}
    rejected: int = 0
    last_dropped: dict[str, str] = {}
    gaps: list[LostHistory] = []  # `at` counts from now
    slow: list[Slow] = []
    is_stopping: bool = False  # on purpose
    release: str = ""
    budgets: dict[str, Fill] | msgspec.UnsetType = msgspec.UNSET  # unset if it has none


class Fed(Protocol):
    """A gateway's feed (core/feeds/)."""

    name: str
    origin: int
    is_worker: bool
    address: str

    @property
    def behind_s(self) -> float: ...

    @property
    def link(self) -> FeedLink: ...

    def has_proxy(self, client: int) -> bool: ...


class _Rates:
    """Messages a second at a gateway. INFO brings reports at any time, so a rate spans at least half a poll."""

    def __init__(self, now: float) -> None:
        self.published = self.delivered = 0.0
        self._since, self._published, self._delivered = now, 0, 0

    def add(self, counted: Totals, now: float) -> None:
        numbers = counted.get("numbers", {})
        self._published += numbers.get("published_messages", 0)
        self._delivered += numbers.get("delivered_messages", 0)
        if (seconds := now - self._since) >= _POLL_S / 2:
            self.published, self.delivered = self._published / seconds, self._delivered / seconds
            self._since, self._published, self._delivered = now, 0, 0


class Linked(msgspec.Struct):
    """What a node knows of a gateway that is linked to it."""

    feed: Fed
    since: float
    poll: int  # the last one in which it has reported
    gauges: Gauges
    rates: _Rates
    is_stopping: bool = False  # on purpose
    release: str = ""
    budgets: dict[str, Fill] = {}


class Ended(NamedTuple):
    """A gateway that was linked from `since` to `until`."""

    origin: int
    title: str
    is_worker: bool
    since: float
    until: float


class _Loss(msgspec.Struct):
    origin: int
    at: float
    clients: int
    is_back: bool = False


class LostEdges:
    """Remembers the edges whose link to this node ended without a goodbye.

    Most have only moved to another home. That node soon reports them (core/feeds/feeds.py), and they are forgotten.
    """

    def __init__(self) -> None:
        self._losses: dict[str, _Loss] = {}  # by name, the oldest first

    def add(self, origin: int, name: str, clients: int, now: float) -> None:
        self._losses.pop(name, None)
        self._losses[name] = _Loss(origin, now, clients)
        if len(self._losses) > GATEWAYS_MAX:
            del self._losses[next(iter(self._losses))]

    def on_alive(self, origin: int, name: str) -> None:
        """Notes that some node has this edge: it has only moved, or with another origin it has restarted."""
        if (loss := self._losses.get(name)) is None:
            return
        if loss.origin == origin:
            del self._losses[name]
        else:
            loss.is_back = True

    def missing(self, now: float) -> list[str]:
        """Returns the titles of the edges that may still run without a home."""
        names = [name for name, loss in self._losses.items() if not loss.is_back and now - loss.at < KEPT_S]
        return [GatewayStatus(name, is_worker=False).title for name in names]

    def status(self, now: float) -> list[LostEdge]:
        return [
            LostEdge(name, int(now - loss.at), loss.clients, loss.is_back)
            for name, loss in self._losses.items()
            if MOVE_S <= now - loss.at < KEPT_S
        ]


class Gateways:
    """Keeps the statistics of a node's gateways, and sends them questions.

    core/feeds/ sets `ask`, and calls the methods that begin with `on_`.
    """

    def __init__(self, node: Delivery, slowlog: Slowlog) -> None:
        self._node = node
        self._backend = node.backend
        self._slowlog = slowlog
        self.ask: Ask = lambda _question, _origins, _deadline, done: done({})
        self.linked: dict[int, Linked] = {}  # by origin
        self.ended: deque[Ended] = deque(maxlen=_ENDED_KEPT)
        self.lost_edges = LostEdges()
        # By origin: when the gateway last asked to renew its lease (access_lease.py).
        self.lease_requests: dict[int, float] = {}
        self.at_edges: Counters | None = None
        self._rejected = {True: 0, False: 0}  # by `is_worker`
        self._apps = AppTotals()  # of workers
        self._totals = GatewaysStatus()
        self._poll, self._poll_at = 0, 0.0
        self._is_refreshing = False
        self._waiting: list[tuple[int, Callable[[], None]]] = []  # for the next poll of reports
        node.reports.add("refresh", self._report_when_refreshed)

    # --- called by feeds ----------------------------------------------------------------------------------------------

    def on_linked(self, feed: Fed) -> None:
        now = self._backend.time()
        self.linked[feed.origin] = Linked(feed, now, self._poll, Gauges(), _Rates(now))
        if not feed.is_worker:
            self.at_edges = self.at_edges or Counters()
            self.lost_edges.on_alive(feed.origin, feed.name)

    def on_ended(self, feed: Fed) -> None:
        """Records the end of a gateway's feed, and notes an edge as lost unless it has stopped on purpose.

        It may have ended before it was linked.
        """
        now = self._backend.time()
        since = now
        if (linked := self.linked.get(feed.origin)) is not None and linked.feed is feed:
            since = self.linked.pop(feed.origin).since
            if not linked.is_stopping and not feed.is_worker:
                self.lost_edges.add(feed.origin, feed.name, linked.gauges.connected + linked.gauges.browsers, now)
            else:  # its clients end with it
                self.lease_requests.pop(feed.origin, None)
        elif not feed.is_worker:
            return
        self.ended.append(Ended(feed.origin, title_of(feed), feed.is_worker, since, now))
        self._totals.workers_ended += feed.is_worker

    def on_lease_request(self, feed: Fed) -> None:
        self.lease_requests[feed.origin] = self._backend.time()

    def on_report(self, feed: Fed, poll: int, data: bytes) -> None:
        """Adds a gateway's encoded `Report` to the node's statistics. Raises msgspec.DecodeError."""
        report, linked, now = _decode(data), self.linked[feed.origin], self._backend.time()
        counters = self._node.counters if feed.is_worker or self.at_edges is None else self.at_edges
        counters.add(report.counted)
        counters.last_dropped |= report.last_dropped
        self._rejected[feed.is_worker] += report.rejected
        self._node.counters.gaps += [msgspec.structs.replace(gap, at=now + gap.at) for gap in report.gaps]
        for slow in report.slow:
            self._slowlog.keep(slow)
        if feed.is_worker:
            for app, more in report.apps.items():
                for key, count in more.items():
                    self._apps.add(app, key, count)
            used, before = report.gauges.usage, linked.gauges.usage
            self._totals.workers_user_s += used.user_s - before.user_s
            self._totals.workers_system_s += used.system_s - before.system_s
        linked.gauges, linked.poll = report.gauges, max(linked.poll, min(poll, self._poll))
        linked.is_stopping = report.is_stopping
        linked.release = report.release[:_RELEASE_LENGTH_MAX]
        linked.budgets = fullest([report.budgets]) if report.budgets else {}
        linked.rates.add(report.counted, now)
        if feed.is_worker:
            self._totals.workers_peak_bytes = max(self._totals.workers_peak_bytes, self._workers_memory_bytes())

    # --- questions ----------------------------------------------------------------------------------------------------

    def on_tick(self) -> None:
        if self._backend.time() - self._poll_at > 1.2 * _POLL_S:
            self.ask_for_reports()

    def ask_for_reports(self) -> None:
        """Asks all gateways for their statistics.

        Call it with each sample of the status, so that one poll lies between any two samples.
        """
        self._poll, self._poll_at = self._poll + 1, self._backend.time()
        oldest = self._poll_at - EXPIRED_AFTER_S
        self.lease_requests = {origin: at for origin, at in self.lease_requests.items() if at > oldest}
        if self.linked:
            question = cluster_query.encode(cluster_query.About(REPORT_NOW, {"round": str(self._poll)}))
            self.ask(question, list(self.linked), self._poll_at + _POLL_S, lambda _: None)

    def run(self, task: Task[None]) -> Task[None]:
        """Wraps a task, so that it leaves the run queue while it waits for the answers of gateways."""
        for cost in task:
            if type(cost) is Inquiry and self.linked:
                self._inquire(cost, lambda: self._node.spawn(self.run(task)))
                return
            yield cost

    def _inquire(self, inquiry: Inquiry, done: Callable[[], None]) -> None:
        """Asks gateways for a report, puts their answers into the inquiry, and calls `done`."""
        wanted = self.linked.keys() if inquiry.origins is None else self.linked.keys() & inquiry.origins
        titles = {origin: title_of(each.feed) for origin, each in self.linked.items() if origin in wanted}

        def on_answers(answers: Mapping[int, bytes]) -> None:
            for origin, title in titles.items():
                reports = cluster_query.decode_answers([answers.get(origin, b"")], NodeReport)
                inquiry.answers.append((origin, title, reports[0] if reports else NodeReport(0, refusal=NO_ANSWER)))
            done()

        question = cluster_query.encode(cluster_query.About(inquiry.report_name, dict(inquiry.given)))
        self.ask(question, list(titles), self._backend.time() + inquiry.wait_s, on_answers)

    def refresh(self, done: Callable[[], None], client: int) -> None:
        """Calls `done` when the workers, and the edge of this client, have reported all that they have counted so far.

        Callers share polls, because some clients send INFO on every new connection.
        """
        self._waiting.append((client, done))
        if not self._is_refreshing:
            self._next_round([])

    def _next_round(self, served: list[tuple[int, Callable[[], None]]]) -> None:
        for _, done in served:
            done()
        waiting, self._waiting = self._waiting, []
        self._is_refreshing = bool(waiting)
        if waiting:
            feeds = [each.feed for each in self.linked.values() if not self._silent_s(each)]
            heard = [it.origin for it in feeds if it.is_worker or any(it.has_proxy(client) for client, _ in waiting)]
            question = cluster_query.encode(cluster_query.About(REPORT_NOW, {}))
            self.ask(question, heard, self._backend.time() + _REFRESH_S, lambda _: self._next_round(waiting))

    def _report_when_refreshed(self, _: object) -> Task[None]:
        """Asks the workers for fresh figures, and waits for them. It is the report `refresh`."""
        workers = [origin for origin, each in self.linked.items() if each.feed.is_worker]
        yield from ask_gateways(REPORT_NOW, {}, object, workers, _REFRESH_S)

    # --- figures ------------------------------------------------------------------------------------------------------

    def _gauges(self, is_worker: bool) -> list[Gauges]:
        return [each.gauges for each in self.linked.values() if each.feed.is_worker == is_worker]

    def _silent_s(self, linked: Linked) -> float:
        """Returns for how many seconds a gateway has not reported.

        That goes by the requests that it has missed: it is not to blame if this node has stood still.
        """
        return max(0, self._poll - linked.poll - 1) * _POLL_S

    @property
    def subscribers(self) -> int:
        return sum(each.gauges.subscribers for each in self.linked.values())

    @property
    def blocking(self) -> tuple[int, int]:
        """Returns the clients that block at gateways, and their keys. A key counts at each gateway."""
        gauges = [each.gauges for each in self.linked.values()]
        return sum(each.blocked for each in gauges), sum(each.blocking_keys for each in gauges)

    def sessions(self, is_worker: bool) -> SessionsStatus:
        """Returns client counts and client memory, summed over all workers, or else over all edges.

        These figures are in no `Counters`.
        """
        gauges = self._gauges(is_worker)
        return SessionsStatus(
            connected=sum(each.connected for each in gauges),
            browsers=sum(each.browsers for each in gauges),
            rejected=self._rejected[is_worker],
            blocked_reads=sum(each.blocked for each in gauges),
            memory_bytes=sum(each.memory_bytes for each in gauges),
            held_back=sum(each.held_back for each in gauges),
        )

    def with_apps(self, own: Totals) -> Totals:
        """Returns each app's traffic and connections: the node's `own` plus those of its workers."""
        more = [*self._apps.by_app.items()]
        more += [(app, {"connected": n}) for it in self._gauges(is_worker=True) for app, n in it.apps.items()]
        total = dict(own)
        for app, figures in more:
            if app in total:
                total[app] = summed(total[app], figures)
        return total

    def status(self) -> GatewaysStatus:
        """Returns the status of the linked gateways and the lost edges, without `at_edges`."""
        linked = sorted(
            map(self._status, self.linked.values()), key=lambda it: (not it.is_worker, len(it.name), it.name)
        )
        lost, memory_bytes = self.lost_edges.status(self._backend.time()), self._workers_memory_bytes()
        return msgspec.structs.replace(self._totals, linked=linked, lost=lost, workers_memory_bytes=memory_bytes)

    def _workers_memory_bytes(self) -> int:
        return sum(each.usage.memory_bytes for each in self._gauges(is_worker=True))

    def _status(self, linked: Linked) -> GatewayStatus:
        feed, gauges = linked.feed, linked.gauges
        return GatewayStatus(
            name=feed.name,
            is_worker=feed.is_worker,
            up_s=int(self._backend.time() - linked.since),
            clients=gauges.connected,
            browsers=gauges.browsers,
            watched=gauges.watched,
            behind_s=round(feed.behind_s, 1),
            silent_s=round(self._silent_s(linked), 1),
            backlog_bytes=feed.link.backlog_bytes(),
            usage=gauges.usage,
            address=feed.address,
            release=linked.release,
            published_per_s=round(linked.rates.published, 1),
            delivered_per_s=round(linked.rates.delivered, 1),
            budgets=linked.budgets,
        )


_decode = msgspec.msgpack.Decoder(Report).decode


def title_of(feed: Fed) -> str:
    return GatewayStatus(feed.name, feed.is_worker).title
