"""Exchanges subscriber counts between nodes, so that PUBLISH can report the receivers in the whole cluster.

A node (the watcher) sends `WatchCounts` to each peer, and a peer sends counts only to its watchers. From then on, the
peer pushes the counts of the channels and patterns that changed in each event loop iteration. It pushes them before it
confirms the subscriptions to its clients.

Each push wakes every watcher, and a busy site has thousands of subscriptions per second. Changes by web clients
therefore cause at most one push per COUNTS_PAUSE_S.

The peer also answers each `WatchCounts` with the next piece of its full table, so the watcher controls the pace of a
resync. Pieces and pushed changes may safely interleave, because counts are absolute values that are read at the moment
of sending.

Frames are numbered so that the watcher can detect a loss. After a gap or a damaged frame, the watcher keeps its current
counts and requests a resync. The watcher also repeats `WatchCounts` once a second, and the number of the empty answer
reveals whether the last frame was lost.

Nothing is queued for a congested link. The peer forgets the watcher instead, and starts a resync when the watcher's
next `WatchCounts` arrives.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.core.consensus.members import Members
from riverbus.core.delivery.fanout import Fanout
from riverbus.core.delivery.remote import Count, cost_of
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.loop.timers import Timers
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import Piece, SubscriberCounts, Watch, WatchCounts

_Space = Literal["channel", "pattern", "shard", "bus"]
_Subscribers = Annotated[int, msgspec.Meta(ge=0, lt=2**32)]
_decoder: msgspec.msgpack.Decoder[list[Count]] = msgspec.msgpack.Decoder(list[tuple[_Space, bytes, _Subscribers]])


class CountSender:
    """Sends this node's subscriber counts to the peers that watch them."""

    def __init__(self, links: Links, fanout: Fanout) -> None:
        self._links = links
        self._fanout = fanout
        self._watchers: dict[int, Iterator[tuple[str, bytes]]] = {}  # by peer: what is left of its resync
        self._sent = Counter[int]()  # by peer; a resync goes on counting, or it could hide a gap
        self._paused_until = 0.0
        self._is_waiting = False  # for the end of that pause

    def on_watch(self, peer: int, watch: WatchCounts) -> None:
        """Sends a peer the next piece of this node's subscriber counts, or stops sending them if it asks for that."""
        self.flush()
        if watch.mode == Watch.STOP:
            self.forget(peer)
            return
        if self._is_congested(peer):
            return
        is_first = watch.mode == Watch.RESYNC or peer not in self._watchers
        if is_first:
            self._watchers[peer] = self._fanout.subscribed()
            self._fanout.changed = {}
        counts, has_more = self._take(self._watchers[peer])
        self._send(peer, (Piece.FIRST if is_first else 0) | (Piece.MORE if has_more else Piece.LAST), counts)

    def end_turn(self, timers: Timers) -> None:
        """Sends the changed counts, unless they can wait for the end of the current pause."""
        if self._fanout.is_change_urgent or timers.now >= self._paused_until:
            self._paused_until = timers.now + limits.COUNTS_PAUSE_S
            self.flush()
        elif not self._is_waiting:
            self._is_waiting = True
            timers.schedule(self._paused_until, self._on_pause_over)

    def _on_pause_over(self) -> None:
        self._is_waiting = False  # the timer's turn ends with a call of `end_turn`

    def flush(self) -> None:
        """Sends the changed subscriber counts of channels and patterns to the peers that watch them."""
        if not self._fanout.changed:
            return
        changed = iter(self._fanout.changed)
        self._fanout.changed, self._fanout.is_change_urgent = {}, False
        for peer in list(filter(self._is_congested, self._watchers)):
            self.forget(peer)
        has_more = bool(self._watchers)
        while has_more:
            counts, has_more = self._take(changed)
            for peer in self._watchers:
                self._send(peer, 0, counts)

    def forget(self, peer: int) -> None:
        self._watchers.pop(peer, None)
        if not self._watchers:
            self._fanout.changed = None

    def _is_congested(self, peer: int) -> bool:
        return self._links.backlog_bytes(peer) >= limits.ASK_BACKLOG_BYTES_MAX

    def _take(self, names: Iterator[tuple[str, bytes]]) -> tuple[bytes, bool]:
        """Encodes the subscriber counts of as many names as fill a frame. Also returns whether it is full."""
        counts = []
        room = limits.COUNTS_FRAME_COST
        for space, name in names:
            counts.append((space, name, self._fanout.count_in(space, name)))
            room -= cost_of(space, name)
            if room <= 0:
                break
        return msgspec.msgpack.encode(counts), room <= 0

    def _send(self, peer: int, piece: int, counts: bytes) -> None:
        self._sent[peer] += 1
        self._links.send(peer, SubscriberCounts(self._sent[peer], piece, sum(self._fanout.sizes().values()), counts))


