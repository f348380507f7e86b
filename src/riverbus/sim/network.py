"""The simulated network between nodes: TCP connections over unreliable cables, switches and machines.

Each pair of nodes has one connection. The messages that a node sends in one event loop iteration arrive in order after
a delay, either whole or in small pieces.

If a connection is reset, or a partition or crash outlasts the keepalive, both ends learn that the connection is down,
and any data in transit is lost. A one-way cut blocks a single direction until the keepalive detects it.

Raft must tolerate more than TCP allows, so Raft messages may also be lost, duplicated and reordered. All bytes pass
through wire/peers, as in production. Two nodes are linked only if their data directories recognize each other's
identity (disk.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING, cast

from riverbus.messages.peer import PeerMessage, RaftMessage
from riverbus.sim.clock import Clock, delays_of
from riverbus.sim.disk import are_members, may_link
from riverbus.sim.swarm import Weather
from riverbus.wire.peers.frames import LINK, FrameDecoder, encode, encode_into

if TYPE_CHECKING:
    from riverbus.sim.node import SimNode

KEEPALIVE_S = 3.0
WATCH_S = 0.1
_CONNECTS_PER_WATCH = 0.33
_REORDERED_BY_S = 0.2
_FAIR_DELAY_S = 0.01
_SOUND_S = 0.3
_PIECES_MAX = 5
_PIECE_S = 0.05
_TRICKLE_BEHIND_S = 2.0  # no link holds back more: peers stop sending, and C15 would wait for ever

Way = tuple[int, int]  # from, to


def ways_between(some: Iterable[int], others: Sequence[int]) -> list[Way]:
    """Returns both directions between each of `some` nodes and each of the `others`."""
    return [way for one in some for other in others for way in ((one, other), (other, one))]


@dataclass(eq=False, slots=True)
class _Pair:
    """The connection of two nodes. Each reconnection begins a new generation, and nothing of an older one arrives."""

    first: SimNode
    second: SimNode
    is_up: bool = False
    generation: int = 0
    boots: Way = (0, 0)  # the boots of the two processes that it connects
    met: Way | None = None  # the boots in which two fresh nodes greeted each other
    silent_since: float | None = None

    @property
    def is_whole(self) -> bool:
        """Do the two processes that made the connection still run?"""
        boots = self.boots
        return boots[0] == self.first.boot and boots[1] == self.second.boot


class Network:
    def __init__(self, clock: Clock, random: Random, weather: Weather, is_steady: bool = False) -> None:
        self.clock = clock
        self.weather = self._usual = weather
        self._random = random
        self._pick_delay = delays_of(random, is_steady)
        self.nodes: dict[int, SimNode] = {}
        self._cut: Counter[Way] = Counter()  # how many faults cut it
        self.heard_until: dict[Way, float] = {}  # when a way that carried messages was last cut
        self.clog_s: dict[Way, float] = {}  # the further delay of clogged ways
        self._pairs: dict[Way, _Pair] = {}  # by the lower id and the higher
        self._links: dict[Way, _Pair] = {}  # the same, by either way
        self._trickling: Counter[Way] = Counter()  # how many faults make it so
        self._streams: dict[Way, tuple[int, FrameDecoder]] = {}  # with the generation of the connection that it reads
        self._held: dict[Way, list[tuple[int, bytes, bool]]] = {}
        self._last_arrival: dict[Way, float] = {}
        self.is_dropped: Callable[[Way, PeerMessage], bool] | None = None  # a scenario drops messages by this

    def add(self, node: SimNode) -> None:
        for other in self.nodes.values():
            pair = _Pair(other, node)
            self._pairs[other.id, node.id] = self._links[other.id, node.id] = self._links[node.id, other.id] = pair
        self.nodes[node.id] = node

    # --- faults -----------------------------------------------------------------------------------------------------

    def ways_of(self, some: Sequence[int]) -> list[Way]:
        """Returns both directions between these nodes and all others."""
        return ways_between(some, [node for node in self.nodes if node not in some])

    def cut(self, ways: list[Way]) -> None:
        self.heard_until |= {way: self.clock.now for way in ways if self.may_hear(way[1], way[0])}
        self._cut += Counter(ways)

    def mend(self, ways: list[Way]) -> None:
        self._cut -= Counter(ways)

    def trickle(self, way: Way) -> None:
        self._trickling[way] += 1

    def flow(self, way: Way) -> None:
        """End one fault that cut messages into pieces."""
        self._trickling -= Counter([way])

    def reset(self, way: Way) -> None:
        """The connection ends at once for both nodes."""
        pair = self._links.get(way)
        if pair is not None and pair.is_up:
            self._set_down(pair)

    def clear_up(self) -> None:
        """Return to the weather that the seed has drawn."""
        self.weather = self._usual

    def heal(self) -> None:
        """End all faults for good: no loss, and all ways are open."""
        self._cut.clear()
        self.clog_s.clear()
        self._trickling.clear()
        self.weather = self._usual = replace(self._usual, delay_s=Weather().delay_s, loss=0, duplication=0, reorder=0)

    @property
    def is_fair(self) -> bool:
        """True if no way is cut or slow, nothing is lost, and nothing that was held back is still on its way."""
        if max(self._last_arrival.values(), default=0.0) > self.clock.now + _FAIR_DELAY_S:
            return False
        return not (self._cut or self.clog_s or self._trickling) and self.weather == Weather()

    def is_cut(self, source: int, target: int) -> bool:
        return (source, target) in self._cut

    # --- links ------------------------------------------------------------------------------------------------------

    def is_up(self, source: int, target: int) -> bool:
        link = self._links.get((source, target))
        return link is not None and link.is_up  # a member whose machine has not come yet has none

    def may_hear(self, node: int, peer: int) -> bool:
        """True if messages of the peer can still reach the node."""
        return self.is_up(node, peer) and self.nodes[peer].is_running and (peer, node) not in self._cut

    def is_sound(self, node: int, peer: int) -> bool:
        """True if the node and the peer hear each other, and no message of the peer is held back for long."""
        way = peer, node
        is_prompt = way not in self.clog_s and self._last_arrival.get(way, 0.0) < self.clock.now + _SOUND_S
        return is_prompt and self.may_hear(node, peer) and (node, peer) not in self._cut

    def send(self, source: int, target: int, messages: list[PeerMessage]) -> None:
        """Sends one turn's messages to another node, with the delays and losses of the weather and the faults."""
        way = (source, target)
        pair = self._links.get(way)
        if pair is None or not pair.is_up or not pair.is_whole:
            return
        if (is_dropped := self.is_dropped) is not None:
            messages = [message for message in messages if not is_dropped(way, message)]
        weather = self.weather
        if weather.is_rain:
            messages = self._rained_on(way, pair, messages)
        if messages:
            low, high = weather.delay_s
            arrival = self.clock.now + self._pick_delay(low, high)
            arrival = max(arrival + self.clog_s.get(way, 0.0), self._last_arrival.get(way, 0.0))
            parts: list[bytes] = []
            for message in messages:
                encode_into(parts, message)
            generation, data = pair.generation, b"".join(parts)
            arrival += len(data) / weather.bytes_per_s
            self._last_arrival[way] = arrival
            if way in self._trickling:
                self._send_in_pieces(way, pair, data, arrival)
            else:
                self.clock.at(arrival, lambda: self._arrive(way, pair, generation, data, True))

    def _send_in_pieces(self, way: Way, pair: _Pair, data: bytes, arrival: float) -> None:
        random, generation = self._random, pair.generation
        cuts = sorted(random.randint(0, len(data)) for _ in range(random.randint(1, _PIECES_MAX - 1)))
        for start, stop in pairwise((0, *cuts, len(data))):
            self.clock.at(arrival, partial(self._arrive, way, pair, generation, data[start:stop], True))
            self._last_arrival[way] = arrival
            pause = random.uniform(0.0, _PIECE_S)
            if arrival - self.clock.now < _TRICKLE_BEHIND_S:
                arrival += pause

    def _rained_on(self, way: Way, pair: _Pair, messages: list[PeerMessage]) -> list[PeerMessage]:
        """Which of the messages arrive in order. The reordered ones are sent apart."""
        random, weather, generation = self._random, self.weather, pair.generation
        in_order: list[PeerMessage] = []
        for message in messages:
            if type(message) is not RaftMessage:
                in_order.append(message)
                continue
            if random.random() < weather.loss:
                continue
            for _ in range(1 + (random.random() < weather.duplication)):
                if random.random() >= weather.reorder:
                    in_order.append(message)
                    continue
                delay = random.uniform(*weather.delay_s) + random.uniform(0.0, _REORDERED_BY_S)
                self.clock.after(delay, partial(self._arrive, way, pair, generation, encode(message), False))
        return in_order

    def _arrive(self, way: Way, pair: _Pair, generation: int, data: bytes, is_stream: bool) -> None:
        """Delivers bytes at the end of their way, or holds them while it is cut or the receiver does not run.

        `is_stream`: these are the next bytes of the connection. Otherwise it is a frame that was sent apart.
        """
        if not pair.is_up or pair.generation != generation or not pair.is_whole:
            return
        node = self.nodes[way[1]]
        if way in self._cut or way in self._held or node.is_paused or not node.is_alive:
            # TCP sends it again until the cut heals or the connection dies.
            self._held.setdefault(way, []).append((generation, data, is_stream))
            return
        self._deliver(node, way, generation, data, is_stream)

    def _deliver(self, node: SimNode, way: Way, generation: int, data: bytes, is_stream: bool) -> None:
        if is_stream and self._streams.get(way, (None,))[0] != generation:
            self._streams[way] = (generation, FrameDecoder(LINK))
        decoder = self._streams[way][1] if is_stream else FrameDecoder(LINK)
        decoder.feed(data)
        if messages := decoder.drain():
            node.on_messages(way[0], cast("list[PeerMessage]", messages))

    def _release(self, source: int, target: int) -> None:
        """A cut has ended. What was sent meanwhile arrives in order."""
        held = self._held.pop((source, target), None)
        if held:
            pair = self._links[source, target]
            for generation, data, is_stream in held:
                if pair.is_up and pair.generation == generation:
                    self._deliver(self.nodes[target], (source, target), generation, data, is_stream)

    def watch(self) -> None:
        """Every 100 ms, end the connections of nodes that cannot hear each other, and make others."""
        for (a, b), pair in list(self._pairs.items()):  # a newcomer may be added meanwhile
            first, second = pair.first, pair.second
            if pair.is_up and not pair.is_whole:
                self._set_down(pair)  # a process was restarted since
            if first.is_running and second.is_running and (a, b) not in self._cut and (b, a) not in self._cut:
                pair.silent_since = None
                if self._held:
                    self._release(a, b)
                    self._release(b, a)
                if not pair.is_up and self._random.random() < _CONNECTS_PER_WATCH:
                    self._greet(pair, first, second)
            elif pair.is_up:
                if pair.silent_since is None:
                    pair.silent_since = self.clock.now
                is_dead = not first.is_alive or not second.is_alive  # the peer's kernel says so at once
                if is_dead or self.clock.now - pair.silent_since >= KEEPALIVE_S:
                    self._set_down(pair)
        self._maybe_found()
        self.clock.after(WATCH_S, self.watch)

    def _greet(self, pair: _Pair, first: SimNode, second: SimNode) -> None:
        memberships = [node.disk.membership for node in (first, second) if node.disk.membership is not None]
        if memberships:
            newest = max(memberships, key=lambda membership: membership.version)
            are_able = newest.level <= min(first.runs.high, second.runs.high)
            identities = first.disk.identity, second.disk.identity
            if not are_able or not are_members(*identities, (first.id, second.id), newest):
                return
            for node in (first, second):  # the node that knows more updates the other (runtime/peers/links.py)
                if node.engine is not None:
                    node.input().membership.follow(newest)
        elif not may_link(first.disk.identity, second.disk.identity):
            return
        if not first.disk.identity.is_founded:
            pair.met = (first.boot, second.boot)
            return
        for node in (first, second):
            node.maybe_open()
        if first.is_serving and second.is_serving:
            pair.is_up = True
            pair.generation += 1
            pair.boots = (first.boot, second.boot)
            for way in ((first.id, second.id), (second.id, first.id)):
                self._last_arrival.pop(way, None)  # what an earlier connection has in flight delays nothing
            first.on_peer_up(second.id)
            second.on_peer_up(first.id)

    def _maybe_found(self) -> None:
        founder = self.nodes[min(self.nodes)]
        if not founder.is_running or founder.disk.identity.is_founded:
            return
        others = [node for node in self.nodes.values() if node is not founder]
        if all(self._links[founder.id, other.id].met == (founder.boot, other.boot) for other in others):
            founder.disk.identity.found([other.disk.identity for other in others])
            founder.maybe_open()

    def _set_down(self, pair: _Pair) -> None:
        pair.is_up = False
        pair.silent_since = None
        pair.first.on_peer_down(pair.second.id)
        pair.second.on_peer_down(pair.first.id)


class SimLinks:
    """`Links` of core/ports/interfaces.py for one node. It collects what a turn sends."""

    def __init__(self, network: Network, node: int) -> None:
        self._network = network
        self._node = node
        self.gathered: dict[int, list[PeerMessage]] = {}

    def send(self, peer: int, message: PeerMessage) -> None:
        self.gathered.setdefault(peer, []).append(message)

    def is_up(self, peer: int) -> bool:
        return self._network.is_up(self._node, peer)

    def backlog_bytes(self, peer: int) -> int:
        return 0  # the simulated network takes what it is given; what it clogs is in flight

    def flush(self) -> None:
        if self.gathered:
            gathered, self.gathered = self.gathered, {}
            for peer, messages in gathered.items():
                self._network.send(self._node, peer, messages)
