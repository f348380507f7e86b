"""Carries out commands on copies, to learn what they would answer if they were in the log now.

A script learns the replies of its writes from this, before anything is written. Each key is copied when a command first
names it. A copy shares the messages of its channel, which never change, so that a long stream costs little. The keys
may belong to several shards. admission.py rehearses the keys of one shard, with its limit of memory.
"""

from __future__ import annotations

from typing import Any

from xxhash import xxh3_64_intdigest

from riverbus.commands import FlushAll, FlushDatabase, Pairs, Publish, PublishOnce, PublishRun, Transaction
from riverbus.core.state.channels.store import Store
from riverbus.core.state.execute import execute, query
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.core.state.replies import Deferred, Outcome, effect_of
from riverbus.core.state.rules import UNLIMITED, Rules
from riverbus.messages import Reply

ANY_RESULT = 0  # in place of a digest: any result but an error will do


class Rehearsal:
    def __init__(self, rules: Rules) -> None:
        self._store = Store(rules)
        # No real state has this epoch. So data that the copies share with the real state is copied before it changes.
        self._store.epoch = -1
        self._store.memory_max = UNLIMITED
        self._store.applies_rules = False  # a channel's messages matter only if a later command makes it a stream
        self._space = Keyspace(self._store)
        self._space.index = 1
        self._names: set[bytes] = set()
        self._real: Keyspace | None = None  # the shard whose memory is the limit, until all its keys are flushed
        self._flushed: set[int] = set()  # databases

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

    def limit_memory(self, real: Keyspace) -> None:
        """From now on the copies may grow only as much as the shard's keys could. All keys must be taken before."""
        self._store.memory_max, self._store.explicit_bytes = real.store.memory_max, real.store.explicit_bytes
        self._real = real

    @property
    def is_out_of_memory(self) -> bool:
        """Was a write refused for memory?"""
        return self._store.cut.refused > 0

    def outcome(self, command: Any) -> Outcome:
        """Carries out a write on the copies."""
        if isinstance(command, FlushAll | FlushDatabase) and self._real is not None:
            self._count_flush(self._real, command)
        if isinstance(command, (Publish, PublishOnce, PublishRun)):
            self._space.take(command.channel)  # an expired key of that name frees its memory
        noun = Transaction((), (command,)) if isinstance(command, Publish) else command
        return execute(self._space, noun)

    def write(self, command: Any) -> tuple[Reply, int]:
        """Like `outcome`, but returns the reply and its digest."""
        outcome = self.outcome(command)
        return outcome.render() if isinstance(outcome, Deferred) else outcome, digest_of(outcome)

    def read(self, command: Any) -> Reply:
        return query(self._space, command, self._space.time_ms)

    def _count_flush(self, real: Keyspace, command: FlushAll | FlushDatabase) -> None:
        """A flush also frees the keys that were not copied."""
        if isinstance(command, FlushAll) or real.sizes(command.database)[0] == real.count > 0:
            self._store.explicit_bytes = real.memory - real.bytes + self._space.bytes
            self._real = None
        elif command.database not in self._flushed and real.sizes(command.database)[0]:
            self._flushed.add(command.database)
            for key in real.of(command.database, (key for part in real.partitions for key in part.values())):
                if key.name not in self._names:
                    channel = real.store.get(key.name) if isinstance(key, StreamKey) else None
                    self._store.explicit_bytes -= key.memory + (0 if channel is None else channel.memory())


def digest_of(outcome: Outcome) -> int:
    """A number for the result of a write, above `ANY_RESULT`. Idle times, which change by themselves, don't count."""
    if isinstance(outcome, Pairs):  # XREADGROUP with CLAIM
        outcome = [[entry[0] for entry in entries] for _, entries in outcome.items if isinstance(entries, list)]
    return 1 + xxh3_64_intdigest(b" ".join(b"%d" % number for number in effect_of(outcome))) // 4
