"""Reports on a node's clients: who they are, how much they send and get, and how far behind slow ones are.

Nothing is counted for this but sums that each connection has. Rates are measured from one question to the next, over a
second or more. So you have to ask twice to get rates: in the first answer they are 0.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from heapq import nlargest
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from riverbus.core.cold_reads import fetching
from riverbus.core.delivery.topics import Given, limit_of, name_of_text, shown, text_of
from riverbus.core.queries import SubscriberLag
from riverbus.core.steps import Task

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Delivery, Subscriber

_RATES_S_MIN, _RATES_S_MAX = 1.0, 60.0  # the shortest and the longest time over which rates are measured
_CHANNELS_SHOWN = 5


class Lateness(msgspec.Struct, frozen=True):
    """How far a subscriber is behind, in the channel where it is furthest behind."""

    channel: str
    late_s: float  # the age of the first message that it has not got
    left_s: float | None  # in so many seconds it begins to lose messages, if it reads none. None: never
    channels: int  # the number of channels in which it is behind


class ClientTold(msgspec.Struct, frozen=True):
    """Rates are amounts a second. What a client gets includes replies."""

    id: str  # the id for CLIENT KILL ID; for a page, its socket id
    kind: str  # redis or page
    name: str
    user: str  # for a page, its app
    address: str
    library: str
    idle_s: int
    subscriptions: int
    channels: list[str]  # some of them
    published: float  # messages
    published_bytes: float
    delivered_bytes: float
    unread_bytes: int
    late: Lateness | None


class BusyChannel(msgspec.Struct, frozen=True):
    channel: str
    messages: float
    bytes: float


class Busiest(msgspec.Struct, frozen=True):
    """`messages` and `bytes` are those of all channels in a second."""

    messages: float
    bytes: float
    channels: list[BusyChannel]
    publishers: list[ClientTold]
    subscribers: list[ClientTold]


class GapTold(msgspec.Struct, frozen=True):
    """A subscriber was told of a gap: messages were gone before it had got them."""

    ago_s: float
    channel: str
    needed_s: float  # with so long a history it would have missed nothing
    client: str


class _Sums(NamedTuple):
    published: int
    published_bytes: int
    delivered_bytes: int


class _Rated(NamedTuple):
    client: Subscriber
    published: float
    published_bytes: float
    delivered_bytes: float


_NONE = _Sums(0, 0, 0)
_SORTS: dict[str, Callable[[_Rated], float]] = {
    "published": lambda rated: rated.published,
    "published_bytes": lambda rated: rated.published_bytes,
    "delivered_bytes": lambda rated: rated.delivered_bytes,
    "unread_bytes": lambda rated: rated.client.output.unsent_bytes(),
}


class Clients:
    def __init__(self, node: Delivery, clients: Callable[[], list[Subscriber]]) -> None:
        self._node = node
        self._backend = node.backend
        self._clients = clients
        # The sums of all clients at one or two earlier times.
        self._marks: list[tuple[float, dict[tuple[int, str], _Sums]]] = []
        self._is_forgetting = False

    # --- the topics ---------------------------------------------------------------------------------------------------

    def tell(self, given: Given) -> Task[dict[str, object]]:
        """The topic `clients`: `count`, and `clients`, a list of `ClientTold`.

        `sort`: by which rate, the highest first. `late`: only those that are behind, first the one that has least time
        left. `match`: a part of the name, user or address, or a channel. `limit`: at most so many.
        """
        limit, sort = limit_of(given), given.get("sort", "delivered_bytes")
        if sort not in _SORTS:
            raise ValueError(f"sort is one of {', '.join(_SORTS)}")
        rated = yield from self._rated()
        if match := given.get("match"):
            rated = [each for each in rated if _matches(each.client, match)]
        if "late" in given:
            rated = [each for each in rated if each.client.catch_up is not None and each.client.catch_up.has_work]
            found = yield from self._shown(rated)
            found = [client for client in found if client.late is not None]
            found.sort(key=_left_s)
            return {"count": len(found), "clients": found[:limit]}
        return {"count": len(rated), "clients": (yield from self._shown(nlargest(limit, rated, key=_SORTS[sort])))}

    def tell_busiest(self, given: Given) -> Task[Busiest]:
        """The topic `busiest`. All nodes see the traffic of all channels, but each only its own clients."""
        limit = limit_of(given)
        whole, channels = self._node.fanout.traffic.busiest(self._backend.time(), limit)
        rated = yield from self._rated()
        publishers = nlargest(limit, [each for each in rated if each.published], key=_SORTS["published_bytes"])
        subscribers = [each for each in rated if each.delivered_bytes and each.client.is_subscriber]
        return Busiest(
            whole.messages,
            whole.bytes,
            [BusyChannel(text_of(name), traffic.messages, traffic.bytes) for name, traffic in channels],
            (yield from self._shown(publishers)),
            (yield from self._shown(nlargest(limit, subscribers, key=_SORTS["delivered_bytes"]))),
        )

    def tell_gaps(self, given: Given) -> list[GapTold]:
        """The topic `gaps`: the last subscribers that came too late for the history, the newest first."""
        now = self._backend.time()
        return [
            GapTold(round(now - gap.at, 1), text_of(gap.channel), gap.needed_ms / 1000, gap.client)
            for gap in reversed(self._node.counters.gaps)
        ]

    # --- rates --------------------------------------------------------------------------------------------------------

    def _rated(self) -> Task[list[_Rated]]:
        now = self._backend.time()
        self._marks = [mark for mark in self._marks if now - mark[0] <= _RATES_S_MAX]
        at, before = next((mark for mark in reversed(self._marks) if now - mark[0] >= _RATES_S_MIN), (now, {}))
        seconds = now - at
        sums: dict[tuple[int, str], _Sums] = {}
        found: list[_Rated] = []
        for client in self._clients():
            if not client.is_closed:
                key = client.id, client.address
                mine = sums[key] = _Sums(client.published, client.published_bytes, client.taken_bytes)
                then = before.get(key, _NONE)
                rates = [(new - old) / seconds if seconds else 0.0 for new, old in zip(mine, then, strict=True)]
                found.append(_Rated(client, *rates))
            yield 2
        if not self._marks or now - self._marks[-1][0] >= _RATES_S_MIN:
            self._marks = [*self._marks[-1:], (now, sums)]
            self._forget_later()
        return found

    def _forget_later(self) -> None:
        """Forgets the sums once nobody asks any more, because they take memory for each client."""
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

    def _shown(self, rated: list[_Rated]) -> Task[list[ClientTold]]:
        found = []
        for each in rated:
            if row := (yield from fetching(self._node.reads.volume, partial(self._row, each))):
                found.append(row)
            yield 40
        return found

    def _row(self, rated: _Rated) -> ClientTold | None:
        if rated.client.is_closed:
            return None
        client, party = rated.client, rated.client.party
        library, idle_s = client.manner
        names = [name for held in client.subscribed.values() for name in islice(held, _CHANNELS_SHOWN)]
        return ClientTold(
            id=party.shown_id,
            kind="page" if party.is_page else "redis",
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
            unread_bytes=client.output.unsent_bytes(),
            late=self._lateness(client),
        )

    def _lateness(self, client: Subscriber) -> Lateness | None:
        """None for one that is not behind."""
        catch_up = client.catch_up
        if catch_up is None or (oldest := catch_up.oldest()) is None:
            return None
        (_, channel, _), after = oldest
        lag = self._backend.query(self._backend.shard_of(channel), SubscriberLag(channel, after))
        return None if lag is None else Lateness(text_of(channel), *lag, catch_up.channel_count)


def _left_s(client: ClientTold) -> float:
    return float("inf") if client.late is None or client.late.left_s is None else client.late.left_s


def _matches(client: Subscriber, text: str) -> bool:
    if text in f"{text_of(client.name)} {client.user} {client.address} {client.id}":
        return True
    name = name_of_text(text)
    return any(name in held for held in client.subscribed.values())
