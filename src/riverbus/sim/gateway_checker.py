"""Checks the rules that are specific to gateways (workers and edges).

All other checkers also apply to what a gateway's clients observe.

- G1: A running gateway never disconnects a non-durable subscriber, a publisher or a browser, unless the client has
  missed messages (C35). The log decides that, not the gateway. Like a node, a gateway may send browsers elsewhere, but
  only after a prolonged outage.
- G2: A gateway does not reject a publish if conditions have been healthy (`HealthyPeriods`) for IN_TIME_S.
- G3: A plain subscriber receives the messages of a shard's channels in log order, even if it catches up from history.
- G4: A channel's messages are not sent to a gateway that has no subscribers for that channel.
- G5: A node buffers a bounded amount of data for each gateway, and nothing for a gateway that is gone.

G6 is checked by `Counter` in gateway_workload.py. G7 and G8 are checked in gateway_streams.py.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from riverbus import limits
from riverbus.messages import MessageId
from riverbus.messages.feed import Fed, Replies, Skipped, ToGateway
from riverbus.sim.checkers import Violation
from riverbus.sim.gateway import LinkEnd, SimGateway
from riverbus.sim.observer import Runs
from riverbus.sim.process import SimProcess

if TYPE_CHECKING:
    from riverbus.sim.cluster import SimCluster

_decode = msgspec.msgpack.Decoder(list[ToGateway]).decode

FOR_VISITORS = b"<for visitors>"  # every message of the channel that only visitors subscribe to
IN_TIME_S = 0.6  # of calm: enough to find a home, and for a write
UNWANTED_S = 4.0  # after its last subscriber has left, a channel may be sent to a gateway for so long
_RECOVERED_S = 3.0  # after long trouble, a gateway may send web clients away for so long
_FRAMING_BYTES = 80  # at most so much surrounds a payload in a subscriber's backlog


class _Logged(NamedTuple):
    at: float  # when the first node applied the message
    id: MessageId
    size: int


class GatewayChecker:
    def __init__(self, world: SimCluster) -> None:
        self._world = world
        self._positions: dict[tuple[bytes, bytes], int | None] = {}  # by channel and value; None if it has several
        self._visited_until: dict[tuple[int, int], float] = {}  # by gateway and boot
        self._logged: dict[bytes, list[_Logged]] = {}  # by channel
        self._skipped_at: dict[tuple[int, bytes], float] = {}  # by gateway and channel: when its feed last skipped
        self.relayed: set[bytes] = set()  # the channels to which web clients have sent events, which bypass the log

    # --- disconnections -----------------------------------------------------------------------------------------------

    def has_missed(self, server: SimProcess, since: float, received: Mapping[bytes, int], keeps_order: bool) -> bool:
        """True if a subscriber lacks messages that it can no longer receive, so that it must be disconnected.

        The subscriber connected at `since`, and `received` counts the messages that it has read from each channel.
        `keeps_order` says that it expects one order of all its channels, which the history cannot provide.
        """
        lacking = {channel: found for channel in received if (found := self._lacking(channel, since, received))}
        if any(self._is_dropped(channel, found[0].id) for channel, found in lacking.items()):
            return True
        observer = self._world.observer
        if observer.rewinds or (observer.restore_gaps and not all(received.values())):
            return True  # the log has lost messages, and the gateway may have learned that after the subscription began
        size = sum(each.size + _FRAMING_BYTES for found in lacking.values() for each in found)
        has_full_backlog = size > limits.SUBSCRIBER_BACKLOG_BYTES
        if not self.relayed.isdisjoint(received):  # such events are lost with any link on their path
            return has_full_backlog or self._world.calm.lasted_s(server) <= _RECOVERED_S
        skipped = {each for each in received if self._skipped_at.get((server.id, each), -math.inf) >= since}
        return keeps_order and len(skipped | lacking.keys()) > 1 and (has_full_backlog or bool(skipped))

    def may_lack_lease(self, server: SimProcess, asked_at: float) -> bool:
        """True if the server has been in trouble since `asked_at`, and for as long as a command would wait (P6)."""
        world = self._world
        wait_s = world.swarm.wait_s if world.waits.had_majority(server, asked_at) else limits.COMMAND_DEADLINE_S
        return world.calm.since_calm_s(server) >= max(wait_s, world.clock.now - asked_at - IN_TIME_S)

    def _lacking(self, channel: bytes, since: float, received: Mapping[bytes, int]) -> list[_Logged]:
        logged = self._logged.get(channel, [])
        return logged[bisect_left(logged, since, key=attrgetter("at")) + received[channel] :]

    def _is_dropped(self, channel: bytes, id_: MessageId) -> bool:
        """True if the channel's rule no longer keeps this message."""
        world, window = self._world, self._world.swarm.window
        if window.count is not None:
            return world.observer.newer_than(channel, id_, window.count) >= window.count
        if window.age_ms is not None:
            return world.log_ms(channel.decode()) - id_.ms >= window.age_ms
        return window.is_memory_short

    def on_sent_away(self, gateway: SimGateway, who: str, code: int) -> None:
        if gateway.has_sent_away:
            return  # P8 judges that
        if not code or self._world.calm.since_long_trouble_s(gateway) > _RECOVERED_S:
            self._world.say("G1", gateway, f"{who} was disconnected" + (f" with code {code}" if code else ""))

    def on_refused(self, server: SimProcess, value: str, invoked: float, error: str) -> None:
        if not isinstance(server, SimGateway) or error.startswith("OOM"):
            return
        if (calm_s := self._world.calm.lasted_s(server)) >= IN_TIME_S:
            self._world.say("G2", server, f"{value!r} of {invoked:.3f} got {error!r} after {calm_s:.2f} s of calm")

    # --- the order of the log -----------------------------------------------------------------------------------------

    def on_runs(self, runs: Runs) -> None:
        positions, now = self._positions, self._world.clock.now
        for channel, _, first, payloads in runs:
            logged = self._logged.setdefault(channel, [])
            logged += [_Logged(now, first.plus(at), len(payload)) for at, payload in enumerate(payloads)]
            for payload in payloads:
                key = channel, payload.partition(b".")[0]
                positions[key] = None if key in positions else len(positions)

    def position_of(self, channel: str, value: str) -> int | None:
        """A number that rises with the log of the channel's shard. None if the value was published twice."""
        return self._positions.get((channel.encode(), value.encode()))

    # --- what homes send and hold -------------------------------------------------------------------------------------

    def on_visit(self, gateway: SimProcess, boot: int, is_over: bool) -> None:
        self._visited_until[gateway.id, boot] = self._world.clock.now if is_over else math.inf

    def on_fed(self, gateway: SimGateway, end: LinkEnd, frame: bytes) -> None:
        backlog = end.backlog_bytes() - len(frame)
        if backlog > limits.FEED_BACKLOG_BYTES and any(type(each) in (Fed, Replies) for each in _decode(frame)):
            self._world.say("G5", gateway, f"{end.process} adds to a backlog of {backlog} bytes")
        if FOR_VISITORS in frame and gateway.link is end.other:
            since = self._world.clock.now - UNWANTED_S
            until = self._visited_until.get((gateway.id, gateway.boot))
            if until is None or (until < since and gateway.was_served(since)):
                left = "that it never had a subscriber of" if until is None else f"whose subscriber left at {until:.3f}"
                self._world.say("G4", gateway, f"{end.process} sends it a channel {left}")

    def on_arrived(self, gateway: SimGateway, frame: bytes) -> None:
        for each in _decode(frame):
            if type(each) is Skipped:
                self._skipped_at |= {(gateway.id, channel): self._world.clock.now for channel, _ in each.last_ids}

    def poll(self) -> None:
        """Checks every second that no node's feed ring is above its limit (G5).

        Call it once: it schedules itself. A turn trims the ring, so it is checked between turns.
        """
        for node in self._world.nodes:
            held = 0 if node.engine is None or node.has_turn else node.engine.feeds.ring.held_bytes
            if held > limits.FEED_RING_BYTES:
                self._world.say("G5", node, f"its ring has {held} bytes")
        self._world.clock.after(1.0, self.poll)

    def unsettled(self) -> Iterator[Violation]:
        """Yields a violation for each gateway that is not ready in peace, and for stale feeds and proxy sessions."""
        for gateway in self._world.gateways:
            reasons = ["it is down"] if gateway.core is None else gateway.core.unready()
            if reasons and gateway.can_have_home:
                yield Violation("C15", str(gateway), f"is not ready in peace: {reasons}")
        for node in self._world.nodes:
            if node.engine is None or not node.takes_clients:
                continue
            fed = {gateway.origin for gateway in self._world.gateways if gateway.home is node}
            if stale := [feed.name for origin, feed in node.engine.feeds.linked.items() if origin not in fed]:
                yield Violation("G5", str(node), f"still has feeds for {stale}")
            if not fed and (proxies := sum(each.is_proxy for each in node.engine.registry.by_id.values())):
                yield Violation("G5", str(node), f"has {proxies} proxy sessions, and no gateway")
