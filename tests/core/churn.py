"""A node of one, without sockets and with a clock of its own, through which channels, keys, groups and clients pass."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator

from riverbus._native import Log
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Settings
from riverbus.core.engine import Engine
from riverbus.core.ports import SnapshotFile
from riverbus.core.rules import ChannelRule, Rules
from riverbus.core.sessions.session import Session
from riverbus.limits import MIB, TICK_S
from riverbus.sim.open_access import OpenAccess
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.protocol import RedisProtocol
from tests.faults.churn import request

RESP2, RESP3 = Resp2Encoder(), Resp3Encoder()
TURN_S = 0.02
START_MS = 1_700_000_000_000


class _NoLinks:
    def send(self, peer: int, message: object) -> None:
        raise AssertionError("a node of one has no peers")

    def flush(self) -> None: ...

    def is_up(self, peer: int) -> bool:
        return False

    def backlog_bytes(self, peer: int) -> int:
        return 0


class _Snapshots:
    """Keeps nothing but how many slices there were. What is committed is so at the next turn."""

    backlog_bytes = 0

    def __init__(self) -> None:
        self.slices = 0
        self.committed: list[Callable[[str | None], None]] = []

    def create(self, shard: int, index: int) -> SnapshotFile:
        return self

    def write(self, framed_slice: bytes) -> None:
        self.slices += 1

    def commit(self, done: Callable[[str | None], None]) -> None:
        self.committed.append(done)

    def abort(self) -> None: ...

    def indexes(self, shard: int) -> list[int]:
        return []

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        raise FileNotFoundError

    def delete(self, shard: int, index: int) -> None: ...

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> None: ...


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

    def unsent_bytes(self) -> int:
        return 0

    def acknowledged_bytes(self) -> int:
        return 0


class Client:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._protocol = RedisProtocol(authenticated=True)
        self.session: Session = node.engine.registry.open(
            _Output(node.counts), RESP2, RESP3, "127.0.0.1:1", "127.0.0.1:2", node.now
        )

    def send(self, data: bytes) -> None:
        self.session.handle(self._protocol.receive_data(data))
        while self._protocol.has_more:
            self.session.handle(self._protocol.receive_data(b""))


class Node:
    """`turn` is one turn of the loop, TURN_S long."""

    def __init__(
        self, age_ms: int, snapshot_log_s: float, shards: int = 1, touch: Callable[[], None] = lambda: None
    ) -> None:
        self.now = 700.0
        self.counts = Counter[str]()
        self.snapshots = _Snapshots()
        self.snapshots_at_once = 0  # being made in one turn, at most
        self._ticks_due = self.now
        rules = Rules((ChannelRule(age_ms=age_ms),))
        settings = Settings(
            members=Members.founding(1, (1,)),
            shards=shards,
            rules=rules,
            snapshot_log_bytes=64 * MIB,
            snapshot_log_s=snapshot_log_s,
            origin=1,
            seed=1,
        )
        self.log = Log.in_memory(0)
        self.engine = Engine(settings, self.log, _NoLinks(), self.snapshots, OpenAccess({}), touch)
        self._begin()
        for shard in self.engine.shards:
            shard.replica.raft.campaign()
            shard.replica.advance()
        while self.engine.unready():
            self.turn()

    def _begin(self) -> None:
        self.engine.begin_turn(self.now, START_MS + int(self.now * 1000))

    def turn(self, inputs: Callable[[], None] = lambda: None) -> None:
        engine = self.engine
        self._begin()
        inputs()
        if self.now >= self._ticks_due:
            self._ticks_due += TICK_S
            engine.on_tick()
        busy = sum(shard.keeper.is_busy for shard in engine.shards)
        self.snapshots_at_once = max(self.snapshots_at_once, busy)
        self._end_turn()
        self.log.sync()
        engine.on_log()
        self._end_turn()
        committed, self.snapshots.committed = self.snapshots.committed, []
        for done in committed:
            done(None)
        self.now += TURN_S

    def _end_turn(self) -> None:
        self.engine.timers.fire()
        self.engine.end_turn()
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
