"""The real engine as a cluster of one, with its log in memory and a clock that the test moves."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from riverbus._native import Log
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Settings
from riverbus.core.engine import Engine
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import founded
from riverbus.core.ports.interfaces import SnapshotFile
from riverbus.runtime.embedded.node import NoLinks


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


class LoneNode:
    """Subclasses decide what a turn is. `settings` are further fields of `Settings`."""

    start_ms = 1_700_000_000_000  # the wall clock when `now` is 0
    streams = None  # if set, the mode of streams in the default rule

    def __init__(self, rules, shards, access, level=LEVEL, touch=lambda: None, **settings) -> None:
        self.log = Log.in_memory(0)
        self.snapshots = _Snapshots()
        self._now, self._access, self._touch = 100.0, access, touch
        members = Members(1, founded({1: f"{1:032x}"}, {}, level))
        rules = rules.with_default_streams(self.streams) if self.streams else rules
        self._start(Settings(members, shards, rules, origin=1, seed=1, **settings))

    def restart(self) -> None:
        """The node is killed, and a new engine replays its log."""
        self._start(replace(self.engine.settings, origin=self.engine.settings.origin + 1))

    def apply_at(self, level: int) -> None:
        """Makes the next entries do what they do in a replay of a log of this level, at which no node may start."""
        for number, machine in enumerate(self.engine.machines):
            machine.store.level = level
            self.engine.local.push_view(number)

    def _start(self, settings: Settings) -> None:
        self.engine = engine = self._open_engine(settings)
        self.begin_turn()
        for shard in engine.shards:
            shard.replica.raft.campaign()
            shard.replica.advance()
        for _ in range(1000):
            engine.do_work()
            self.sync_log()
            if not (self.has_log_work or engine.unready()):
                return
        raise AssertionError(f"not ready: {engine.unready()}")

    def _open_engine(self, settings: Settings) -> Engine:
        return Engine(settings, self.log, NoLinks(), self.snapshots, self._access, self._touch)

    @property
    def now(self) -> float:
        return self._now

    @now.setter
    def now(self, now: float) -> None:
        self._now = now
        self.begin_turn()

    def begin_turn(self) -> None:
        self.engine.begin_turn(self._now, self.start_ms + int(self._now * 1000))

    def sync_log(self) -> None:
        """What was flushed reaches the disk, which commits it."""
        self.log.sync()
        self.engine.on_log()

    @property
    def has_log_work(self) -> bool:
        """Something is still to be proposed or applied."""
        shards = self.engine.shards
        return any(each.has_turn or each.replica.proposed_index > each.replica.applied_index for each in shards)
