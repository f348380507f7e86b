"""A simulated worker or edge: the production `Gateway` in a simulated process (process.py), linked to a node.

Whenever an edge has no link, it tries the nodes one after another. A worker belongs to a single node, so it exits when
its link ends and is then restarted. A gateway's clock drifts, and its wall clock may be wrong by days.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.gateway.gateway import Gateway
from riverbus.core.sessions.registry import Registry
from riverbus.messages import MessageId
from riverbus.sim.clock import EPOCH_MS
from riverbus.sim.node import SimNode
from riverbus.sim.ports import CATEGORIES
from riverbus.sim.process import SimProcess
from riverbus.wire.redis.protocol import GatewayProtocol

if TYPE_CHECKING:
    from riverbus.sim.cluster import SimCluster

FIRST_ID = 101  # above all nodes'
_REFUSED_S = (0.001, 0.02)  # until the next node is tried, after one that is down
_UNANSWERED_S = 0.5  # the same after one that is silent
_RESTART_S = 0.3  # of a worker
_WRONG_MS = (0, 0, -700, 60_000, -200_000_000, 200_000_000)
_RETRY_S = 0.05  # TCP sends again what has not arrived


class SimGateway(SimProcess):
    kind = "gateway"
    core: Gateway | None = None

    def __init__(self, number: int, world: SimCluster, random: Random) -> None:
        swarm, nodes = world.swarm, world.nodes
        tick_s = limits.TICK_S * random.uniform(1 - swarm.drift, 1 + swarm.drift)
        super().__init__(FIRST_ID + number, world.clock, random, swarm.turn_s, tick_s)
        self.origin = 0
        self.parent = random.choice(nodes) if number < swarm.workers else None  # of a worker
        self.home: SimNode | None = None
        self.link: LinkEnd | None = None
        self.troubles = 0  # the faults of its routes that last now
        self.lags_until = 0.0  # its feed is congested, or has just skipped entries
        self.moves = 0  # how often it has lost a home that had answered
        self.fallbacks = 0  # how often its subscribers had to read on from history
        self.crowd: Subscriber | None = None  # the session that stands for many
        self.on_dial: Callable[[SimNode], None] = lambda node: None
        self._crowd_size = swarm.crowd
        self._nodes = nodes
        self._random = random
        self._checker = world.gateway_checker
        self._wall_offset_ms = random.choice(_WRONG_MS)
        self._lanes: dict[int, tuple[Lane, Lane]] = {}
        self._next_home = random.randrange(len(nodes))
        self._held_up_at = 0.0  # when its link was last seen to be absent or unwell
        self._unready_at = 0.0

    @property
    def takes_clients(self) -> bool:
        return self.core is not None and self.core.is_started and not self.is_paused

    @property
    def may_be_unreadable(self) -> bool:
        return any(node.may_be_unreadable for node in self._nodes)

    @property
    def possible_homes(self) -> Sequence[SimNode]:
        return self._nodes if self.parent is None else [self.parent]

    @property
    def can_have_home(self) -> bool:
        return any(map(self.may_choose, self.possible_homes))

    def may_choose(self, node: SimNode) -> bool:
        return self.parent in (None, node) and node.takes_clients and not node.is_draining

    @property
    def live_home(self) -> SimNode | None:
        """Returns the gateway's home if the two hear each other, or else None."""
        link = self.link
        if link is None or not link.other.is_open or link.lane.cuts or link.other.lane.cuts or self.is_paused:
            return None
        return self.home

    @property
    def may_be_deceived(self) -> bool:
        """True if the home's machine has vanished, and the gateway may not have noticed the silence yet."""
        if self.link is None or self.core is None:
            return False
        silent_s = limits.HOME_SILENT_S if self.core.has_other_homes else limits.ONLY_HOME_SILENT_S
        since = max(self.link.other.vanished_at, self.resumed_at if self.link.other.vanished_at > 0 else -math.inf)
        return self.clock.now < since + (silent_s / limits.TICK_S + 2) * self._tick_s

    def lanes(self, node: SimNode) -> tuple[Lane, Lane]:
        """Returns the two directions of the route to a node: towards it, and from it."""
        if (lanes := self._lanes.get(node.id)) is None:
            delay_s = (0.0001, self._random.choice((0.0003, 0.002, 0.01)))
            buffer_bytes = self._random.choice((0, 4096, 65_536))
            lanes = self._lanes[node.id] = Lane(delay_s, buffer_bytes), Lane(delay_s, buffer_bytes)
        return lanes

    def new_protocol(self) -> GatewayProtocol:
        return GatewayProtocol()

    def was_prompt(self, since: float, is_forwarded: bool) -> bool:
        if is_forwarded and (self.home is None or self._held_up_at >= since or self.home.resumed_at >= since):
            return False
        return self.resumed_at < since

    def was_served(self, since: float) -> bool:
        """True if the gateway could act on all that its clients have asked since the time `since`."""
        return not self.is_paused and self._unready_at < since and self.was_prompt(since, is_forwarded=True)

    def on_sent_away(self, who: str, code: int = 0) -> None:
        self._checker.on_sent_away(self, who, code)

    # --- start and end ------------------------------------------------------------------------------------------------

    def start(self) -> None:
        self._begin_boot()
        self.origin = self._random.getrandbits(64)
        self.core = gateway = Gateway(self.origin, CATEGORIES, self._random.randbytes, self.touch)
        gateway.is_worker = self.parent is not None
        self._observe(gateway.registry)
        self._tick(self.boot, self._random.uniform(0.0, self._tick_s))
        self.after(0.0, self._dial)

    def _observe(self, registry: Registry) -> None:
        """Counts the fall-backs to history, and makes the crowd's subscriber count as many."""
        on_state_replaced, count_in = registry.on_state_replaced, registry.fanout.count_in

        def fall_back(shard: int, missed: Mapping[bytes, MessageId]) -> None:
            self.fallbacks += 1
            self.lags_until = self.clock.now + limits.COMMAND_DEADLINE_S / 2  # outcomes may have been skipped
            on_state_replaced(shard, missed)

        def count_with_crowd(space: str, name: bytes) -> int:
            count, crowd = count_in(space, name), self.crowd
            is_in = count and crowd is not None and not crowd.is_closed and name in crowd.subscribed[space]
            return count + self._crowd_size - 1 if is_in else count

        registry.on_state_replaced = fall_back  # type: ignore[method-assign]
        if self._crowd_size:
            registry.fanout.count_in = count_with_crowd  # type: ignore[method-assign]

    def crash(self) -> None:
        self.core = self.home = self.link = self.crowd = None
        self._end_boot()

    # --- homes --------------------------------------------------------------------------------------------------------

    def _dial(self) -> None:
        homes = self.possible_homes
        self._next_home += 1
        node = homes[self._next_home % len(homes)]
        there, back = self.lanes(node)
        if there.cuts or back.cuts or node.is_paused:
            self.after(_UNANSWERED_S, self._dial)
        elif not node.takes_clients:
            is_hopeless = not any(home.takes_clients for home in homes)
            self.after(0.1 if is_hopeless else self._random.uniform(*_REFUSED_S), self._dial)
        else:
            self._link_to(node, LinkEnd(self, there, self._random), LinkEnd(node, back, self._random))

    def _link_to(self, node: SimNode, near: LinkEnd, far: LinkEnd) -> None:
        self.on_dial(node)
        near.is_local = far.is_local = self.parent is not None
        near.other, far.other = far, near
        self.home, self.link = node, near
        feed = node.input().feeds.open(far, f"gateway-{self.id}", self.parent is not None)
        far.on_frame, far.on_closed = feed.on_frame, feed.on_closed
        far.on_sent = partial(self._on_fed, far)
        gateway = self.input()
        near.on_frame, near.on_closed = partial(self._on_frame, gateway), self._on_link_lost
        gateway.on_link_up(near)

    def _on_frame(self, gateway: Gateway, frame: bytes) -> None:
        self._checker.on_arrived(self, frame)
        gateway.on_frame(frame)

    def _on_fed(self, end: LinkEnd, frame: bytes) -> None:
        if end.backlog_bytes() >= limits.FEED_BACKLOG_BYTES:
            self.lags_until = max(self.lags_until, self.clock.now + limits.TICK_S)
        self._checker.on_fed(self, end, frame)

    def _on_link_lost(self) -> None:
        self.home = self.link = None
        self._held_up_at = self.clock.now
        self.moves += 1
        if self.parent is not None:
            self.crash()
            self.clock.after(_RESTART_S, self.revive)
            return
        self.input().on_link_down()
        self.after(self._random.uniform(*_REFUSED_S), self._dial)

    # --- the loop ---------------------------------------------------------------------------------------------------

    def input(self) -> Gateway:
        super().input()
        assert self.core is not None
        return self.core

    def _wall_ms(self) -> int:
        return EPOCH_MS + int(self.clock.now * 1000) + self._wall_offset_ms

    def _after_turn(self, next_at: float | None) -> None:
        if self.link is not None and not self.link.is_open:  # the gateway has closed it
            self._on_link_lost()

    def _on_tick(self) -> None:
        gateway = self.input()
        gateway.has_other_homes = len(self.possible_homes) > 1  # a cluster may grow
        if self.troubles or self.live_home is None or not gateway.registry.home.is_attached:
            self._held_up_at = self.clock.now
        if gateway.unready():
            self._unready_at = self.clock.now
        gateway.on_tick()


