"""Simulated clients that exist only in runs with gateways. All other clients use gateways and nodes alike.

- A `Watcher` is a non-durable subscriber to several channels.
- A `Mixer` sends, on one connection, some publishes that its gateway handles itself and some that the gateway forwards.
- A `Visitor` subscribes to a channel briefly.
- At the end of the run, a `Counter` asks every process how many subscribers there are (rule G6).
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from riverbus.core.engine import Engine
from riverbus.messages import ID_MAX, ID_MIN, MessageId
from riverbus.sim.clients import command
from riverbus.sim.cluster import SimCluster
from riverbus.sim.gateway import SimGateway
from riverbus.sim.gateway_checker import FOR_VISITORS
from riverbus.sim.gateway_streams import stream_clients
from riverbus.sim.process import SimProcess
from riverbus.sim.reconnecting import Pause, Reconnecting, Subscribing
from riverbus.sim.workload import Publisher, record_confirmation, value_of
from riverbus.wire.redis.parsing import GAP_CHANNEL

COUNTED = b"counted"  # every watcher subscribes to it
_VISITED = b"visited"
_MIXED_PER_S = 5.0
_STAYS_S = ((3.0, 30.0), (0.3, 1.5))  # of watchers: one stays through faults, and one subscribes often


class AtGateway(Reconnecting):
    def servers(self) -> Sequence[SimProcess]:
        return [gateway for gateway in self.world.gateways if gateway.takes_clients]


class Watcher(AtGateway, Subscribing):
    """Subscribes to all channels, by their names or by a pattern. It must get whatever is applied after that."""

    def __init__(
        self, world: SimCluster, name: str, seeds: Random, stay_s: Pause, own: SimGateway | None = None
    ) -> None:
        """Makes a watcher that moves to another connection after each `stay_s`.

        With a gateway of its `own` it stays there, and stands for that gateway's crowd.
        """
        super().__init__(world, name, seeds)
        self.is_confirmed = False
        self._sent_at = 0.0
        self._own = own
        self._has_pattern = self.random.random() < 0.3
        self._checker = world.gateway_checker
        self._due: dict[str, MessageId] = {}  # by channel: it needs no message up to here
        self._last: dict[str, str] = {}  # by channel: the last value
        self._positions: dict[int, tuple[int, str]] = {}  # by shard: the last value, with its log position
        if own is None:
            self.now_and_then(stay_s, self.leave)

    def servers(self) -> Sequence[SimProcess]:
        return super().servers() if self._own is None else [self._own] * self._own.takes_clients

    def _gateway(self) -> SimGateway:
        assert self.connection is not None
        assert isinstance(self.connection.node, SimGateway)
        return self.connection.node

    def on_connected(self) -> None:
        if self._own is not None and self.connection is not None:
            self._own.crowd = self.connection.session
        self._sent_at = self.world.clock.now
        names = [b"channel-*"] if self._has_pattern else [channel.encode() for channel in self.world.channels]
        verb = b"PSUBSCRIBE" if self._has_pattern else b"SUBSCRIBE"
        self.send(command(verb, *names) + command(b"SUBSCRIBE", COUNTED))

    def on_closed(self) -> None:
        self.is_confirmed = False
        for channel in self._due:
            self.record("end", channel, None, None)
        self._due, self._last, self._positions = {}, {}, {}

    def on_reply(self, reply: object) -> None:
        if self.is_unreadable(reply):
            return
        assert isinstance(reply, list), f"a bug in Riverbus: a subscriber got {reply!r}"
        kind, *_, name, body = reply
        if name == COUNTED:
            self.is_confirmed = True
        elif name == GAP_CHANNEL:
            self.world.say("C35", "", f"{self.name} was sent a gap notification, which it has not asked for")
        elif kind.endswith(b"message"):
            self._on_message(name.decode(), value_of(body))
        else:
            observer = self.world.observer
            for channel in self._channels_of(name):
                self._due[channel] = max([observer.last_id(channel.encode()), *observer.restore_gaps])
                record_confirmation(self, channel, self._sent_at, self._due[channel])

    def _channels_of(self, name: bytes) -> list[str]:
        return self.world.channels if name.endswith(b"*") else [] if name == COUNTED else [name.decode()]

    def _on_message(self, channel: str, value: str) -> None:
        self.world.tally.delivered += 1
        self._last[channel] = value
        self.record("deliver", channel, value, None)
        position, shard = self._checker.position_of(channel, value), self.world.shard_of(channel)
        if position is None:
            return
        before, earlier = self._positions.get(shard, (-1, ""))
        if position <= before:
            self.world.say("G3", channel, f"{self.name} at {self._gateway()} got {value!r} after {earlier!r}")
        self._positions[shard] = position, value

    def has_all(self, engine: Engine) -> bool:
        if not self.is_confirmed:
            return not self.servers()
        return all(self._has_newest(engine, channel) for channel in self.world.channels)

    def _has_newest(self, engine: Engine, channel: str) -> bool:
        newest = engine.machine(channel.encode()).range(channel.encode(), ID_MIN, ID_MAX, 1, reverse=True)
        return not newest or newest[0].id <= self._due[channel] or value_of(newest[0].body) == self._last.get(channel)


class Mixer(Publisher):
    """A publisher that puts some of its publishes into transactions. Its pipeline keeps its order all the same (C9)."""

    has_transactions = True

    def _command(self, channel: str, value: str) -> bytes:
        data = super()._command(channel, value)
        return command(b"MULTI") + data + command(b"EXEC") if self.random.random() < 0.3 else data

    def on_reply(self, reply: object) -> None:
        if reply not in (b"OK", b"QUEUED"):
            super().on_reply(reply[0] if isinstance(reply, list) else reply)


class Visitor(AtGateway):
    """Subscribes in one of several ways, and soon unsubscribes or hangs up."""

    def on_connected(self) -> None:
        connection, checker = self.connection, self.world.gateway_checker
        assert connection is not None
        verb, name = self.random.choice(((b"", _VISITED), (b"P", b"visit*"), (b"BUS.", _VISITED)))
        self._visited: tuple[SimProcess, int] | None = connection.node, connection.boot
        checker.on_visit(*self._visited, is_over=False)
        self.send(command(verb + b"SUBSCRIBE", name))

        def end() -> None:
            if self.connection is connection:
                if self.random.random() < 0.5:
                    self.send(command(verb + b"UNSUBSCRIBE", name))
                else:
                    self._end_visit()
                    connection.hang_up()
                self.world.clock.after(self.random.uniform(0.5, 8.0), go_on)

        def go_on() -> None:
            if self.connection is connection and not self.is_stopped:
                self.leave()

        self.world.clock.after(self.random.uniform(0.0, 1.5), end)

    def on_reply(self, reply: object) -> None:
        """Ends the visit at the confirmation, because UNSUBSCRIBE first waits for earlier messages."""
        if isinstance(reply, list) and reply[0].endswith(b"unsubscribe"):
            self._end_visit()

    def on_closed(self) -> None:
        self._end_visit()

    def _end_visit(self) -> None:
        if self._visited is not None:
            self.world.gateway_checker.on_visit(*self._visited, is_over=True)
            self._visited = None


class Host(Reconnecting):
    """Keeps publishing, at a node, to the channel that only `Visitor` clients subscribe to."""

    def servers(self) -> Sequence[SimProcess]:
        return [node for node in self.world.nodes if node.takes_clients]

    def on_connected(self) -> None:
        self._publish(self.connections)

    def on_reply(self, reply: object) -> None:
        number = self.connections
        self.world.clock.after(0.5, lambda: self._publish(number))

    def _publish(self, number: int) -> None:
        if self.connections == number and not self.is_stopped:
            self.maybe_send(b"PUBLISH", _VISITED, FOR_VISITORS)


class Counter(Reconnecting):
    """G6: in peace, PUBLISH and PUBSUB NUMSUB count the subscribers of all gateways, wherever they are asked."""

    def __init__(self, world: SimCluster, server: SimProcess, seeds: Random) -> None:
        super().__init__(world, f"counter at {server}", seeds)
        self.counts: list[object] = []
        self.server = server
        self.connect_to(server)

    def connect(self) -> None: ...

    def on_connected(self) -> None:
        self.send(command(b"PUBLISH", COUNTED, b"") + command(b"PUBSUB", b"NUMSUB", COUNTED))

    def on_reply(self, reply: object) -> None:
        self.counts.append(reply[1] if isinstance(reply, list) else reply)


def gateway_clients(world: SimCluster, seeds: Random) -> list[Reconnecting]:
    swarm = world.swarm
    if not swarm.gateways:
        return []
    clients: list[Reconnecting] = [Visitor(world, "visitor", seeds), Host(world, "host", seeds)]
    if swarm.crowd:
        clients += [Watcher(world, f"crowd{gateway.id}", seeds, _STAYS_S[0], gateway) for gateway in world.gateways]
    else:
        clients += [Watcher(world, f"w{number}", seeds, stay_s) for number, stay_s in enumerate(_STAYS_S)]
    # A transaction is refused as a whole where memory is short, and has no keys for retries.
    if not (swarm.window.is_memory_short or (swarm.has_keys and swarm.retries)):
        clients.append(Mixer(world, "mixer1", world.channels, _MIXED_PER_S, seeds=seeds))
    return clients + stream_clients(world, seeds)
