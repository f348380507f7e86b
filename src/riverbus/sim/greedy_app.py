"""Simulated backends of two apps: a greedy one that fills the memory and the disk, and a quiet one beside it.

Each checks only its own replies:

- A7: The quiet app, which stays far below an equal share, is never refused for lack of room, and loses no history.
- A8: The greedy app is refused, by name, before its streams and keys exceed the memory and the disk together.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random

import msgspec

from riverbus.commands import AppSet
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.ports.writes import submit_one
from riverbus.messages.pusher import App
from riverbus.sim.cluster import SimCluster
from riverbus.sim.node import SimNode
from riverbus.sim.reconnecting import Asking, ignore
from riverbus.sim.scripts import script_calling
from riverbus.sim.swarm import SHORT_MEMORY_BYTES

_GREEDY, _QUIET = "greedy", "quiet"
_PAUSE_S = (0.02, 0.2)
_VALUE_BYTES = (10, 400, 3000)
_QUIET_WRITES = 40  # they take less than a tenth of the memory, and of a disk that is short
_QUIET_CHANNELS = (b"prod:quiet:news", b"prod:quiet:cache-price", b"prod:quiet:disk:news")
_DISK_RULE = b"BUS.RULE", b"SET", b"prod:*:disk:*", b"STORAGE", b"disk"
Words = Sequence[bytes]


class _Backend(Asking):
    """Adds its app, and begins to write once a node has both apps as tenants."""

    def __init__(self, world: SimCluster, name: str, seeds: Random) -> None:
        super().__init__(world, name, seeds)
        self._is_ready = False
        self.keep_doing(_PAUSE_S, self.poll)

    def on_idle(self) -> None:
        if self._is_ready:
            self.act()
        elif nodes := [node for node in self.world.nodes if node.takes_clients]:
            node = self.random.choice(nodes)
            node.while_running(partial(self._prepare, node))

    def _prepare(self, node: SimNode) -> None:
        engine = node.input()
        if self.name not in engine.view.apps.present:
            app = App(id=self.name, key=self.name, secret="1", prefix=b"prod:%b:" % self.name.encode())
            submit_one(engine, USERS_SHARD, AppSet(app.id, app.key, 0, msgspec.json.encode(app)), ignore)
        elif all({_GREEDY, _QUIET} <= shard.store.accounts.tenants.by_id.keys() for shard in engine.shards):
            self.ask(self._on_rule, _DISK_RULE if self.world.swarm.stored_bytes else (b"PING",))

    def _on_rule(self, reply: object) -> None:
        self._is_ready = not isinstance(reply, Exception)

    def act(self) -> None: ...

    def write(self, words: Words) -> list[Words]:
        """Returns the commands that carry out a write alone, in a script, or in a transaction."""
        script = (b"EVAL", script_calling([words]), b"1", words[1])
        return self.random.choice([[words], [words], [script], [(b"MULTI",), words, (b"EXEC",)]])


class GreedyBackend(_Backend):
    def __init__(self, world: SimCluster, seeds: Random) -> None:
        super().__init__(world, _GREEDY, seeds)
        self._serial = 0
        self._stored_bytes = 0  # the acknowledged values of streams and keys
        self._history_part = self.random.choice((0.3, 0.9))

    def act(self) -> None:
        for _ in range(self.random.randint(1, 12)):
            self._serial += 1
            value = bytes(self.random.choice(_VALUE_BYTES)).replace(b"\0", b"x")
            prefix = self.random.choice((b"prod:greedy:", b"prod:greedy:disk:"))
            if self.random.random() < self._history_part:
                self.ask(ignore, (b"BUS.PUBLISH", prefix + b"%d" % self._serial, value))
                continue
            writes = (b"XADD", prefix + b"log", b"*", b"f", value), (b"SET", prefix + b"%d" % self._serial, value)
            self.ask(partial(self._on_stored, len(value)), *self.write(self.random.choice(writes)))

    def _on_stored(self, size: int, reply: object) -> None:
        if _is_refusal(reply):
            self.world.tally.greedy_refusals += 1
            if f"app {_GREEDY} " not in str(reply):
                self.world.say("A8", self.name, f"a refusal does not name the app: {reply}")
        elif not any(isinstance(each, Exception) for each in (reply if isinstance(reply, list) else [reply])):
            self._stored_bytes += size
            if self._stored_bytes > SHORT_MEMORY_BYTES + self.world.swarm.stored_bytes + max(_VALUE_BYTES):
                self.world.say("A8", self.name, f"it stores {self._stored_bytes} bytes, which exceeds all limits")


class QuietBackend(_Backend):
    def __init__(self, world: SimCluster, seeds: Random) -> None:
        super().__init__(world, _QUIET, seeds)
        self._writes = 0
        self._published: dict[bytes, set[bytes]] = {channel: set() for channel in _QUIET_CHANNELS}

    def act(self) -> None:
        channel = self.random.choice(_QUIET_CHANNELS)
        if self._writes >= _QUIET_WRITES or self.random.random() < 0.6:
            judge = partial(self._on_history, channel, frozenset(self._published[channel]))
            self.ask(judge, (b"XRANGE", channel, b"-", b"+", b"CHANNEL"))
            return
        self._writes += 1
        value = b"%d" % self._writes
        if self.random.random() < 0.5:
            self.ask(partial(self._on_published, channel), (b"BUS.PUBLISH", channel, value))
        else:
            writes = (b"XADD", channel + b":log", b"*", b"f", value), (b"SET", channel + b":key", value)
            self.ask(self._judge, *self.write(self.random.choice(writes)))

    def _judge(self, reply: object) -> None:
        if _is_refusal(reply):
            self.world.say("A7", self.name, f"it was refused: {reply}")

    def _on_published(self, channel: bytes, reply: object) -> None:
        self._judge(reply)
        if isinstance(reply, bytes):
            self._published[channel].add(reply)

    def _on_history(self, channel: bytes, acknowledged: frozenset[bytes], reply: object) -> None:
        if isinstance(reply, list):
            self.world.tally.quiet_reads += bool(acknowledged)
            if lost := acknowledged - {entry[0] for entry in reply}:
                self.world.say("A7", self.name, f"{channel!r} has lost {len(lost)} of {len(acknowledged)} messages")


def _is_refusal(reply: object) -> bool:
    return "OOM" in str(reply)
