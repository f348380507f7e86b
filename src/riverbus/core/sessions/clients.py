"""Reports on a node's clients: their identities, their traffic, and how far slow subscribers are behind.

The reports use only the running totals that every connection already maintains. Rates are computed from the difference
between two requests, over at least one second. The first request therefore shows all rates as 0.

A node's reports include the clients of its gateways (workers and edges), which the node queries through the reports
whose names end in `here`. If a gateway's client is pinned to a proxy session on the node, for example by an open
transaction, the proxy reports that client. The node computes the lag of every subscriber, because only the node has the
channel history.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from heapq import nlargest
from itertools import islice
from math import inf
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from riverbus.core.delivery.reports import (
    ROWS_MAX,
    Given,
    MakeReport,
    as_given,
    ask_gateways,
    from_given,
    limit_of,
    name_of_text,
    shown,
    text_of,
)
from riverbus.core.delivery.subscriber import Delivery, Subscriber
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import CLIENT_KILLED
from riverbus.core.model.membership import name_of
from riverbus.core.model.rules import ChannelRule
from riverbus.core.ports.queries import SubscriberLag
from riverbus.limits import BEHIND_REPORTED_S, SUBSCRIBERS_SHOWN_MAX
from riverbus.messages import MessageId
from riverbus.quoting import echoed

_RATES_S_MIN, _RATES_S_MAX = 1.0, 60.0  # the shortest and the longest time over which rates are measured
_CHANNELS_SHOWN = 5


class Lateness(msgspec.Struct, frozen=True):
    """How far a subscriber is behind. Its oldest unread messages wait in its output, and later ones in the history."""

    channel: str  # where it is furthest behind in the history; empty if all unread messages are in its output
    late_s: float  # the age of its oldest unread message
    left_s: float | None  # in so many seconds it begins to lose messages, if it reads none. None: not foreseeable
    channels: int  # the number of channels whose history it has to read


class ClientReport(msgspec.Struct, frozen=True):
    """One client's identity, subscriptions and traffic, as operators see them.

    Rates are amounts a second. What a client gets includes replies.
    """

    id: str  # the id for CLIENT KILL ID; for a web client, its socket id
    kind: str  # "redis", or "page" for a web client
    name: str
    user: str  # for a web client, its app
    address: str
    library: str
    idle_s: int
    subscriptions: int
    channels: list[str]  # some of them
    published: float  # messages
    published_bytes: float
    delivered_bytes: float
    unread_bytes: int  # the output that its machine has not acknowledged, without what waits in the history
    late: Lateness | None
    gateway: str = ""  # the worker or edge that it is connected to


class BusyChannel(msgspec.Struct, frozen=True):
    channel: str
    messages: float
    bytes: float


class Busiest(msgspec.Struct, frozen=True):
    """The channels, publishers and subscribers with the most traffic.

    `messages` and `bytes` are those of all channels in a second.
    """

    messages: float
    bytes: float
    channels: list[BusyChannel]
    publishers: list[ClientReport]
    subscribers: list[ClientReport]


class GapReport(msgspec.Struct, frozen=True):
    """A gap that a subscriber was sent, because messages had left the history before it got them."""

    ago_s: float
    channel: str
    needed_s: float  # with so long a history it would have missed nothing
    client: str
    rule: ChannelRule  # the one that holds for the channel now
    rule_source: str = ""


class Listener(msgspec.Struct, frozen=True):
    """A subscription to a channel, or to a pattern that matches it."""

    id: str
    name: str
    address: str
    user: str
    space: str
    pattern: str | None
    is_behind: bool
    gateway: str = ""


class Listeners(msgspec.Struct):
    count: int = 0
    some: list[Listener] = []


class _Row(msgspec.Struct, rename={"lag": "place"}):
    client: ClientReport  # its `late` covers only the output
    lag: tuple[bytes, MessageId, int] | None  # the channel where it is furthest behind, its cursor, and in how many


class _Wanted(msgspec.Struct):
    """A request for the first `limit` clients of each of `lists`, which are keys of `_LISTS`."""

    lists: list[str]
    limit: int
    match: str = ""
    spared: set[int] = set()  # Redis clients that the node reports
    # By client: the messages and bytes a second that its proxy publishes.
    forwarded: dict[int, tuple[float, float]] = {}


class _Found(msgspec.Struct):
    count: int
    rows: list[_Row]


class _Rated(NamedTuple):
    client: Subscriber
    published: float
    published_bytes: float
    delivered_bytes: float


_Sums = tuple[int, int, int]  # what the rates of `_Rated` are measured from
_SORTS: dict[str, Callable[[_Rated], float]] = {
    "published": lambda rated: rated.published,
    "published_bytes": lambda rated: rated.published_bytes,
    "delivered_bytes": lambda rated: rated.delivered_bytes,
    "unread_bytes": lambda rated: rated.client.unconfirmed_bytes,
}
_LISTS: dict[str, tuple[str, Callable[[_Rated], object]]] = {  # by what each is sorted, and who is in it
    **{sort: (sort, lambda _: True) for sort in _SORTS},
    "late": ("unread_bytes", lambda rated: rated.client.is_late),
    "publishers": ("published_bytes", lambda rated: rated.published),
    "subscribers": ("delivered_bytes", lambda rated: rated.delivered_bytes and rated.client.is_subscriber),
}


class Connected(Protocol):
    """The registry, as these reports need it."""

    @property
    def by_id(self) -> Mapping[int, Any]:
        """The sessions of Redis clients."""

    @property
    def web_clients(self) -> Mapping[str, Subscriber]: ...


class Clients:
    """Makes the reports about a node's clients."""

    def __init__(self, node: Delivery, connected: Connected) -> None:
        self._node = node
        self._backend = node.backend
        self._connected = connected
        # The sums of all clients at one or two earlier times.
        self._marks: list[tuple[float, dict[tuple[int, str], _Sums]]] = []
        self._is_forgetting = False

    def add_reports(self) -> None:
        makers: dict[str, MakeReport] = {
            "clients": self.report_clients,
            "busiest": self.report_busiest,
            "gaps": self.report_gaps,
            "disconnect": self.disconnect,
            "clients here": self._clients_here,
            "disconnect here": self._disconnect_here,
            "listeners here": lambda given: _listeners_here(self._node, name_of_text(given.get("channel", ""))),
        }
        for report_name, make in makers.items():
            self._node.reports.add(report_name, make)

    # --- the reports --------------------------------------------------------------------------------------------------

    def report_clients(self, given: Given) -> Task[dict[str, object]]:
        """Lists the clients of this node and its gateways: returns `count`, and a `ClientReport` each in `clients`.

        `sort`: by which rate, the highest first. `late`: only those that are behind, first the one that has least time
        left. `match`: a part of the name, user or address, or a channel. `limit`: at most so many.
        """
        limit, sort, match = limit_of(given), given.get("sort", "delivered_bytes"), given.get("match", "")
        if sort not in _SORTS:
            raise ValueError(f"sort must be one of {', '.join(_SORTS)}, got {echoed(sort)}")
        if "late" in given:
            [found] = yield from self._find(_Wanted(["late"], ROWS_MAX, match))
            late = [client for client in (yield from self._shown(found.rows)) if client.late is not None]
            count = found.count - (len(found.rows) - len(late))
            return {"count": count, "clients": sorted(late, key=urgency)[:limit]}
        [found] = yield from self._find(_Wanted([sort], limit, match))
        return {"count": found.count, "clients": (yield from self._shown(found.rows[:limit]))}

    def report_busiest(self, given: Given) -> Task[Busiest]:
        """Returns the channels and clients with the most traffic.

        All nodes see the traffic of all channels, but each only its own clients.
        """
        limit = limit_of(given)
        whole, channels = self._node.fanout.traffic.busiest(self._backend.time(), limit)
        publishers, subscribers = yield from self._find(_Wanted(["publishers", "subscribers"], limit))
        return Busiest(
            whole.messages,
            whole.bytes,
            [BusyChannel(text_of(name), traffic.messages, traffic.bytes) for name, traffic in channels],
            (yield from self._shown(publishers.rows[:limit])),
            (yield from self._shown(subscribers.rows[:limit])),
        )

    def disconnect(self, given: Given) -> Task[bool]:
        """Disconnects the client with the given `node` and `id`. True if it was at this node or one of its gateways."""
        if given.get("node") != name_of(self._backend.topology().node):
            return False
        if self._disconnect_here(given):
            return True
        return any(was_there for _, _, was_there in (yield from ask_gateways("disconnect here", given, bool)))

    def _disconnect_here(self, given: Given) -> bool:
        id_ = given.get("id", "")
        client = self._connected.by_id.get(int(id_)) if id_.isdecimal() else self._connected.web_clients.get(id_)
        if client is None or client.is_closed:
            return False
        client.disconnect(CLIENT_KILLED)
        return True

    def report_gaps(self, given: Given) -> list[GapReport]:
        """Returns the last subscribers that came too late for the history, the newest first."""
        now, view, found = self._backend.time(), self._backend.view, []
        for gap in reversed(self._node.counters.gaps):
            rule = view.rules[self._backend.shard_of(gap.channel)].stated(view.rule_of(gap.channel))
            found.append(
                GapReport(round(now - gap.at, 1), text_of(gap.channel), gap.needed_ms / 1000, gap.client, *rule)
            )
        return found

    # --- rates --------------------------------------------------------------------------------------------------------

    def _rated(self) -> Task[list[_Rated]]:
        """Returns each connected client with its rates, measured since an earlier call."""
        now = self._backend.time()
        self._marks = [mark for mark in self._marks if now - mark[0] <= _RATES_S_MAX]
        at, before = next((mark for mark in reversed(self._marks) if now - mark[0] >= _RATES_S_MIN), (now, {}))
        seconds = now - at
        sums: dict[tuple[int, str], _Sums] = {}
        found: list[_Rated] = []
        for client in [*self._connected.by_id.values(), *self._connected.web_clients.values()]:
            if not client.is_closed:
                key = client.id, client.address
                mine = sums[key] = client.published, client.published_bytes, client.taken_bytes
                then = before.get(key, (0, 0, 0))
                rates = [max(0, new - old) / seconds if seconds else 0.0 for new, old in zip(mine, then, strict=True)]
                found.append(_Rated(client, *rates))
            yield 2
        if not self._marks or now - self._marks[-1][0] >= _RATES_S_MIN:
            self._marks = [*self._marks[-1:], (now, sums)]
            self._forget_later()
        return found

    def _forget_later(self) -> None:
        """Sets a timer to drop the traffic totals from which clients' rates are computed, once nobody asks for rates.

        They take memory for each client.
        """
        if not self._is_forgetting:
            self._is_forgetting = True
            self._backend.schedule(self._marks[-1][0] + _RATES_S_MAX, self._forget)

    def _forget(self) -> None:
        self._is_forgetting = False
        if self._marks and self._backend.time() - self._marks[-1][0] >= _RATES_S_MAX:
            self._marks = []
        elif self._marks:
            self._forget_later()

    # --- rows ---------------------------------------------------------------------------------------------------------

    def _find(self, wanted: _Wanted) -> Task[list[_Found]]:
        """Returns the wanted rankings of clients, each merged from the top rows of this node and of its gateways."""
        rated = yield from self._rated()
        proxies = [each for each in self._connected.by_id.values() if each.is_proxy]
        spared, hidden = {it.id for it in proxies if it.is_pinned}, {it for it in proxies if not it.is_pinned}
        forwarded = {
            it.client.id: (it.published, it.published_bytes) for it in rated if it.client in hidden and it.published
        }
        lists = yield from self._lists([each for each in rated if each.client not in hidden], wanted)
        asked = as_given(replace(wanted, spared=spared, forwarded=forwarded))
        for _, gateway, theirs in (yield from ask_gateways("clients here", asked, list[_Found])):
            for found, more in zip(lists, theirs, strict=True):
                found.count += more.count
                found.rows += [_Row(replace(row.client, gateway=gateway), row.lag) for row in more.rows]
                yield len(more.rows)
        for name, found in zip(wanted.lists, lists, strict=True):
            found.rows.sort(key=attrgetter(f"client.{_LISTS[name][0]}"), reverse=True)
        return lists

    def _clients_here(self, given: Given) -> Task[list[_Found]]:
        """Returns the lists of this gateway's clients that its home has asked for."""
        wanted, rated = from_given(given, _Wanted), []
        for each in (yield from self._rated()):
            is_redis = self._connected.by_id.get(each.client.id) is each.client
            if not is_redis or each.client.id not in wanted.spared:
                count, size = wanted.forwarded.get(each.client.id, (0, 0)) if is_redis else (0, 0)
                rated.append(_Rated(each.client, each.published + count, each.published_bytes + size, each[-1]))
            yield 1
        return (yield from self._lists(rated, wanted))

    def _lists(self, rated: list[_Rated], wanted: _Wanted) -> Task[list[_Found]]:
        """Filters and sorts the clients for each wanted list, and returns the first rows of each."""
        if wanted.match:
            rated = [each for each in rated if _matches(each.client, wanted.match)]
        lists = []
        for name in wanted.lists:
            sort, belongs = _LISTS[name]
            some = []
            for each in rated:
                if not each.client.is_closed and belongs(each):
                    some.append((_SORTS[sort](each), each))
                yield 2  # either function may ask the client's socket
            lists.append(found := _Found(len(some), []))
            for _, each in nlargest(wanted.limit, some, key=itemgetter(0)):
                if not each.client.is_closed:
                    found.rows.append(self._row(each))
                yield 20
        return lists

    def _shown(self, rows: list[_Row]) -> Task[list[ClientReport]]:
        """Returns the reports of these rows, completed by how late each client is."""
        found = []
        for row in rows:
            late = row.lag and (yield from fetching(self._node.reads.volume, partial(self._lateness, *row.lag)))
            if late and row.client.late:
                late = replace(late, late_s=max(late.late_s, row.client.late.late_s))
            found.append(replace(row.client, late=late) if late else row.client)
            yield 20
        return found

    def _row(self, rated: _Rated) -> _Row:
        client, party = rated.client, rated.client.party
        library, idle_s = client.manner
        behind_s = client.behind_s
        names = [name for held in client.subscribed.values() for name in islice(held, _CHANNELS_SHOWN)]
        report = ClientReport(
            id=party.shown_id,
            kind="page" if party.is_web_client else "redis",
            name=text_of(client.name),
            user=shown(party.user),
            address=client.address,
            library=library,
            idle_s=int(idle_s),
            subscriptions=sum(map(len, client.subscribed.values())),
            channels=[text_of(name) for name in names[:_CHANNELS_SHOWN]],
            published=round(rated.published, 1),
            published_bytes=round(rated.published_bytes),
            delivered_bytes=round(rated.delivered_bytes),
            unread_bytes=client.unconfirmed_bytes,
            late=Lateness("", round(behind_s, 3), None, 0) if behind_s >= BEHIND_REPORTED_S else None,
        )
        if (catch_up := client.catch_up) is None or (oldest := catch_up.oldest()) is None:
            return _Row(report, None)
        (_, channel, _), after = oldest
        return _Row(report, (channel, after, catch_up.channel_count))

    def _lateness(self, channel: bytes, after: MessageId, channels: int) -> Lateness | None:
        """Returns how far behind a subscriber at this id of the channel is, or None if it is not behind."""
        lag = self._backend.query(self._backend.shard_of(channel), SubscriberLag(channel, after))
        return None if lag is None else Lateness(text_of(channel), *lag, channels)


