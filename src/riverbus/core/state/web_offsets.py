"""The places of pages that resume by a name in their address. So any node can go on (core/pusher/resuming.py).

A *mark* has a time for each shard: all events in that shard's log until then have arrived at the page. While a page is
connected, its node says now and then how far all of its pages have come. That takes few writes, but a mark may be some
seconds old: a page that lost its node gets some seconds of events again.

A page that was away for PAGE_AWAY_MS is forgotten. If there are too many, the pages that have been away longest go
first.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus.commands import PageLeft, PageOpen, PagesAt, PagesLost
from riverbus.core.model.presence import Mark, PagePlace
from riverbus.limits import PAGE_AWAY_MS, PAGE_PLACES_MAX, PAGE_SOCKETS_MAX

PAGE_PLACE_COST = 800


class PagePlaces:
    def __init__(self) -> None:
        self.places: dict[bytes, PagePlace] = {}  # the pages that are away are in the order in which they went
        self.away: dict[bytes, None] = {}  # only the pages that are away, in the same order
        self.held: dict[int, dict[bytes, None]] = {}  # by origin
        self.floors: dict[int, tuple[int, Mark]] = {}  # by origin: up to which number, and how far they have come
        self.opened = 0
        self.memory = 0

    def open(self, command: PageOpen, time_ms: int, is_distinct: bool = True) -> PagePlace | None:
        """Notes that a page has connected. It may have been taken for lost with its node, or be reported twice."""
        self._forget_old(time_ms)
        known = self.places.get(command.page)
        mark = command.mark
        sockets: tuple[bytes, ...] = (command.socket,)
        digests: tuple[int, ...] | None = ()
        if known is not None:
            if known.sockets[-1] != command.socket:
                earlier = [each for each in known.sockets if each != command.socket or not is_distinct]
                sockets = (*earlier[1 - PAGE_SOCKETS_MAX :], command.socket)
            elif known.origin:
                return known
            else:
                sockets = known.sockets
            mark, digests = self._place(known)
            self._remove(command.page)
        elif not self._make_room():
            return None
        self.opened += 1
        place = PagePlace(mark, sockets, digests, self.opened, command.origin, 0)
        self._put(command.page, place)
        return place

    def leave(self, command: PageLeft, time_ms: int) -> int:
        """Notes that a page has left. It may have been taken for lost already, though its node was only cut off."""
        self._forget_old(time_ms)
        known = self.places.get(command.page)
        if known is not None and known.sockets[-1] != command.socket:
            return 0
        if known is None:
            if not command.mark or not self._make_room():
                return 0
            known = PagePlace((), (command.socket,), (), 0, 0, 0)
        else:
            self._remove(command.page)
        mark, digests = (command.mark, command.digests) if command.mark else (known.mark, known.digests)
        self._put(command.page, PagePlace(mark, known.sockets, digests, 0, 0, max(time_ms, 1)))
        return 1

    def advance(self, command: PagesAt) -> int:
        if command.origin in self.held:
            self.floors[command.origin] = command.number, command.mark
        return 1

    def lose(self, command: PagesLost, time_ms: int) -> int:
        lost = [page for page in command.pages if page in self.held.get(command.origin, ())]
        for page in lost:
            known = self.places[page]
            mark, digests = self._place(known)
            self._remove(page)
            self._put(page, PagePlace(mark, known.sockets, digests, 0, 0, max(time_ms, 1)))
        return len(lost)

    def _place(self, known: PagePlace) -> tuple[Mark, tuple[int, ...] | None]:
        """Where a page goes on, and the channels that it had."""
        if not known.origin:
            return known.mark, known.digests
        number, floor = self.floors.get(known.origin, (0, ()))
        if known.number > number:
            return known.mark, None
        return tuple([max(one, other) for one, other in zip(known.mark, floor, strict=False)]), None

    def _forget_old(self, time_ms: int) -> None:
        while self.away:
            page = next(iter(self.away))
            if self.places[page].left_ms + PAGE_AWAY_MS > time_ms:
                return
            self._remove(page)

    def _make_room(self) -> bool:
        if len(self.places) >= PAGE_PLACES_MAX and self.away:
            self._remove(next(iter(self.away)))
        return len(self.places) < PAGE_PLACES_MAX

    def _put(self, page: bytes, place: PagePlace) -> None:
        self.places[page] = place
        if place.origin:
            self.held.setdefault(place.origin, {})[page] = None
        else:
            self.away[page] = None
        self.memory += _size(page, place)

    def _remove(self, page: bytes) -> None:
        place = self.places.pop(page)
        self.memory -= _size(page, place)
        if not place.origin:
            del self.away[page]
            return
        del self.held[place.origin][page]
        if not self.held[place.origin]:
            del self.held[place.origin]
            self.floors.pop(place.origin, None)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def frozen_floors(self) -> tuple[tuple[int, int, Mark], ...]:
        return tuple([(origin, *floor) for origin, floor in self.floors.items()])

    def restore(self, opened: int, floors: Iterable[tuple[int, int, Mark]], pages: Iterable[FrozenPage]) -> None:
        """Takes a part from a snapshot, in order. Raises ValueError."""
        for page, place in pages:
            if page in self.places or not place.sockets or bool(place.origin) == bool(place.left_ms):
                raise ValueError(f"the place of page {page!r} is there twice, or says nothing")
            self._put(page, place)
        self.opened = opened
        self.floors = {origin: (number, mark) for origin, number, mark in floors}

    def invariants(self) -> None:
        assert self.memory == sum(_size(page, place) for page, place in self.places.items())
        assert list(self.away) == [page for page, place in self.places.items() if not place.origin]
        held = {(place.origin, page) for page, place in self.places.items() if place.origin}
        assert held == {(origin, page) for origin, pages in self.held.items() for page in pages}
        assert all(self.held.values())
        assert self.floors.keys() <= self.held.keys()
        assert len(self.places) <= PAGE_PLACES_MAX


FrozenPage = tuple[bytes, PagePlace]


def _size(page: bytes, place: PagePlace) -> int:
    names = sum(map(len, place.sockets)) + len(page)
    return PAGE_PLACE_COST + names + 40 * len(place.digests or ()) + 40 * len(place.mark)
