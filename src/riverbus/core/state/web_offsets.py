"""The offsets of web clients that resume by a name in their URL, so any node can resume one (core/pusher/resuming.py).

A *mark* has a time for each shard: the client has received all events in that shard's log until then. While clients are
connected, their node reports one mark for all of them now and then. That takes few writes, but a mark may be some
seconds old: a client that lost its node gets some seconds of events again.

A client that was away for WEB_AWAY_MS is forgotten. If there are too many, those that were away longest go first.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus.commands import WebClientLeft, WebClientOpen, WebClientsAt, WebClientsLost
from riverbus.core.model.presence import Mark, WebOffset
from riverbus.limits import WEB_AWAY_MS, WEB_OFFSETS_MAX, WEB_SOCKETS_MAX

OFFSET_COST = 800


class WebOffsets:
    def __init__(self) -> None:
        self.offsets: dict[bytes, WebOffset] = {}  # the clients that are away are in the order in which they left
        self.away: dict[bytes, None] = {}  # only the clients that are away, in the same order
        self.held: dict[int, dict[bytes, None]] = {}  # by origin
        self.floors: dict[int, tuple[int, Mark]] = {}  # by origin: up to which number, and how far they have come
        self.opened = 0
        self.memory = 0

    def open(self, command: WebClientOpen, time_ms: int, is_distinct: bool = True) -> WebOffset | None:
        """Notes that a client has connected. It may be reported twice, or have been presumed lost with its node."""
        self._forget_old(time_ms)
        known = self.offsets.get(command.web_client)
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
            mark, digests = self._resume_point(known)
            self._remove(command.web_client)
        elif not self._make_room():
            return None
        self.opened += 1
        offset = WebOffset(mark, sockets, digests, self.opened, command.origin, 0)
        self._put(command.web_client, offset)
        return offset

    def leave(self, command: WebClientLeft, time_ms: int) -> int:
        """Notes that a client has left. It may have been presumed lost already, though its node was only cut off."""
        self._forget_old(time_ms)
        known = self.offsets.get(command.web_client)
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
            known = self.offsets[web_client]
            mark, digests = self._resume_point(known)
            self._remove(web_client)
            self._put(web_client, WebOffset(mark, known.sockets, digests, 0, 0, max(time_ms, 1)))
        return len(lost)

    def _resume_point(self, known: WebOffset) -> tuple[Mark, tuple[int, ...] | None]:
        """Where a client resumes, and the channels that it had."""
        if not known.origin:
            return known.mark, known.digests
        number, floor = self.floors.get(known.origin, (0, ()))
        if known.number > number:
            return known.mark, None
        return tuple([max(one, other) for one, other in zip(known.mark, floor, strict=False)]), None

    def _forget_old(self, time_ms: int) -> None:
        while self.away:
            web_client = next(iter(self.away))
            if self.offsets[web_client].left_ms + WEB_AWAY_MS > time_ms:
                return
            self._remove(web_client)

    def _make_room(self) -> bool:
        if len(self.offsets) >= WEB_OFFSETS_MAX and self.away:
            self._remove(next(iter(self.away)))
        return len(self.offsets) < WEB_OFFSETS_MAX

    def _put(self, web_client: bytes, offset: WebOffset) -> None:
        self.offsets[web_client] = offset
        if offset.origin:
            self.held.setdefault(offset.origin, {})[web_client] = None
        else:
            self.away[web_client] = None
        self.memory += _size(web_client, offset)

    def _remove(self, web_client: bytes) -> None:
        offset = self.offsets.pop(web_client)
        self.memory -= _size(web_client, offset)
        if not offset.origin:
            del self.away[web_client]
            return
        del self.held[offset.origin][web_client]
        if not self.held[offset.origin]:
            del self.held[offset.origin]
            self.floors.pop(offset.origin, None)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def restore(
        self, opened: int, floors: Iterable[tuple[int, int, Mark]], web_clients: Iterable[FrozenOffset]
    ) -> None:
        """Takes a part from a snapshot, in order. Raises ValueError."""
        for web_client, offset in web_clients:
            if web_client in self.offsets or not offset.sockets or bool(offset.origin) == bool(offset.left_ms):
                raise ValueError(f"the offset of web client {web_client!r} is there twice, or is invalid")
            self._put(web_client, offset)
        self.opened = opened
        self.floors = {origin: (number, mark) for origin, number, mark in floors}

    def invariants(self) -> None:
        assert self.memory == sum(_size(web_client, offset) for web_client, offset in self.offsets.items())
        assert list(self.away) == [web_client for web_client, offset in self.offsets.items() if not offset.origin]
        held = {(offset.origin, web_client) for web_client, offset in self.offsets.items() if offset.origin}
        assert held == {(origin, web_client) for origin, web_clients in self.held.items() for web_client in web_clients}
        assert all(self.held.values())
        assert self.floors.keys() <= self.held.keys()
        assert len(self.offsets) <= WEB_OFFSETS_MAX


FrozenOffset = tuple[bytes, WebOffset]


def _size(web_client: bytes, offset: WebOffset) -> int:
    names = sum(map(len, offset.sockets)) + len(web_client)
    return OFFSET_COST + names + 40 * len(offset.digests or ()) + 40 * len(offset.mark)
