"""The places of pages that resume by a name in their address. So any node can go on (core/pusher/resuming.py).

A *mark* has a time for each shard: all events in that shard's log until then have arrived at the page. While a page is
connected, its node says now and then how far all of its pages have come. That takes few writes, but a mark may be some
seconds old: a page that lost its node gets some seconds of events again.

A page that was away for WEB_AWAY_MS is forgotten. If there are too many, the pages that have been away longest go
first.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus.commands import WebClientLeft, WebClientOpen, WebClientsAt, WebClientsLost
from riverbus.core.model.presence import Mark, WebOffset
from riverbus.limits import WEB_AWAY_MS, WEB_OFFSETS_MAX, WEB_SOCKETS_MAX

OFFSET_COST = 800


class WebOffsets:
    def __init__(self) -> None:
        self.places: dict[bytes, WebOffset] = {}  # the pages that are away are in the order in which they went
        self.away: dict[bytes, None] = {}  # only the pages that are away, in the same order
        self.held: dict[int, dict[bytes, None]] = {}  # by origin
        self.floors: dict[int, tuple[int, Mark]] = {}  # by origin: up to which number, and how far they have come
        self.opened = 0
        self.memory = 0

    def open(self, command: WebClientOpen, time_ms: int, is_distinct: bool = True) -> WebOffset | None:
        """Notes that a page has connected. It may have been taken for lost with its node, or be reported twice."""
        self._forget_old(time_ms)
        known = self.places.get(command.web_client)
        mark = command.mark
        sockets: tuple[bytes, ...] = (command.socket,)
        digests: tuple[int, ...] | None = ()
        if known is not None:
            if known.sockets[-1] != command.socket:
                earlier = [each for each in known.sockets if each != command.socket or not is_distinct]
                sockets = (*earlier[1 - WEB_SOCKETS_MAX :], command.socket)
            elif known.origin:
                return known
            else:
                sockets = known.sockets
            mark, digests = self._place(known)
            self._remove(command.web_client)
        elif not self._make_room():
            return None
        self.opened += 1
        place = WebOffset(mark, sockets, digests, self.opened, command.origin, 0)
        self._put(command.web_client, place)
        return place

    def leave(self, command: WebClientLeft, time_ms: int) -> int:
        """Notes that a page has left. It may have been taken for lost already, though its node was only cut off."""
        self._forget_old(time_ms)
        known = self.places.get(command.web_client)
        if known is not None and known.sockets[-1] != command.socket:
            return 0
        if known is None:
            if not command.mark or not self._make_room():
                return 0
            known = WebOffset((), (command.socket,), (), 0, 0, 0)
        else:
            self._remove(command.web_client)
        mark, digests = (command.mark, command.digests) if command.mark else (known.mark, known.digests)
        self._put(command.web_client, WebOffset(mark, known.sockets, digests, 0, 0, max(time_ms, 1)))
        return 1

    def advance(self, command: WebClientsAt) -> int:
        if command.origin in self.held:
            self.floors[command.origin] = command.number, command.mark
        return 1

    def lose(self, command: WebClientsLost, time_ms: int) -> int:
        lost = [web_client for web_client in command.web_clients if web_client in self.held.get(command.origin, ())]
        for web_client in lost:
            known = self.places[web_client]
            mark, digests = self._place(known)
            self._remove(web_client)
            self._put(web_client, WebOffset(mark, known.sockets, digests, 0, 0, max(time_ms, 1)))
        return len(lost)

    def _place(self, known: WebOffset) -> tuple[Mark, tuple[int, ...] | None]:
        """Where a page goes on, and the channels that it had."""
        if not known.origin:
            return known.mark, known.digests
        number, floor = self.floors.get(known.origin, (0, ()))
        if known.number > number:
            return known.mark, None
        return tuple([max(one, other) for one, other in zip(known.mark, floor, strict=False)]), None

    def _forget_old(self, time_ms: int) -> None:
        while self.away:
            web_client = next(iter(self.away))
            if self.places[web_client].left_ms + WEB_AWAY_MS > time_ms:
                return
            self._remove(web_client)

    def _make_room(self) -> bool:
        if len(self.places) >= WEB_OFFSETS_MAX and self.away:
            self._remove(next(iter(self.away)))
        return len(self.places) < WEB_OFFSETS_MAX

    def _put(self, web_client: bytes, place: WebOffset) -> None:
        self.places[web_client] = place
        if place.origin:
            self.held.setdefault(place.origin, {})[web_client] = None
        else:
            self.away[web_client] = None
        self.memory += _size(web_client, place)

    def _remove(self, web_client: bytes) -> None:
        place = self.places.pop(web_client)
        self.memory -= _size(web_client, place)
        if not place.origin:
            del self.away[web_client]
            return
        del self.held[place.origin][web_client]
        if not self.held[place.origin]:
            del self.held[place.origin]
            self.floors.pop(place.origin, None)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def frozen_floors(self) -> tuple[tuple[int, int, Mark], ...]:
        return tuple([(origin, *floor) for origin, floor in self.floors.items()])

    def restore(
        self, opened: int, floors: Iterable[tuple[int, int, Mark]], web_clients: Iterable[FrozenOffset]
    ) -> None:
        """Takes a part from a snapshot, in order. Raises ValueError."""
        for web_client, place in web_clients:
            if web_client in self.places or not place.sockets or bool(place.origin) == bool(place.left_ms):
                raise ValueError(f"the place of page {web_client!r} is there twice, or says nothing")
            self._put(web_client, place)
        self.opened = opened
        self.floors = {origin: (number, mark) for origin, number, mark in floors}

    def invariants(self) -> None:
        assert self.memory == sum(_size(web_client, place) for web_client, place in self.places.items())
        assert list(self.away) == [web_client for web_client, place in self.places.items() if not place.origin]
        held = {(place.origin, web_client) for web_client, place in self.places.items() if place.origin}
        assert held == {(origin, web_client) for origin, web_clients in self.held.items() for web_client in web_clients}
        assert all(self.held.values())
        assert self.floors.keys() <= self.held.keys()
        assert len(self.places) <= WEB_OFFSETS_MAX


FrozenOffset = tuple[bytes, WebOffset]


def _size(web_client: bytes, place: WebOffset) -> int:
    names = sum(map(len, place.sockets)) + len(web_client)
    return OFFSET_COST + names + 40 * len(place.digests or ()) + 40 * len(place.mark)
