"""One engine without sockets, disk and clock, driven turn by turn: what a node's own code costs, to a microsecond.

It is a cluster of one in memory. Its clients' output is thrown away. Time is virtual, so that ticks come as often as
they would at the rate at which messages are said to come.
"""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.micro_sessions import RESP2, RESP3, Sink
from riverbus import limits
from riverbus._native import Log
from riverbus.commands import Command, Publish
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Settings
from riverbus.core.engine import Engine
from riverbus.core.model.rules import UNLIMITED, ChannelRule, Rules
from riverbus.core.sessions.session import Session
from riverbus.messages import Kind
from riverbus.runtime.embedded.node import ForgottenSnapshots, NoLinks
from riverbus.sim.ports import OpenAccess

START_MS = 1_700_000_000_000


class LoneEngine:
    def __init__(self, shards: int = 1, window: int = UNLIMITED) -> None:
        """`window`: how many messages a channel keeps."""
        rules = Rules(default=ChannelRule(count=window, age_ms=UNLIMITED, bytes=UNLIMITED), shard_bytes_max=UNLIMITED)
        settings = Settings(
            Members.founding(1, (1,)), shards, rules, origin=1, seed=1, snapshot_log_bytes=UNLIMITED,
            snapshot_log_s=float("inf"),
        )  # fmt: skip
        self.log = Log.in_memory(0)
        self._now = 0.0
        self._tick_at = 0.0
        self.engine = Engine(settings, self.log, NoLinks(), ForgottenSnapshots(), OpenAccess({}), lambda: None)
        for shard in self.engine.shards:
            self._begin()
            shard.replica.raft.campaign()
            shard.replica.advance()
        while self.engine.unready():
            self.turn()
            self._now = self._tick_at

    def connect(self, commands: Sequence[Command] = ()) -> Session:
        """A client, after these commands."""
        session = self.engine.registry.open(Sink(), RESP2, RESP3, "127.0.0.1:1", "127.0.0.1:2", self._now)
        self._begin()
        if commands:
            session.handle(list(commands))
        self.turn()
        return session

    def publish(self, session: Session, channels: Sequence[bytes], payload: bytes, interval_s: float = 0.0) -> None:
        """One message to each channel, all in one turn, and so in as few entries as there are shards."""
        self._now += interval_s
        self._begin()
        session.handle([Publish(channel, int(Kind.PUBLISH), [payload], "receivers") for channel in channels])
        self.turn()

    def turn(self) -> None:
        """Whatever is due, until all is on disk and applied."""
        engine = self.engine
        self._begin()
        if self._now >= self._tick_at:
            self._tick_at = self._now + limits.TICK_S
            engine.on_tick()
        engine.timers.fire()
        engine.do_work()
        engine.do_work()  # a lone publish waits for one empty turn, and no time passes
        while engine.batches.flushed > engine.batches.completed or engine.turns.dirty or engine.registry.queue:
            if engine.batches.flushed == engine.batches.completed:  # a round waits for more to come
                self._now += limits.LINGER_S
                self._begin()
            self.log.sync()
            engine.on_log()
            engine.do_work()
        engine.registry.flush()
        while engine.registry.connections.receivers:
            engine.registry.flush()

    def _begin(self) -> None:
        self.engine.begin_turn(self._now, START_MS + int(self._now * 1000))
