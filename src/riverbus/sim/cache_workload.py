"""A simulated client that caches more items than fit in memory, alongside keys that must never be evicted.

The client checks its own replies against two rules:

- C32: Only keys that the operator has made evictable are evicted. Streams, keys in other databases and keys that do not
  match the configured pattern all survive. Under a volatile policy, a key whose TTL has just been removed also
  survives.
- C33: A cached key either has the last value written to it or does not exist.

The replicas' state hashes verify that all replicas evict the same keys. For eviction_checker.py, the client also sends
writes whose arguments do not reveal how much memory they add.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random

from riverbus.sim.cluster import SimCluster
from riverbus.sim.reconnecting import Asking, ignore
from riverbus.sim.scripts import script_calling
from riverbus.sim.swarm import CACHE_DATABASE, CACHE_PREFIX

_PAUSE_S = (0.02, 0.2)
_ITEMS = 200
_ITEM_BYTES = (10, 300, 2000, 9000)
_KEPT_MAX = 12
_FOR_AGES = b"EX", b"1000000000"  # longer than any jump of a clock
_OF_CACHE = b"SELECT", b"%d" % CACHE_DATABASE
_OF_OTHERS = b"SELECT", b"%d" % (CACHE_DATABASE + 1)
# Each may add far more or far less than it seems to. `{at}` is a random position.
_DERIVING = (
    "SETRANGE {text} {at} x;COPY {text} {new}",
    "SETBIT {new} {at}0 1;SETBIT {new} {at}1 1;SETBIT {new} {at}2 1;BITFIELD {new} SET u8 {at}3 1",
    "SETRANGE {text} {at} x;BITOP AND {new} {text} {text}",
    "SETRANGE {new} 1000000 x",
    "ZADD {board} {scores};SADD {friends} 1 2;ZINTERSTORE {new} 2 {board} {friends}",
    "ZADD {board} {scores};ZUNIONSTORE {new} 1 {board}",
    "ZADD {board} {scores};ZRANGESTORE {new} {board} 0 1",
    "SADD {friends} 1 2;SDIFFSTORE {new} {friends} {friends}",
    "PFADD {visitors} {at};PFMERGE {new} {visitors}",
)
_DERIVED_NAMES = "text", "board", "friends", "visitors", "new"
_POSITION_MAX = 20_000
Words = Sequence[bytes]


class CacheClient(Asking):
    def __init__(self, world: SimCluster, name: str, seeds: Random) -> None:
        super().__init__(world, name, seeds)
        self._serial = 0
        self._stored: dict[bytes, int] = {}  # by item: the serial of its last acknowledged write
        self._unsure: set[int] = set()  # the serials of writes that may still take effect
        self._kept: list[tuple[Words, bytes]] = []  # each with its SELECT
        self.keep_doing(_PAUSE_S, self.poll)

    def on_idle(self) -> None:
        for _ in range(self.random.randint(1, 8)):
            item = b"%b%b:%d" % (CACHE_PREFIX, self.name.encode(), _ITEMS * self.random.random() ** 2)
            self.ask(partial(self._on_item, item), _OF_CACHE, (b"GET", item))
            self._store(item)
        if self.random.random() < 0.3:
            self._derive()
        if len(self._kept) < _KEPT_MAX and self.random.random() < 0.5:
            self._keep_one()
        elif self._kept:
            select, key = self.random.choice(self._kept)
            self.ask(partial(self._on_kept, key), select, (b"EXISTS", key))

    def _store(self, item: bytes) -> None:
        """Writes an item by a command, a script or a transaction."""
        self._serial += 1
        self._unsure.add(self._serial)
        value = (b"%d" % self._serial).ljust(self.random.choice(_ITEM_BYTES))
        write = b"SET", item, value, *_FOR_AGES
        ways: list[list[Words]] = [
            [write],
            [(b"EVAL", script_calling([write]), b"1", item)],
            [(b"MULTI",), write, (b"EXEC",)],
        ]
        self.ask(partial(self._on_stored, item, self._serial), *self.random.choice(ways))

    def _derive(self) -> None:
        """Makes an evictable key out of others, or by padding, in a pipeline or a transaction."""
        self._serial += 1
        names = {name: f"{CACHE_PREFIX.decode()}{{{self.name}}}{name}" for name in _DERIVED_NAMES}
        names["new"] += str(self._serial)
        at = self.random.randint(1, _POSITION_MAX)
        scores = " ".join(f"{number} {number}" for number in range(1 + at % 30))
        lines = self.random.choice(_DERIVING).format(at=at, scores=scores, **names).split(";")
        writes: list[Words] = [line.encode().split() for line in lines]
        writes += [(b"EXPIRE", name.encode(), _FOR_AGES[1]) for name in names.values()]
        if self.random.random() < 0.5:
            writes = [(b"MULTI",), *writes, (b"EXEC",)]
        self.ask(ignore, _OF_CACHE, *writes)

    def _on_stored(self, item: bytes, serial: int, reply: object) -> None:
        if reply in (b"OK", [b"OK"]):
            self._stored[item] = serial
            self._unsure.remove(serial)

    def _on_item(self, item: bytes, reply: object) -> None:
        if isinstance(reply, bytes) and int(reply) != self._stored.get(item) and int(reply) not in self._unsure:
            self.world.say("C33", self.name, f"{item!r} has write {int(reply)}, and not {self._stored.get(item)}")

    def _keep_one(self) -> None:
        """Makes a key that differs from an item in just one respect."""
        self._serial += 1
        lock = b"kept:%b:%d" % (self.name.encode(), self._serial)
        item = CACHE_PREFIX + lock
        ways: list[tuple[Words, Words, Words]] = [
            (_OF_OTHERS, (b"SET", item, b"1"), (b"EXPIRE", item, _FOR_AGES[1])),
            (_OF_CACHE, (b"SET", lock, b"1"), (b"EXPIRE", lock, _FOR_AGES[1])),
            (_OF_CACHE, (b"XADD", item, b"*", b"f", b"1"), (b"EXPIRE", item, _FOR_AGES[1])),
        ]
        if self.world.swarm.eviction.startswith("volatile"):
            ways.append((_OF_CACHE, (b"SET", item, b"1", *_FOR_AGES), (b"PERSIST", item)))
        select, make, change = self.random.choice(ways)

        def on_changed(reply: object) -> None:
            if reply == 1:
                self._kept.append((select, make[1]))

        self.ask(on_changed, select, make, change)

    def _on_kept(self, key: bytes, reply: object) -> None:
        if reply == 0:
            self.world.say("C32", self.name, f"{key!r} is gone, though it may not be evicted")
