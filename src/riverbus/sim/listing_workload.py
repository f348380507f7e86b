"""A simulated client whose scripts and transactions list keys and set expiry times. It checks its own replies.

C30: In a cluster with one shard, key listings are isolated. Competing clients toggle a lock key. Each holder gives the
lock a different name, so only a listing can find it. No script may ever find two locks, and each script must see its
own change.

C31: A script stores what it saw, even if an expiry time that it set passes before the script commits.

The listed keys are in dedicated databases, so that DBSIZE counts no other keys.
"""

from __future__ import annotations

from functools import partial
from random import Random

import hiredis

from riverbus.sim.cluster import SimCluster
from riverbus.sim.reconnecting import Asking
from riverbus.sim.script_workload import ASKS_NODE, any_ending
from riverbus.sim.scripts import lasting

_PAUSE_S = (0.1, 0.6)
_LASTING, _EXPIRING, _EMPTY = b"5", b"6", b"7"  # databases
_LISTINGS = (b"#redis.call('keys', 'lock:*')", b"#redis.call('scan', 0, 'match', '*ck:*', 'count', 4096)[2]")
_DBSIZE = b"redis.call('dbsize')"  # it counts expired keys until they are freed
_TAKES = (b"redis.call('set', ARGV[2], 1)", b"redis.call('xadd', ARGV[2], '*', 'f', 1)")
_EXPIRES = b" redis.call('pexpire', ARGV[2], %d)"
_TOGGLE = b"""redis.call('select', ARGV[1])
local function count() return %b end
local before = count()
if before == 0 then %b else redis.call('del', redis.call('randomkey')) end
local after = count()
%b
return {before, after}"""
_OUTLASTS = ASKS_NODE + lasting(0.1)  # on the slow path, and for longer than its deadlines
_OUTLIVE = b"""redis.call('set', KEYS[1], 10, 'px', ARGV[1])
redis.call('pexpireat', KEYS[1], redis.call('pexpiretime', KEYS[1]))
local seen = redis.call('incr', KEYS[1])
redis.call('persist', KEYS[1])
%b
return seen"""


class ListingClient(Asking):
    def __init__(self, world: SimCluster, name: str, seeds: Random) -> None:
        super().__init__(world, name, seeds)
        self._rival = Asking(world, f"{name}-rival", seeds)
        self._count = 0
        self.keep_doing(_PAUSE_S, self.poll)

    def on_idle(self) -> None:
        self._rival.poll()
        actions = [self._outlive_deadline]
        if self.world.swarm.shards == 1:
            actions += [self._contend, self._contend, self._list_in_transaction]
        self.random.choice(actions)()

    def _new_name(self) -> bytes:
        self._count += 1
        return f"lock:{self.name}:{self._count}".encode()

    def _any_ending(self) -> bytes:
        return ASKS_NODE if self.random.random() < 0.6 else any_ending(self.world.swarm, self.random)

    def _contend(self) -> None:
        """Lets this client and its rival toggle one lock at the same time."""
        database = self.random.choice((_LASTING, _EXPIRING))
        listings = _LISTINGS if database == _EXPIRING else (*_LISTINGS, _DBSIZE)
        for client in self, self._rival:
            take = self.random.choice(_TAKES)
            if database == _EXPIRING:
                take += _EXPIRES % self.random.choice((5, 50, 500))
            script = _TOGGLE % (self.random.choice(listings), take, self._any_ending())
            if client.connection is not None and not client.awaited:
                client.ask(self._on_toggled, (b"EVAL", script, b"0", database, self._new_name()))

    def _on_toggled(self, reply: object) -> None:
        if isinstance(reply, list) and reply not in ([0, 1], [1, 0]):
            self.world.say("C30", self.name, f"a script found {reply[0]} locks, toggled one, and found {reply[1]}")

    def _list_in_transaction(self) -> None:
        name = self._new_name()
        queued = (b"SELECT", _EMPTY), (b"SET", name, b"1"), (b"KEYS", b"*"), (b"DBSIZE",), (b"DEL", name)
        self.ask(partial(self._on_executed, name), (b"MULTI",), *queued, (b"SELECT", b"0"), (b"EXEC",))

    def _on_executed(self, name: bytes, reply: object) -> None:
        if isinstance(reply, list) and reply[2:4] != [[name], 1]:
            self.world.say("C30", self.name, f"a transaction made the only key, {name!r}, and found {reply[2:4]}")

    def _outlive_deadline(self) -> None:
        replies: list[object] = []

        def on_read(stored: object) -> None:
            [seen] = replies
            is_known = isinstance(seen, int) and not isinstance(stored, hiredis.ReplyError)
            if is_known and (seen, stored) != (11, b"11"):
                self.world.say("C31", self.name, f"a script counted from 10 to {seen}, and stored {stored!r}")

        name = self._new_name()
        ending = self.random.choice((_OUTLASTS, _OUTLASTS, self._any_ending()))
        script = b"EVAL", _OUTLIVE % ending, b"1", name, self.random.choice((b"1", b"50"))
        self.ask(on_read, script, (b"GETDEL", name), earlier=replies.append)