@dataclass
class _Watched:
    """The state of this node's watch of one peer."""

    next_seq: int | None = None  # None: only the first piece of a resync is accepted
    ask_at: float = 0.0
    refill_at: float = 0.0  # no resync for names that were left out begins before this time
    left_out_cost: int = 0  # of the last name that did not fit; 0 if none is missing


class CountWatcher:
    """Keeps `Fanout.remote` current."""

    def __init__(self, links: Links, members: Members, registry: Delivery) -> None:
        self.is_on = True  # False: PUBLISH counts only this node's subscribers
        self._links = links
        self._members = members
        self._registry = registry
        self._remote = registry.fanout.remote
        self._watched: dict[int, _Watched] = {}

    def poll(self) -> None:
        """Asks linked peers for their subscriber counts when that is due, and stops watching the other peers.

        Call it at each tick, and when a link has come up or the membership has changed.
        """
        wanted = list(filter(self._links.is_up, self._members.peers)) if self.is_on else []
        for peer in [peer for peer in self._watched if peer not in wanted]:
            self.forget(peer)
        for peer in wanted:
            if peer not in self._watched:
                self._watched[peer] = _Watched()
                self._ask(peer)
            elif self._watched[peer].ask_at <= self._registry.backend.time():
                self._ask(peer)
            elif peer not in self._remote.tables:  # a starting node drops what it gets
                self._links.send(peer, WatchCounts(Watch.CONTINUE))

    def forget(self, peer: int) -> None:
        self._watched.pop(peer, None)
        self._drop(peer)

    def on_counts(self, peer: int, frame: SubscriberCounts) -> None:
        """Stores a peer's subscriber counts, and asks for more. A lost frame leads to a resync. Raises BadMessage."""
        if (watched := self._watched.get(peer)) is None:
            self._links.send(peer, WatchCounts(Watch.STOP))
            return
        expected, watched.next_seq = watched.next_seq, None
        counts = _decode(frame.counts)
        if frame.piece & Piece.FIRST:
            self._drop(peer)
            self._remote.partial.add(peer)
        elif frame.seq != expected:
            return
        watched.next_seq = frame.seq + 1
        watched.left_out_cost = self._remote.update(peer, counts) or watched.left_out_cost
        if frame.piece & Piece.MORE:
            self._ask(peer)
        elif frame.piece & Piece.LAST:
            self._on_last_piece(peer, frame.names)
        self._registry.fanout.on_counts_changed()

    def _on_last_piece(self, peer: int, names: int) -> None:
        """Asks a peer for all its subscriber counts again, if some were dropped for lack of memory and may fit now."""
        watched = self._watched[peer]
        remote = self._remote
        now = self._registry.backend.time()
        missing = names - len(remote.by_peer[peer])
        if not missing:
            watched.left_out_cost = 0
            remote.partial.discard(peer)
        elif now >= watched.refill_at and remote.held_bytes + missing * watched.left_out_cost <= remote.budget_bytes:
            watched.next_seq = None
            watched.refill_at = now + limits.COUNTS_REFILL_S
            self._ask(peer)

    def _ask(self, peer: int) -> None:
        watched = self._watched[peer]
        watched.ask_at = self._registry.backend.time() + limits.COUNTS_WATCH_S
        self._links.send(peer, WatchCounts(Watch.RESYNC if watched.next_seq is None else Watch.CONTINUE))

    def _drop(self, peer: int) -> None:
        if (freeing := self._remote.drop(peer)) is not None:
            self._registry.spawn(freeing)
        self._registry.fanout.on_counts_changed()

    def warnings(self) -> dict[str, str]:
        if not any(watched.left_out_cost for watched in self._watched.values()):
            return {}
        return {
            "subscriber counts": (
                "the subscriber counts of other nodes exceed their memory limit: PUBLISH may report too few "
                "subscribers, and never returns 0 (limits.client_memory)"
            )
        }


def _decode(data: bytes) -> list[Count]:
    if len(data) > limits.COUNTS_FRAME_BYTES_MAX:
        raise BadMessage(f"its subscriber counts are too long, got {len(data)} bytes")
    try:
        counts = _decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadMessage(f"damaged subscriber counts: {error}") from None
    if any(space == "pattern" and len(name) > limits.PATTERN_BYTES_MAX for space, name, _ in counts):
        raise BadMessage("subscriber counts with a pattern that is too long")
    return counts
