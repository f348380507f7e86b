"""Simulated clients of hashes, sets, sorted sets and lists, and the checks on their replies.

Producers fill one large collection of each type, and three queues that blocked consumers keep nearly empty. Each
element is added only once, and elements vary in size. Some additions are pipelined, and scripts end with the variations
in script_workload.py. Producers also create keys that expire, are renamed or are combined. Those keys are checked only
by comparing the replicas.

- C24: A read returns every acknowledged element that has not been removed. It returns no element that was rejected or
  had already been removed.
- C25: No element is removed twice or moved twice.
- C26: Lists and sorted sets preserve the order of additions, including additions within one pipeline, and a pop returns
  the oldest element.

A pop with an unknown outcome may have removed any element, and may have pushed it back later. The checks therefore
tolerate one missing or misplaced element for each of these pops.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from random import Random
from typing import Any, NamedTuple

import hiredis

from riverbus.commands import keys_of
from riverbus.core.engine import Engine
from riverbus.sim.checkers import Access, Action, Violation
from riverbus.sim.clients import RESP2, parse_reply
from riverbus.sim.cluster import SimCluster
from riverbus.sim.history_checker import inspected
from riverbus.sim.node import SimNode
from riverbus.sim.reconnecting import Asking, Reconnecting, ignore, result_of
from riverbus.sim.script_workload import ABORTING, any_ending, mixed_request, uneven_size
from riverbus.sim.scripts import script_calling
from riverbus.wire.redis.table import command_of

_PAUSE_S = (0.001, 0.3)
_BULK = 150  # elements: too many for a packed set or sorted set, and the last ones are too long for a packed hash
_PIPELINE = (2, 7)  # requests, at least and at most
_LONG_TTL_S = 10**7  # no clock jumps so far


class Kind(NamedTuple):
    """Commands in which $k stands for the key, $e for an element, $s for its score, and $t for a timeout."""

    add: str
    element: str
    reads: tuple[str, ...]
    remove: str
    pops: tuple[str, ...] = ()
    is_ordered: bool = True


_HASH = Kind("HSET $k", "$e $s", ("HGETALL $k",), "HDEL $k $e", is_ordered=False)
_SET = Kind("SADD $k", "$e", ("SMEMBERS $k",), "SREM $k $e", ("SPOP $k",), is_ordered=False)
_SORTED = Kind("ZADD $k", "$s $e", ("ZRANGE $k 0 -1 WITHSCORES",), "ZREM $k $e", ("ZPOPMIN $k", "BZPOPMIN $k 0.01"))
_LIST = Kind("RPUSH $k", "$e", ("LRANGE $k 0 -1",), "LREM $k 0 $e", ("LPOP $k", "LMPOP 1 $k LEFT"))
LARGE = {"hash": _HASH, "set": _SET, "sorted": _SORTED, "list": _LIST}
QUEUES = {
    "queue": _LIST._replace(pops=("BLPOP $k $t", "BLPOP absent $k $t", "BLMPOP $t 2 $k none LEFT")),
    "ranked": _SORTED._replace(pops=("BZPOPMIN $k $t", "BZMPOP $t 2 absent $k MIN")),
    # Both lists count as one collection, from which a move takes nothing.
    "jobs": _LIST._replace(
        reads=("LRANGE {$k}active 0 -1", "LRANGE $k 0 -1"),
        remove="LREM {$k}active -1 $e",
        pops=("BLMOVE $k {$k}active LEFT RIGHT $t",),
    ),
}
_CHECKED = LARGE | QUEUES
_BRIEF = {f"{{{key}}}brief{suffix}": kind for key, kind in LARGE.items() for suffix in ("", "-renamed")}
_DERIVED = (  # commands that may follow an addition to a brief set or sorted set. $n is a number
    "RENAME $k $k-renamed",
    "ZUNIONSTORE $k-all 2 $k $k-renamed WEIGHTS $n 1",
    "ZDIFFSTORE $k-all 2 $k-all $k",
    "BITFIELD $k-bits INCRBY u16 #$n 1",
    "PFADD $k-count $n",
)


def _filled(template: str, element: bytes) -> str:
    return template.replace("$e", element.decode()).replace("$s", element.partition(b"@")[0].decode())


def _words(line: str, key: str) -> list[bytes]:
    return line.replace("$k", key).encode().split()


def _flat(reply: object) -> list[Any]:
    return [leaf for item in reply for leaf in _flat(item)] if isinstance(reply, list) else [reply]


def elements_in(reply: object) -> tuple[bytes, ...]:
    """An element is `score@client`. If another number follows it as its score or value, it becomes an unknown one."""
    found: list[bytes] = []
    for leaf in _flat(reply):
        if isinstance(leaf, bytes) and b"@" in leaf:
            found.append(leaf)
        elif isinstance(leaf, bytes) and found and not found[-1].startswith(leaf + b"@"):
            found[-1] += b"=" + leaf
    return tuple(found)


class _Client(Asking):
    """Has one request or pipeline under way at a time, and records each request as an access."""

    def _ask(self, key: str, action: Action, lines: list[str], elements: tuple[bytes, ...] = ()) -> None:
        """Sends commands on a key, and records them as one access if the key is checked.

        Several lines are a transaction. With `EVAL` in front, they are a script.
        """
        requests = [_words(line, key) for line in lines]
        ending = b""
        if lines[0] == "EVAL":
            ending = any_ending(self.world.swarm, self.random)
            requests = [[b"EVAL", script_calling(requests[1:], ending), b"1", key.encode()]]
        elif len(lines) > 1:
            requests = [[b"MULTI"], *requests, [b"EXEC"]]
        access = Access(key, action, elements, self.world.clock.now, client=self.name)
        if key in _CHECKED:
            access.is_ordered = _CHECKED[key].is_ordered
            self.world.accesses.append(access)
        self.ask(partial(self._on_result, access, ending in ABORTING), *requests)

    def _on_result(self, access: Access, is_aborted: bool, reply: object) -> None:
        leaves = _flat(reply)
        if error := next((str(leaf) for leaf in leaves if isinstance(leaf, hiredis.ReplyError)), ""):
            access.result = result_of(error)
            if error.startswith(("ERR", "WRONGTYPE", "CROSSSLOT")) and not is_aborted:
                self.world.violations.append(Violation("C24", access.key, f"a valid {access.action} got {error}"))
        else:
            access.result, access.done = "ok", self.world.clock.now
            if access.action not in ("add", "remove") or not leaves[-1]:
                access.elements = elements_in(reply)
        self.world.trace.add((self.name, access.result, access.elements))
        self._on_done(access)

    def _on_done(self, access: Access) -> None: ...


class Producer(_Client):
    def __init__(self, world: SimCluster, name: str, random: Random) -> None:
        super().__init__(world, name, random)
        self._own: dict[str, list[bytes]] = {key: [] for key in LARGE}  # acknowledged, and not removed by this client
        self._next_score = 0
        self.keep_doing(_PAUSE_S, self.poll)

    def on_idle(self) -> None:
        actions = self._add, self._take, self._read, self._add_brief, self._add_pipelined, self._mix
        self.random.choices(actions, (5, 3, 1, 1, 1.5, 1.5))[0]()

    def _addition(self, kind: Kind, count: int) -> tuple[str, tuple[bytes, ...]]:
        """Returns a command that adds `count` new elements, and these elements.

        Scores rise with time, so a sorted set has the order of a list.
        """
        first = max(int(self.world.clock.now * 10**7), self._next_score)
        self._next_score = first + count
        sizes = [at // 2 for at in range(count)]
        sizes[self.random.randrange(count)] = uneven_size(self.random)
        elements = tuple(f"{first + at}@{self.name}".encode().ljust(size, b".") for at, size in enumerate(sizes))
        return " ".join([kind.add, *[_filled(kind.element, each) for each in elements]]), elements

    def _in_any_form(self, line: str) -> list[str]:
        expire = self.random.choice((f"EXPIRE $k {_LONG_TTL_S}", "PERSIST $k"))
        return self.random.choice(([line], [line], [expire, line], ["EVAL", expire, line]))

    def _add(self) -> None:
        key = self.random.choice([*_CHECKED])
        is_bulk = key in LARGE and len(self._own[key]) < _BULK // 2 and self.random.random() < 0.4
        line, elements = self._addition(_CHECKED[key], _BULK if is_bulk else self.random.randint(1, 3))
        self._ask(key, "add", self._in_any_form(line), elements)

    def _add_pipelined(self) -> None:
        key = self.random.choice(("list", "list", "queue"))
        for _ in range(self.random.randint(*_PIPELINE)):
            line, elements = self._addition(_LIST, 1)
            lines = ["EVAL", line] if self.random.random() < 0.7 else self._in_any_form(line)
            self._ask(key, "add", lines, elements)

    def _mix(self) -> None:
        for _ in range(self.random.randint(*_PIPELINE)):
            self.ask(ignore, *mixed_request(self.world.swarm, self.random))

    def _add_brief(self) -> None:
        key = self.random.choice([*_BRIEF][::2])
        line, elements = self._addition(_BRIEF[key], self.random.choice((1, 1, 5, _BULK)))
        number = self.random.randint(1, 20_000)
        derived = _DERIVED[number % len(_DERIVED)] if _BRIEF[key] in (_SET, _SORTED) else "RENAME $k $k-renamed"
        then = self.random.choice((f"PEXPIRE $k {number}", derived.replace("$n", str(number))))
        self._ask(key, "add", [line, then], elements)

    def _take(self) -> None:
        key, kind = self.random.choice([*LARGE.items()])
        if kind.pops and self.random.random() < 0.5:
            self._ask(key, "pop", self._in_any_form(self.random.choice(kind.pops)))
        elif own := self._own[key]:
            element = own.pop(self.random.randrange(len(own)))
            self._ask(key, "remove", self._in_any_form(_filled(kind.remove, element)), (element,))

    def _read(self) -> None:
        """Reads a random collection.

        If that takes several commands, a PERSIST joins them: a transaction is atomic only if it writes.
        """
        key, kind = self.random.choice([*_CHECKED.items()])
        self._ask(key, "read", [*kind.reads] if len(kind.reads) == 1 else ["PERSIST $k", *kind.reads])

    def _on_done(self, access: Access) -> None:
        if access.action == "add" and access.result == "ok" and access.key in LARGE:
            self._own[access.key] += access.elements


class Consumer(_Client):
    """Mostly waits without a timeout, so that a lost wake-up leaves its queue full. It works until the run ends."""

    def __init__(self, world: SimCluster, name: str, random: Random, key: str) -> None:
        super().__init__(world, name, random)
        self._key = key

    def on_connected(self) -> None:
        self._wait()

    def _wait(self) -> None:
        if self.connection is None or self.awaited:
            return
        timeout = self.random.choice(("0", "0", "0.002", "0.5"))
        line = self.random.choice(QUEUES[self._key].pops).replace("$t", timeout)
        self._ask(self._key, "move" if line.startswith("BLMOVE") else "pop", [line])
        if not self.is_stopped and self.random.random() < 0.03:
            self.world.clock.after(self.random.uniform(0.0, 0.005), self.leave)

    def _on_done(self, access: Access) -> None:
        if access.result != "ok":
            self.world.clock.after(1.0, self._wait)
        elif access.action == "move" and access.elements:
            self._ask(self._key, "remove", [_filled(QUEUES[self._key].remove, access.elements[0])], access.elements)
        else:
            self._wait()


def collection_clients(world: SimCluster, random: Random) -> Iterator[Reconnecting]:
    for number in range(world.swarm.producers):
        yield Producer(world, f"c{number}", random)
        for key in QUEUES:
            yield Consumer(world, f"c{number}-{key}", random, key)


def _query(engine: Engine, line: str, key: str) -> object:
    """Asks a replica directly, at the time of its last entry."""
    read = command_of(_words(line, key))
    return parse_reply(RESP2.encode(engine.machine(keys_of(read)[0]).query(read, 0)))


def are_queues_empty(nodes: Sequence[SimNode]) -> bool:
    with inspected(nodes):
        return not any(_query(node.engine, "EXISTS $k", key) for node in nodes if node.engine for key in QUEUES)


def compare_replicas(world: SimCluster, engines: Sequence[Engine]) -> Iterator[Violation]:
    """C27: replicas that have applied the same entries have the same contents, order and TTLs. It is the last read."""
    now = world.clock.now
    for key, kind in (_CHECKED | _BRIEF).items():
        first, *others = [[_query(engine, line, key) for line in ("PEXPIRETIME $k", *kind.reads)] for engine in engines]
        if any(other != first for other in others):
            yield Violation("C27", key, "the replicas differ")
        if key in _CHECKED:
            world.accesses.append(Access(key, "read", elements_in(first), now, now, "ok", kind.is_ordered))


# --- the checker ------------------------------------------------------------------------------------------------------


def check_collections(accesses: Iterable[Access]) -> Iterator[Violation]:
    by_key = defaultdict(list)
    for access in accesses:
        if access.result != "fail":
            by_key[access.key].append(access)
    for key, some in by_key.items():
        for rule, text in _History(some).faults():
            yield Violation(rule, key, text)


def as_of_backup(accesses: Iterable[Access], begun: float) -> list[Access]:
    """The history of a restored cluster: what was not done when the backup began may or may not be in it."""
    kept = []
    for each in accesses:
        if each.done < begun or each.result != "ok":
            kept.append(each)
        elif each.action in ("add", "remove", "pop"):
            kept.append(replace(each, action="add" if each.action == "add" else "remove", done=inf, result="info"))
    return kept


class _History:
    """The accesses to one key, in the order in which they were sent."""

    def __init__(self, accesses: list[Access]) -> None:
        self._done = [each for each in accesses if each.result == "ok"]
        self._added = {element: each for each in accesses if each.action == "add" for element in each.elements}
        self._positions = {element: at for at, element in enumerate(self._added)}
        takes = [each for each in reversed(accesses) if each.action in ("remove", "pop")]
        self._touched_at = {element: each.invoked for each in takes for element in each.elements}
        self._gone_at = {element: each.done for each in takes if each.result == "ok" for element in each.elements}
        self._unknown_pops = [each.invoked for each in takes if each.action == "pop" and each.result == "info"]

    def faults(self) -> Iterator[tuple[str, str]]:
        for verb, actions in (("taken", ("remove", "pop")), ("moved", ("move",))):
            for element in _repeated(it for each in self._done if each.action in actions for it in each.elements):
                yield "C25", f"{element!r} was {verb} twice"
        for access in self._done:
            if strange := [it for it in access.elements if it not in self._added]:
                yield "C24", f"{strange[0]!r} was found at {access.done:.3f}, but never accepted"
            elif access.action == "read":
                yield from self._faults_of_read(access)
            elif access.action == "pop" and access.is_ordered and access.elements:
                older = [it for it in self._present_during(access) if self._precedes(it, access.elements[0])]
                if len(older) > self._excuses(access):
                    yield "C26", f"{access.elements[0]!r} was popped before {older[0]!r}"

    def _faults_of_read(self, read: Access) -> Iterator[tuple[str, str]]:
        name, found, excuses = f"the read at {read.invoked:.3f}", set(read.elements), self._excuses(read)
        if len(missing := [it for it in self._present_during(read) if it not in found]) > excuses:
            yield "C24", f"{name} lacks {len(missing)} acknowledged elements, such as {missing[0]!r}"
        if back := [it for it in read.elements if self._gone_at.get(it, inf) < read.invoked]:
            yield "C24", f"{name} has {back[0]!r}, which was taken before"
        if len(found) < len(read.elements):
            yield "C24", f"{name} has {_repeated(read.elements)[0]!r} twice"
        newest = None
        for element in read.elements[excuses:] if read.is_ordered else ():
            if newest is None or self._positions[element] > self._positions[newest]:
                newest = element
            elif self._precedes(element, newest):
                yield "C26", f"{name} has {newest!r} before {element!r}"
                return

    def _present_during(self, access: Access) -> list[bytes]:
        added, touched_at = self._added.items(), self._touched_at
        return [it for it, add in added if add.done < access.invoked and touched_at.get(it, inf) > access.done]

    def _precedes(self, one: bytes, other: bytes) -> bool:
        first, second = self._added[one], self._added[other]
        is_one_pipeline = first.invoked == second.invoked and first.client == second.client
        if first is second or (is_one_pipeline and first.result == "ok"):
            return self._positions[one] < self._positions[other]
        return first.done < second.invoked

    def _excuses(self, access: Access) -> int:
        return sum(invoked <= access.done for invoked in self._unknown_pops)


def _repeated(elements: Iterable[bytes]) -> list[bytes]:
    return [element for element, count in Counter(elements).items() if count > 1]