def listeners_of(node: Delivery, channel: bytes) -> Task[Listeners]:
    """Returns who is subscribed to a channel at this node and its gateways."""
    found = _listeners_here(node, channel)
    for _, gateway, more in (yield from ask_gateways("listeners here", {"channel": text_of(channel)}, Listeners)):
        found.count += more.count
        found.some += [replace(each, gateway=gateway) for each in more.some[: SUBSCRIBERS_SHOWN_MAX - len(found.some)]]
    return found


def _listeners_here(node: Delivery, channel: bytes) -> Listeners:
    found = Listeners()
    for (space, _, pattern), members in node.fanout.receiving([channel]):
        found.count += len(members)
        for it in islice(members, SUBSCRIBERS_SHOWN_MAX - len(found.some)):
            who = it.party.shown_id, text_of(it.name), it.address, shown(it.user)
            found.some.append(Listener(*who, space, None if pattern is None else text_of(pattern), it.is_late))
    return found


def urgency(client: ClientReport) -> tuple[float, float]:
    """Sorts late clients by the time until they lose messages, and then by the age of their oldest unread message."""
    assert client.late is not None
    return inf if client.late.left_s is None else client.late.left_s, -client.late.late_s


def _matches(client: Subscriber, text: str) -> bool:
    """True if the text is a part of the client's name, user, address or id, or one of its subscriptions."""
    if text in f"{text_of(client.name)} {client.user} {client.address} {client.id}":
        return True
    name = name_of_text(text)
    return any(name in held for held in client.subscribed.values())