# --- its link ---------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Lane:
    """One direction of the route between a gateway and a node. It outlives connections, and faults change it."""

    delay_s: tuple[float, float]
    buffer_bytes: int
    cuts: int = 0
    bytes_per_s: float = math.inf


class LinkEnd:
    """What one process has of the connection between a gateway and its home (`FeedLink` of core/ports/interfaces.py).

    Its owner sets `on_frame` and `on_closed`; `on_sent` is for checkers.

    Frames arrive in order, after a delay that grows with their size if the route is slow. They wait while the route is
    cut or the receiver is paused. What waits beyond the kernels' buffers is the sender's backlog, and the sender gets a
    turn when that is gone. When an end closes or dies, some of its last frames still arrive, however late: a home may
    hear from a gateway that has long since moved.
    """

    other: LinkEnd
    on_frame: Callable[[bytes], None]
    on_closed: Callable[[], None]

    def __init__(self, process: SimProcess, lane: Lane, random: Random) -> None:
        self.process = process
        self.lane = lane  # away from this end
        self.is_open = True
        self.is_local = False  # both ends are on one machine
        self.vanished_at = -math.inf
        self.on_sent: Callable[[bytes], None] = lambda frame: None
        self._clock = process.clock
        self._random = random
        self._flying: deque[tuple[float, bytes | None]] = deque()  # with their arrivals; None is the end
        self._flying_bytes = 0
        self._is_pumping = False
        process.connections.append(self)

    # --- the core's side ----------------------------------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        assert len(frame) <= limits.FEED_FRAME_BYTES_MAX, (
            f"a bug in Riverbus: a feed's frame of {len(frame)} bytes is above the limit"
        )
        if self.is_open:
            self._flying_bytes += len(frame)
            self._put(frame)
            self.on_sent(frame)

    def backlog_bytes(self) -> int:
        return max(0, self._flying_bytes - self.lane.buffer_bytes)

    def close(self, reason: str) -> None:
        if self.is_open:
            self._abort()

    # --- the world's side ---------------------------------------------------------------------------------------------

    def shut(self) -> None:
        """Resets the connection, so that this end's process learns of it at once."""
        self._clock.after(0.0, lambda: self.process.while_running(self._learn_end))

    def on_node_gone(self) -> None:
        """Aborts this end because its process has ended. If its machine lost power, nobody notifies the other end."""
        is_notified = self._random.random() < 0.7 or self.is_local
        self.vanished_at = -math.inf if is_notified else self._clock.now
        self._abort(is_notified)

    def _abort(self, is_notified: bool = True) -> None:
        self.is_open = False
        if self in self.process.connections:
            self.process.connections.remove(self)
        for _ in range(self._random.randint(0, len(self._flying)) if self._random.random() < 0.5 else 0):
            self._flying.pop()
        if is_notified:
            self._put(None)

    def _learn_end(self) -> None:
        if self.is_open:
            self._abort()
            self.process.input()
            self.on_closed()

    # --- the way ------------------------------------------------------------------------------------------------------

    def _put(self, frame: bytes | None) -> None:
        low, high = self.lane.delay_s
        at = self._clock.now + low + (high - low) * self._random.random()
        if self._flying:
            at = max(at, self._flying[-1][0])
        self._flying.append((at + len(frame or b"") / self.lane.bytes_per_s, frame))
        self._pump_at(self._flying[0][0])

    def hurry(self) -> None:
        """Delivers the frames under way now, because the lane is fast again."""
        now = self._clock.now
        self._flying = deque((min(at, now), frame) for at, frame in self._flying)
        self._is_pumping = False  # the pump is set for the slow lane
        self._pump_at(now)

    def _pump_at(self, at: float) -> None:
        if not self._is_pumping:
            self._is_pumping = True
            self._clock.at(at, self._pump)

    def _pump(self) -> None:
        self._is_pumping = False
        other, now, had_backlog = self.other, self._clock.now, self.backlog_bytes() > 0
        while self._flying and other.is_open:
            at, frame = self._flying[0]
            if at > now or self.lane.cuts or other.process.is_paused:
                self._pump_at(at if at > now else now + _RETRY_S)
                break
            self._flying.popleft()
            if frame is None:
                other.process.while_running(other._learn_end)
            else:
                self._flying_bytes -= len(frame)
                if self.vanished_at > 0:  # a slow lane had this frame, so the silence begins only now
                    self.vanished_at = now
                other.process.on_client_bytes(lambda frame=frame: other.on_frame(frame))  # type: ignore[misc]
        if had_backlog and self.is_open and not self.backlog_bytes():
            self.process.on_client_bytes(lambda: None)
