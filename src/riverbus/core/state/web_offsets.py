"""Stores the offsets of Pusher clients that resume by a name in their URL, so that they can resume at any node.

A client's position is a *mark*, which contains one timestamp per shard: the client has received every event in that
shard's log up to the timestamp. A node periodically reports a single mark for all of its connected clients. This needs
few writes, but a mark can be several seconds old, so a client whose node fails receives several seconds of events
again. core/pusher/resuming.py implements the resumption.

An offset expires when its client has been disconnected for WEB_AWAY_MS. Since format version SCALED_TABLES, each write
frees only a few expired offsets, and the remaining expired offsets are treated as missing.

The table is full when the offsets fill their `budget` in bytes and number at least WEB_OFFSETS_MIN. The clients that
have been disconnected longest are then evicted first. With several apps, a full table still takes the offsets of an app
that is within its share (table_shares.py), and any other app evicts only its own offsets. The parameter `shared` is the
memory from which shares are computed, if that is more than `budget`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import WebClientAdmitted, WebClientLeft, WebClientOpen, WebClientsAt, WebClientsLost
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import DISTINCT_SOCKETS, KNOWN_SOCKETS, LEVEL, SCALED_TABLES, TENANTS
from riverbus.core.model.ordered import OrderedTable, SortedKeys
from riverbus.core.model.presence import AdmittedOffset, Mark, WebOffset
from riverbus.core.model.shares import EvictionOrder, Shares
from riverbus.core.state.table_shares import MOVED_ROW_US, NO_OWNERS, Handover
from riverbus.limits import WEB_AWAY_MS, WEB_SOCKETS_MAX

OFFSET_COST = 800
FREED_PER_MARK = 16  # forgotten offsets. One entry may have the marks of many gateways


class WebOffsets:
    """Where each resumable web client stands, whether it is connected or away."""

    def __init__(self) -> None:
        self.offsets: OrderedTable[bytes, WebOffset] = OrderedTable(bytes, AdmittedOffset)  # ordered by last change
        self.away = SortedKeys(bytes)  # only the clients that are away, in the same order
        self.held: dict[int, SortedKeys[bytes]] = {}  # by origin
        self.floors: dict[int, tuple[int, Mark]] = {}  # by origin: up to which number, and how far they have come
        self.opened = 0
        self.memory = 0
        self._owners = NO_OWNERS
        self._shares = Shares()
        self._away_by_app = EvictionOrder()
        self.dropped = 0  # offsets that were refused or evicted; not replicated, like the next two
        self._changes = 0
        self._due_ms = 0  # the first client in `away` is not forgotten before this time

    @property
    def away_memory(self) -> int:
        return self._away_by_app.memory

    def open(
        self, command: WebClientOpen, time_ms: int, level: int = LEVEL, budget: int = 0, shared: int = 0
    ) -> WebOffset | None:
        """Notes that a client has connected. It may be reported twice, or have been presumed lost with its node."""
        known = self._take(command.web_client, time_ms, level)
        mark = command.mark
        sockets: tuple[bytes, ...] = (command.socket,)
        digests: tuple[int, ...] | None = ()
        if known is not None:
            if known.sockets[-1] != command.socket:
                earlier = [each for each in known.sockets if each != command.socket or level < DISTINCT_SOCKETS]
                sockets = (*earlier[1 - WEB_SOCKETS_MAX :], command.socket)
            elif known.origin:
                return known.with_admissions(known.admissions)
            else:
                sockets = known.sockets
            mark, digests = self._resume_point(known)
            self._release(command.web_client, known)
        elif not self._make_room(command.web_client, time_ms, level, budget, shared):
            return None
        self.opened += 1
        offset = WebOffset(mark, sockets, digests, self.opened, command.origin, 0)
        offset = offset if known is None else offset.with_admissions(known.admissions)
        self._put(command.web_client, offset)
        return offset

    def leave(self, command: WebClientLeft, time_ms: int, level: int, budget: int, shared: int = 0) -> int:
        """Notes that a client has left. It may have been presumed lost already, though its node was only cut off."""
        known = self._take(command.web_client, time_ms, level)
        if known is None:
            if not command.mark or not self._make_room(command.web_client, time_ms, level, budget, shared):
                return 0
            offset = WebOffset((), (command.socket,), (), 0, 0, 0)
        else:
            offset = known if command.mark or level < KNOWN_SOCKETS else _without_socket(known, command.socket)
            if known.sockets[-1] != command.socket:
                if offset != known:
                    self._replace(command.web_client, known, offset)
                return 0
            self._release(command.web_client, known)
        mark, digests = (command.mark, command.digests) if command.mark else (offset.mark, offset.digests)
        self._put(command.web_client, _away(offset, mark, digests, time_ms))
        return 1

    def admit(self, command: WebClientAdmitted) -> int:
        """Stores a client's admissions, unless the client has connected again since."""
        known = self.offsets.find(command.web_client)
        if known is None or known.sockets[-1] != command.socket:
            return 0
        self._replace(command.web_client, known, known.with_admissions(command.admissions))
        return 1

    def advance(self, command: WebClientsAt, time_ms: int, level: int) -> int:
        """Stores up to which time all web clients of one origin have received events, so they can resume there."""
        if level >= SCALED_TABLES:
            self._forget_old(time_ms, FREED_PER_MARK)
        if command.origin in self.held:
            self.floors[command.origin] = command.number, command.mark
        return 1

    def lose(self, command: WebClientsLost, time_ms: int) -> int:
        """Marks these web clients of a failed origin as disconnected, keeping their offsets. Returns how many."""
        lost = [web_client for web_client in command.web_clients if web_client in self.held.get(command.origin, ())]
        for web_client in lost:
            known = self.offsets[web_client]
            mark, digests = self._resume_point(known)
            self._release(web_client, known)
            self._put(web_client, _away(known, mark, digests, time_ms))
        return len(lost)

    def _resume_point(self, known: WebOffset) -> tuple[Mark, tuple[int, ...] | None]:
        """Returns where a client resumes, and the channels that it had."""
        if not known.origin:
            return known.mark, known.digests
        number, floor = self.floors.get(known.origin, (0, ()))
        if known.number > number:
            return known.mark, None
        return tuple([max(one, other) for one, other in zip(known.mark, floor, strict=False)]), None

    def _take(self, web_client: bytes, time_ms: int, level: int) -> WebOffset | None:
        """Returns a client's offset for a write, after freeing forgotten ones."""
        self._forget_old(time_ms, limits.EXPIRED_PER_WRITE if level >= SCALED_TABLES else len(self.away))
        known = self.offsets.find(web_client)
        if known is not None and _is_forgotten(known, time_ms):
            self._remove(web_client, known)
            return None
        return known

    def _forget_old(self, time_ms: int, most: int) -> None:
        """Frees up to `most` offsets of clients that have been away for too long."""
        if time_ms < self._due_ms:
            return
        for _ in range(min(most, len(self.away))):
            web_client = self.away.first()
            offset = self.offsets[web_client]
            if not _is_forgotten(offset, time_ms):
                self._due_ms = offset.left_ms + WEB_AWAY_MS
                return
            self._remove(web_client, offset)

    def _make_room(self, newcomer: bytes, time_ms: int, level: int, budget: int, shared: int) -> bool:
        """Evicts an offset if the table is full. False if that is impossible, because the clients are connected."""
        if len(self.offsets) < limits.WEB_OFFSETS_MIN or self.memory < budget:
            return True
        web_client = self.away.first() if self.away else None
        # From TENANTS on, the app that has filled the table does not inherit the room of another app's old offset.
        takes_oldest = level < TENANTS and web_client is not None and _is_forgotten(self.offsets[web_client], time_ms)
        if self._owners.have_shares(level) and not takes_oldest:
            app = self._owners.of(newcomer)
            capacity = max(budget, shared, self.memory * limits.WEB_OFFSETS_MIN // max(1, len(self.offsets)))
            if self._owners.may_exceed(level, self._shares.held_by(app), self.memory, capacity):
                return True
            web_client = self._longest_away(app)
        if web_client is None:
            self.dropped += 1
            return False
        offset = self.offsets[web_client]
        self.dropped += not _is_forgotten(offset, time_ms)
        self._remove(web_client, offset)
        return True

    def _longest_away(self, app: str) -> bytes | None:
        if (number := self._away_by_app.oldest_of(app)) is None:
            return None
        rank = self.away.count_up_to(number - 1)
        return self.away.between(rank, rank + 1)[0]

    def _put(self, web_client: bytes, offset: WebOffset) -> None:
        """Stores an offset. The client's last one must have been released."""
        self._changes += 1
        self.offsets.put(web_client, offset, self._changes)
        if offset.origin and offset.origin not in self.held:
            self.held[offset.origin] = SortedKeys(bytes)
        group = self.held[offset.origin] if offset.origin else self.away
        group.put(web_client, self._changes)
        self._charge(self._owners.of(web_client), web_client, offset, self._changes)

    def _charge(self, app: str, web_client: bytes, offset: WebOffset, number: int) -> None:
        size = _size(web_client, offset)
        self.memory += size
        self._shares.add(app, size)
        if not offset.origin:
            self._away_by_app.add(app, range(number, number + 1), size)

    def _discharge(self, app: str, web_client: bytes, offset: WebOffset) -> None:
        size = _size(web_client, offset)
        self.memory -= size
        self._shares.add(app, -size)
        if not offset.origin:
            number = self.away[web_client]
            self._away_by_app.remove(app, range(number, number + 1), size)

    def memory_of(self, app_id: str) -> int:
        return self._shares.held_by(app_id)

    def hand_over(self, handover: Handover) -> Task[None]:
        """Charges the offsets to their new owners."""
        order, step = self.offsets.order, limits.TABLE_ROWS_PER_STEP
        for start in range(0, len(order), step) if handover.concerns(self.memory_of) else ():
            for web_client in filter(handover.moves, order.between(start, start + step)):
                offset = self.offsets[web_client]
                self._discharge(handover.before.of(web_client), web_client, offset)
                self._charge(handover.after.of(web_client), web_client, offset, order[web_client])
                yield MOVED_ROW_US
            yield step
        self._owners = handover.after

    def _replace(self, web_client: bytes, known: WebOffset, offset: WebOffset) -> None:
        """Stores a changed offset of a client that stays at its origin, or stays away."""
        floor = self.floors.get(known.origin)
        self._release(web_client, known)
        self._put(web_client, offset)
        if floor is not None:  # releasing the origin's only client has dropped it
            self.floors[known.origin] = floor

    def _remove(self, web_client: bytes, offset: WebOffset) -> None:
        self.offsets.remove(web_client)
        self._release(web_client, offset)

    def _release(self, web_client: bytes, offset: WebOffset) -> None:
        """Takes an offset out of the indexes and the memory counts, but leaves it in `offsets`."""
        self._discharge(self._owners.of(web_client), web_client, offset)
        if not offset.origin:
            self.away.discard(web_client)
            self._due_ms = 0  # the next in order may have left earlier, if `_replace` has moved it
            return
        self.held[offset.origin].discard(web_client)
        if not self.held[offset.origin]:
            del self.held[offset.origin]
            self.floors.pop(offset.origin, None)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def frozen(self) -> Iterator[tuple[bytes, WebOffset]]:
        """Returns all offsets as they are now, in order. The table may change while they are read."""
        return ((name, each.with_admissions(each.admissions)) for name, each in self.offsets.frozen().items())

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
        assert self.memory == self._shares.total
        assert self._shares.matches((self._owners.of(name), _size(name, each)) for name, each in self.offsets.items())
        assert list(self.away) == [web_client for web_client, offset in self.offsets.items() if not offset.origin]
        held = {(offset.origin, web_client) for web_client, offset in self.offsets.items() if offset.origin}
        assert held == {(origin, web_client) for origin, web_clients in self.held.items() for web_client in web_clients}
        assert all(self.held.values())
        assert self.floors.keys() <= self.held.keys()


FrozenOffset = tuple[bytes, AdmittedOffset]


def _away(known: WebOffset, mark: Mark, digests: tuple[int, ...] | None, time_ms: int) -> WebOffset:
    return WebOffset(mark, known.sockets, digests, 0, 0, max(time_ms, 1)).with_admissions(known.admissions)


def _without_socket(known: WebOffset, socket: bytes) -> WebOffset:
    """Drops the socket ID of a failed connection attempt, so that it displaces none that an event may exclude."""
    return replace(known, sockets=tuple([each for each in known.sockets if each != socket]) or known.sockets)


def _is_forgotten(offset: WebOffset, time_ms: int) -> bool:
    return not offset.origin and offset.left_ms + WEB_AWAY_MS <= time_ms


def _size(web_client: bytes, offset: WebOffset) -> int:
    names = sum(map(len, offset.sockets)) + len(web_client) + len(offset.admissions)
    return OFFSET_COST + names + 40 * len(offset.digests or ()) + 40 * len(offset.mark)
