"""Tells the other nodes how long this node's clients have waited for each key, for waiter_order.py.

Only waiters that compete for data are reported, namely pops and consumers of a group. Reports travel on the links
between the nodes and never enter the log. A key is reported again only when its waiters change, so idle waiters cause
no traffic. Neither do the workers of a busy queue, because a waiter is reported only after _REPORTED_AFTER_S.

A report contains durations instead of times, and the receiver converts them with its own monotonic clock. The nodes'
clocks therefore need not agree. The time in transit makes a remote waiter seem younger than it is, so two nodes do not
wait for each other.

A node forgets a peer's waiters when their link ends. It then asks at each tick for all of them, until the peer answers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from math import inf
from typing import Annotated, Protocol

import msgspec

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.core.delivery.waiter_order import Group, Starts, WaiterOrder
from riverbus.core.model.levels import ORDERED_WAITERS
from riverbus.core.ports.interfaces import Backend, Cancellable, Links
from riverbus.messages.peer import AskWaiters, Waiters

_REPORTED_AFTER_S = 0.02  # a waiter is reported within twice this time
_PAUSE_S = 0.005  # between two frames, so that a busy queue does not wake the peers for each job
_FRAME_BYTES = 64 * limits.KIB  # the remaining keys follow in the next frame
_KEYS_PER_FRAME = 512

_Waited = Annotated[int, msgspec.Meta(ge=0)]  # in milliseconds
# A key, whether a waiter was served, and for each consumer group or type of pop how long its waiters have waited.
_Row = tuple[bytes, bool, list[tuple[bytes, bool, list[_Waited]]]]  # the second flag is set for a pop
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[_Row]).decode


class ReportedWaiter(Protocol):
    """What a report needs to know about a waiter. Only a waiter with a `group` has the other attributes."""

    group: Group | None
    began: float

    @property
    def is_in_line(self) -> bool: ...


class WaiterReports:
    """Exchanges the waiters of each key with the other nodes. It stays off in a gateway and on a single node."""

    def __init__(
        self, backend: Backend, order: WaiterOrder, waiters_of: Callable[[bytes], Sequence[ReportedWaiter]]
    ) -> None:
        self._backend = backend
        self._order = order
        self._waiters_of = waiters_of
        self.links: Links | None = None
        self.is_on = False
        self._watchers: dict[int, bool] = {}  # the peers that have asked, and whether they have missed a frame
        self._answered: set[int] = set()  # the peers whose waiters this node knows
        self._changed: dict[bytes, None] = {}
        self._served: set[bytes] = set()
        self._forced: set[bytes] = set()  # these are sent even if they have not changed
        self._timer: Cancellable | None = None
        self._timer_at = inf
        self._sent_at = -inf

    # --- local waiters ------------------------------------------------------------------------------------------------

    def on_blocked(self, keys: Iterable[bytes]) -> None:
        self._changed.update(dict.fromkeys(keys))
        if self._timer is None:
            self._send_at(self._backend.time() + _REPORTED_AFTER_S)

    def on_left(self, keys: Iterable[bytes], is_served: bool = False) -> None:
        """Reports promptly that a waiter is no longer in line, because waiters of other nodes may be held for it."""
        for key in keys:
            if key in self._order.own:
                self._changed[key] = None
                if is_served:
                    self._served.add(key)
                self._send_at(max(self._sent_at + _PAUSE_S, self._backend.time()))

    def _send_at(self, at: float) -> None:
        if at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at, self._timer = at, self._backend.schedule(at, self._send)

    def _send(self) -> None:
        """Sends one frame with the keys whose waiters have changed."""
        now = self._backend.time()
        self._timer, self._timer_at = None, inf
        rows: list[_Row] = []
        size = 0
        unfinished = []
        for key in list(islice(self._changed, _KEYS_PER_FRAME)):
            del self._changed[key]
            starts, has_newer = self._starts_of(key, now)
            if has_newer:
                unfinished.append(key)
            if (row := self._maybe_row(key, starts, now)) is not None:
                rows.append(row)
                size += len(key) + sum([len(name) + 5 * len(waited) for name, _, waited in row[2]])
                if size > _FRAME_BYTES:
                    break
        if self._changed:
            self._send_at(now + _PAUSE_S)
        if unfinished:
            self.on_blocked(unfinished)
        if rows:
            self._sent_at = now
            self._broadcast(Waiters(False, _encode(rows)))

    def _starts_of(self, key: bytes, now: float) -> tuple[Starts, bool]:
        """Returns when the key's waiters began, and whether any are too new to be reported."""
        starts: Starts = {}
        has_newer = False
        competing = ((it.group, it.began) for it in self._waiters_of(key) if it.group is not None and it.is_in_line)
        for group, began in islice(competing, limits.WAITERS_REPORTED_MAX):
            if began + _REPORTED_AFTER_S <= now:
                starts.setdefault(group, []).append(began)
            else:
                has_newer = True
        for each in starts.values():
            each.sort()
        return starts, has_newer

    def _maybe_row(self, key: bytes, starts: Starts, now: float) -> _Row | None:
        own = self._order.own
        is_news = starts != own.pop(key, {}) or key in self._forced or key in self._served
        has_served = key in self._served
        self._served.discard(key)
        self._forced.discard(key)
        if starts:
            own[key] = starts
        if not is_news:
            return None
        groups = [
            (name.encode() if isinstance(name, str) else name, isinstance(name, str), _waited_ms(began, now))
            for name, began in starts.items()
        ]
        return key, has_served, groups

    def _broadcast(self, frame: Waiters) -> None:
        assert self.links is not None
        for peer, has_missed in self._watchers.items():
            if has_missed or self._is_congested(peer):
                self._watchers[peer] = True
            else:
                self.links.send(peer, frame)

    def _is_congested(self, peer: int) -> bool:
        return self.links is not None and self.links.backlog_bytes(peer) >= limits.ASK_BACKLOG_BYTES_MAX

    # --- the peers ----------------------------------------------------------------------------------------------------

    def on_tick(self, peers: Sequence[int]) -> bool:
        """Asks the peers whose waiters are unknown, and repeats missed reports. Returns True if reporting begins."""
        was_on = self.is_on
        self.is_on = was_on or (bool(peers) and self._backend.view.level >= ORDERED_WAITERS)
        if self.is_on and self.links is not None:
            for peer in peers:
                if peer not in self._answered and self.links.is_up(peer):
                    self.links.send(peer, AskWaiters())
                if self._watchers.get(peer) and self.links.is_up(peer):
                    self.on_asked(peer)
        return self.is_on and not was_on

    def on_asked(self, peer: int) -> None:
        """Tells a peer to forget this node's waiters, and sends all of them again."""
        if self.links is not None and not self._is_congested(peer):
            self._watchers[peer] = False
            self.links.send(peer, Waiters(True, _encode([])))
            self._forced.update(self._order.own)
            self.on_left(self._order.own)

    def on_waiters(self, peer: int, frame: Waiters) -> None:
        """Stores a peer's report. Raises BadMessage."""
        try:
            rows = _decode(frame.rows)
        except msgspec.DecodeError as error:
            raise BadMessage(f"a damaged report of waiters: {error}") from None
        if frame.is_first:
            self._order.forget(peer)
            self._answered.add(peer)
        now = self._backend.time()
        for key, has_served, groups in rows:
            starts: Starts = {
                name.decode("latin-1") if is_pop else name: sorted([now - ms / 1000 for ms in waited])
                for name, is_pop, waited in groups
            }
            self._order.on_report(peer, key, starts, has_served)

    def on_link_changed(self, peer: int) -> None:
        """Starts over with a peer whose link has ended or begun, because frames may have been lost."""
        if peer in self._watchers:
            self._watchers[peer] = True
        self._answered.discard(peer)
        self._order.forget(peer)


def _waited_ms(starts: Iterable[float], now: float) -> list[int]:
    return [int((now - began) * 1000) for began in starts]
