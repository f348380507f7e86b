"""A node of one, without sockets and with a clock of its own, through which channels, keys, groups and clients pass."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable

from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.sessions.session import Session
from riverbus.limits import MIB, TICK_S
from riverbus.sim.ports import OpenAccess
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.protocol import RedisProtocol
from tests.core.lone_node import LoneNode
from tests.faults.churn import request

RESP2, RESP3 = Resp2Encoder(), Resp3Encoder()
TURN_S = 0.02


class _Output:
    """Counts error replies, and forgets."""

    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts

    def write(self, data: bytes) -> None:
        if data[:1] == b"-" or b"\r\n-" in data:
            self._counts["errors"] += 1

    def close(self) -> None: ...

    def abort(self) -> None: ...

    def held_bytes(self) -> int:
        return 0

    def shared_bytes(self) -> int:
        return 0

    def unsent_bytes(self) -> int:
        return 0

    def acknowledged_bytes(self) -> int:
        return 0


class Client:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._protocol = RedisProtocol(authenticated=True)
        self.output = _Output(node.counts)
        self.session: Session = node.engine.registry.open(
            self.output, RESP2, RESP3, "127.0.0.1:1", "127.0.0.1:2", node.now
        )

    def send(self, data: bytes) -> None:
        self.session.handle(self._protocol.receive_data(data))
        while self._protocol.has_more:
            self.session.handle(self._protocol.receive_data(b""))


class Node(LoneNode):
    """`turn` is one turn of the loop, TURN_S long."""

    def __init__(
        self, age_ms: int, snapshot_log_s: float, shards: int = 1, touch: Callable[[], None] = lambda: None
    ) -> None:
        rules = Rules((ChannelRule(age_ms=age_ms),))
        super().__init__(
            rules, shards, OpenAccess({}), touch=touch, snapshot_log_bytes=64 * MIB, snapshot_log_s=snapshot_log_s
        )
        self.counts = Counter[str]()
        self.snapshots_at_once = 0  # being made in one turn, at most
        self._ticks_due = self.now
        self.turn()

    def turn(self, inputs: Callable[[], None] = lambda: None) -> None:
        engine = self.engine
        inputs()
        if self.now >= self._ticks_due:
            self._ticks_due += TICK_S
            engine.on_tick()
        busy = sum(shard.keeper.is_busy for shard in engine.shards)
        self.snapshots_at_once = max(self.snapshots_at_once, busy)
        self._end_turn()
        self.sync_log()
        self._end_turn()
        committed, self.snapshots.committed = self.snapshots.committed, []
        for done in committed:
            done(None)
        self.now += TURN_S

    def _end_turn(self) -> None:
        self.engine.timers.fire()
        self.engine.do_work()
        self.engine.registry.flush()


class Churn:
    """Each second, times `scale`: 300 channels, 200 keys, 3 groups and 9 connections come, and as many go."""

    def __init__(self, node: Node, scale: float = 1.0, keys_live_s: int = 10) -> None:
        self._node = node
        self._scale = scale
        self._keys_live_s = keys_live_s
        self._due = 0.0
        self.made = Counter[str]()
        self._client = Client(node)
        self._streams: deque[str] = deque()
        self._guests: deque[Client] = deque()

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / TURN_S)):
            self._due += self._scale * TURN_S
            self._node.turn(self._step)

    def _next(self, what: str, rate: int) -> range:
        begin = self.made[what]
        self.made[what] = int(rate * self._due)
        return range(begin, self.made[what])

    def _step(self) -> None:
        commands = [request("PUBLISH", f"news:{n}:of-the-day", "x" * 100) for n in self._next("channels", 300)]
        commands += [request("SET", f"session:{n}", "y" * 50, "EX", self._keys_live_s) for n in self._next("keys", 200)]
        for n in self._next("groups", 3):
            name = f"work:{n}"
            commands += [
                request("XGROUP", "CREATE", name, "workers", "$", "MKSTREAM"),
                request("XADD", name, "*", "job", n),
                request("XREADGROUP", "GROUP", "workers", "me", "STREAMS", name, ">"),
            ]
            self._streams.append(name)
            if len(self._streams) > 30:
                commands.append(request("DEL", self._streams.popleft()))
        self._client.send(b"".join(commands))
        for n in self._next("connections", 9):
            guest = Client(self._node)
            guest.send(request("SUBSCRIBE", f"guest:{n}"))
            if n % 10 == 0:
                guest.send(request("PSUBSCRIBE", f"guest:{n}:*"))
            self._guests.append(guest)
            if len(self._guests) > 50:
                self._guests.popleft().session.on_closed()
