"""A simulated client that exercises on-disk history with many short streams and channels, most of them uncached.

The client checks rule D1: each read must return a reply that the in-memory reference replica would have returned at
some moment while the read was in flight.
"""

from __future__ import annotations

from collections import defaultdict
from random import Random

import hiredis

from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.slots import ShardMap
from riverbus.sim.checkers import Violation
from riverbus.sim.clients import RESP2, parse_reply
from riverbus.sim.cluster import SimCluster
from riverbus.sim.observer import Erasure
from riverbus.sim.reconnecting import Asking
from riverbus.wire.redis.table import command_of

_PAUSE_S = (0.001, 0.6)
_NAMES = 24
_VALUE_BYTES = (0, 0, 200, 3000)
# $k is a name, $o another one in its slot, $i one of its ids, $n a small number, $t milliseconds, $v a unique value.
_APPENDS = {"XADD $k * f $v": 6, "XADD $k MAXLEN $n * f $v": 1, "BUS.PUBLISH $k $v": 3}
_CHANGES = {
    "PEXPIRE $k $t": 6,
    "PERSIST $k": 1,
    "XDEL $k $i": 6,
    "XTRIM $k MINID $i": 2,
    "XTRIM $k MAXLEN $n": 2,
    "DEL $k": 2,
    "RENAME $k $o": 4,
    "XGROUP CREATE $k g 0": 2,
    "XREADGROUP GROUP g c COUNT $n STREAMS $k >": 3,
    "XGROUP DESTROY $k g": 2,
}
_RULES = (
    "BUS.RULE SET {cold* STORAGE disk",
    "BUS.RULE SET {cold* STORAGE disk COUNT $n",
    "BUS.RULE SET {cold* STORAGE disk AGE $tms",
)
_ERASURES = ("BUS.ERASE $k", "BUS.ERASE $k $i")
_READS = {
    "XRANGE $k - +": 6,
    "XRANGE $k $i + COUNT $n": 2,
    "XREVRANGE $k $i - COUNT $n": 2,
    "XLEN $k": 1,
    "PEXPIRETIME $k": 1,
}


class HistoryClient(Asking):
    """Has one read under way at a time, or one pipeline of writes."""

    def __init__(self, world: SimCluster, random: Random) -> None:
        super().__init__(world, "h", random)
        self._reference = world.observer.reference
        self._shard_of = ShardMap(world.swarm.shards).shard_of
        self._values: dict[bytes, dict[bytes, bytes]] = defaultdict(dict)  # acknowledged; by name and id
        self._count = 0
        self._asked: list[list[bytes]] = []
        self._possible: list[bytes] = []  # replies to the read that is under way
        self._has_rule = False
        self._reference.on_applied = self._on_applied
        self.keep_doing(_PAUSE_S, self.poll)

    def on_closed(self) -> None:
        super().on_closed()
        self._asked, self._possible = [], []

    def on_idle(self) -> None:
        weights = 40, 60, 2 if self._has_rule else 40, 2
        self.random.choices((self._write, self._read, self._set_rule, self._erase), weights)[0]()
        self.ask(self._judge, *self._asked, earlier=self._judge)

    def _write(self) -> None:
        for _ in range(self.random.randint(1, 2)):
            self._add_command(self._pick(_APPENDS), self.random.choice((1, 2, 6)))
            self._add_command(self._pick(_CHANGES))

    def _read(self) -> None:
        self._add_command(self._pick(_READS))
        self._note_possible()

    def _set_rule(self) -> None:
        is_kept = not self._has_rule or self.random.random() < 0.7
        self._add_command(self.random.choice(_RULES) if is_kept else "BUS.RULE SET {cold* STORAGE memory")
        self._has_rule = False

    def _erase(self) -> None:
        self._add_command(self.random.choice(_ERASURES))

    def _pick(self, weights: dict[str, int]) -> str:
        return self.random.choices([*weights], [*weights.values()])[0]

    def _add_command(self, line: str, times: int = 1) -> None:
        """Fills a command's template with a random name and values, and adds it to the pipeline `times` times.

        Names with low numbers are the busy ones. A name that ends with 1 may be renamed, and so is never erased.
        """
        random = self.random
        slot, suffix = divmod(int(_NAMES * random.random() ** 2), 3)
        if line.startswith("RENAME"):
            suffix = 1
        elif line.startswith("BUS.ERASE"):
            suffix = random.choice((0, 2))
        elif line in _APPENDS and random.random() < 0.9:
            suffix = 2 if line.startswith("BUS.PUBLISH") else suffix % 2
        name = f"{{cold{slot}}}{suffix}"
        id_ = random.choice([*self._values[name.encode()]][-20:] or [b"1-1"]).decode()
        fields = {"k": name, "o": f"{{cold{slot}}}0", "i": id_, "n": random.randint(1, 9), "t": random.randint(1, 9000)}
        for field, value in fields.items():
            line = line.replace(f"${field}", str(value))
        for _ in range(times):
            self._count += 1
            value = f"<{self.name}:{self._count}>".ljust(random.choice(_VALUE_BYTES), ".")
            self._asked.append(line.replace("$v", value).encode().split())

    def _on_applied(self, shard: int) -> None:
        if self._possible and shard == self._shard_of(self._asked[0][1]):
            self._note_possible()

    def _note_possible(self) -> None:
        """Notes the replies that the reference replica would now give to the pending read.

        There are two, because the node's clock decides whether a key with a TTL still exists.
        """
        [words] = self._asked
        machine = self._reference.machines[self._shard_of(words[1])]
        self._possible += [RESP2.encode(machine.query(command_of(words), now_ms)) for now_ms in (0, UNLIMITED - 1)]

    def _judge(self, reply: object) -> None:
        (verb, name, *rest), possible, self._possible = self._asked.pop(0), self._possible, []
        self.world.trace.add((self.name, repr(reply)))
        if isinstance(reply, hiredis.ReplyError):
            return
        if possible:
            # Under durability `memory`, a node may have applied more than is committed.
            if reply not in map(parse_reply, possible) and not self.world.swarm.is_memory:
                text = f"node {self.node_id} answered {verb.decode()} {rest} with {reply!r:.200}"
                self.world.violations.append(Violation("D1", name.decode(), f"{text}, not {possible[0]!r:.200}"))
        elif verb in (b"XADD", b"BUS.PUBLISH"):
            assert isinstance(reply, bytes)
            self._values[name][reply] = rest[-1].rstrip(b".")
        elif verb == b"BUS.ERASE":
            shard, values = self._shard_of(name), self._values[name]
            erased = [values.pop(id_) for id_ in rest or [*values] if id_ in values]
            self._reference.erasures.append(Erasure(shard, self._reference.machines[shard].keyspace.erased, erased))
        elif verb == b"BUS.RULE":
            self._has_rule = b"disk" in rest
