"""Carries out commands on copies, to learn what they would answer if they were in the log now.

A script learns the replies of its writes from this, before anything is written. Each key is copied when a command first
names it. A copy shares the messages of its channel, which never change, so that a long stream costs little. The keys
may belong to several shards. Memory has no limit here: that of the shards holds when the writes are applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from riverbus.core.state.channels.store import Store
from riverbus.core.state.execute import execute, query
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.core.state.replies import Deferred
from riverbus.core.state.rules import UNLIMITED, Rules
from riverbus.messages import Reply

if TYPE_CHECKING:
    from riverbus.core.state.entries import Run
    from riverbus.messages import BusError, MessageId


class Rehearsal:
    def __init__(self, rules: Rules) -> None:
        self._store = Store(rules)
        # No real state has this epoch. So data that the copies share with the real state is copied before it changes.
        self._store.epoch = -1
        self._store.memory_max = UNLIMITED
        self._space = Keyspace(self._store)
        self._space.index = 1
        self._names: set[bytes] = set()

    def close(self) -> None:
        """Breaks the cycles of channels and windows, for nobody collects them (runtime/collector.py)."""
        for window in self._store.windows:
            window.heap.clear()

    def take(self, name: bytes, real: Keyspace, now_ms: int) -> None:
        """Copies a key with its channel, unless that is done already."""
        if name in self._names:
            return
        self._names.add(name)
        store, space = self._store, self._space
        space.time_ms, space.level = max(space.time_ms, now_ms), real.level
        store.floor = max(store.floor, real.store.floor)
        store.tears = real.store.tears
        key = real.find(name)
        key = None if key is None else key.frozen()
        channel = real.store.get(name)
        if channel is not None:
            is_hidden = real.store.is_hidden(channel)
            copied = channel.frozen()
            copied.rule, copied.home, copied.epoch = store.window_for(name), None, store.epoch
            store.adopt(copied)
            if is_hidden:
                copied.stream = channel.stream
                make_implicit(store, copied, space.time_ms)
            elif isinstance(key, StreamKey):
                key.flushes = store.flushes
                copied.stream = key
        elif (packed := real.store.tombstones.get(name)) is not None:
            store.tombstones.add(name, packed)
        if key is not None:
            key.epoch = store.epoch
            space.adopt(key)

    def write(self, command: Any) -> Reply:
        """Carries out a write on the copies, and returns its reply."""
        outcome = execute(self._space, command, _refuse)[0]
        return outcome.render() if isinstance(outcome, Deferred) else outcome

    def read(self, command: Any) -> Reply:
        return query(self._space, command, self._space.time_ms)


def _refuse(run: Run) -> MessageId | BusError:
    raise AssertionError("a publish is not rehearsed")
