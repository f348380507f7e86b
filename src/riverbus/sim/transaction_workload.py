"""A simulated client that checks the atomicity of transactions, scripts and MSET (rule C23).

Each operation creates three new keys in one shard, and the client then counts how many of them exist:

- The first key is a counter that shows how many times the operation took effect.
- The second key is large, so in runs with little memory the operation runs out of memory halfway through.
- The third key is usually a stream, and a rival client concurrently publishes to the same name.

Some transactions WATCH a key that does not exist. Before MULTI, the client creates and deletes either the watched key,
which must abort the transaction, or another key in the same partition, which must not.

While they count keys, all clients also contend for one shared counter, using pipelines of scripts, plain writes and
WATCH. In runs where transactions are applied in several steps, another client repeatedly counts the keys while they are
being created.

Each client also drives two clients that send mixed pipelines (pipeline_workload.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import count
from zlib import crc32

import hiredis

from riverbus.core.model.slots import PARTITIONS
from riverbus.sim.checkers import Audit, Result, Violation
from riverbus.sim.cluster import SimCluster
from riverbus.sim.pipeline_workload import pipeline_clients
from riverbus.sim.reconnecting import Asking, Reconnecting, ignore, result_of
from riverbus.sim.script_workload import ASKS_NODE, any_ending
from riverbus.sim.scripts import script_calling

_PAUSE_S = (0.0, 0.2)
_LARGE_BYTES = 16_000  # some twenty operations fill a shard whose memory is short
_POLLS, _POLLS_S = 6, 0.04
_RIVAL_S = 0.08  # about as long as a pipeline of contenders takes
_KEPT_MAX = 100  # operations whose keys are not deleted yet
_COUNT = [b"XADD {busy}log MAXLEN 5 * f 1".split(), b"INCR {busy}count".split()]
CONTENDERS = (
    (b"EVAL", script_calling(_COUNT, ASKS_NODE), b"2", b"{busy}log", b"{busy}count"),  # it takes the slow path
    (b"EVAL", script_calling(_COUNT), b"2", b"{busy}log", b"{busy}count"),
    (b"EVAL", script_calling(_COUNT), b"0"),
    (b"INCR", b"{busy}count"),
)
# Two endings of one length. After any common start, they give names of one partition.
_WATCHED = b"w000000"
_NEIGHBOUR = next(end for n in count(1) if (crc32(end := b"w%06d" % n) ^ crc32(_WATCHED)) % PARTITIONS == 0)


class Transactor(Asking):
    def __init__(self, world: SimCluster, name: str) -> None:
        super().__init__(world, name)
        self._rival = Reconnecting(world, f"{name}-rival")
        self._onlooker = Asking(world, f"{name}-onlooker") if world.swarm.has_small_steps else None
        self._value_bytes_max = _LARGE_BYTES if world.swarm.window.is_memory_short else 100
        self._count = 0
        self._times = 1
        self._keys: list[bytes] = []  # of the operation that is not audited yet
        self._result: Result = "info"
        self._kept: deque[list[bytes]] = deque()
        self._needs_room = False
        self.keep_doing(_PAUSE_S, self.poll)
        for client in pipeline_clients(world, name):
            self.keep_doing(_PAUSE_S, client.poll)

    def poll(self) -> None:
        if self.connection is not None and self.connection.node.core is not None:
            super().poll()

    def on_idle(self) -> None:
        assert self.connection is not None
        assert self.connection.node.core is not None
        if self._keys:
            self.ask(self._on_counted, (b"GET", self._keys[0]), (b"EXISTS", *self._keys), earlier=self._on_first_key)
            for words in self.random.choices(CONTENDERS, k=self.random.randrange(4)):
                self.ask(self._on_serial, words)
                self._rival.maybe_send(*CONTENDERS[-1])
            for _ in range(self.random.choice((0, 0, 0, 3))):
                self._count_watching()
        elif len(self._kept) > (0 if self._needs_room else _KEPT_MAX):
            self._needs_room = False
            self.ask(ignore, (b"MULTI",), *((b"DEL", key) for key in self._kept.popleft()), (b"EXEC",))
        else:
            self._write()

    def _write(self) -> None:
        self._count += 1
        self._result = "info"
        self._keys = first, second, third = [f"{{{self.name}:{self._count}}}{at}".encode() for at in range(3)]
        value = b"v" * self.random.randint(1, self._value_bytes_max)
        writes = [(b"INCR", first), (b"SET", second, value), (b"XADD", third, b"*", b"f", b"1")]
        script = (b"EVAL", script_calling(writes, any_ending(self.world.swarm, self.random)), b"3", *self._keys)
        forms: list[list[tuple[bytes, ...]]] = [
            [(b"MULTI",), *writes, (b"EXEC",)],
            [script],
            [(b"MULTI",), script, (b"EXEC",)],
            [(b"MSET", first, b"1", second, value, third, b"1")],
        ]
        form = self.random.choice(forms)
        if form[0] == (b"MULTI",) and self._count % 2:
            self._ask_watching(form, first)
        else:
            self.ask(self._on_written, *form)
        self.world.clock.after(
            self.random.uniform(0.0, 0.005), partial(self._rival.maybe_send, b"PUBLISH", third, b"rival")
        )
        for _ in range(_POLLS if self._onlooker is not None else 0):
            self.world.clock.after(
                self.random.uniform(0.0, _POLLS_S), partial(self._count_early, self._count, self._keys)
            )

    def _ask_watching(self, transaction: list[tuple[bytes, ...]], start: bytes) -> None:
        is_touched, name, replies = self._count % 8 == 7, f"{self.name}:{self._count}", list[object]()
        passing = start + (_WATCHED if is_touched else _NEIGHBOUR)

        def on_executed(reply: object) -> None:
            if reply is None and not is_touched:
                self.world.noticed.append(Violation("C23", name, "it was aborted, though its watched name had no key"))
            elif isinstance(reply, list) and is_touched and replies[:2] == [b"OK", b"OK"]:
                self.world.noticed.append(Violation("C23", name, "it was done, though its watched name had had a key"))
            self._on_written(reply)

        before = (b"WATCH", start + _WATCHED), (b"SET", passing, b"1"), (b"DEL", passing)
        self.ask(on_executed, *before, *transaction, earlier=replies.append)

    def _count_watching(self) -> None:
        """Increments the counter unless it changes after a read. The rival tries to come between."""
        replies: list[object] = []

        def on_executed(reply: object) -> None:
            if not isinstance(reply, list) or not isinstance(serial := reply[0], int):
                return
            self._on_serial(serial)
            watched, read = replies[:2]
            if watched == b"OK" and isinstance(read, bytes) and serial != int(read) + 1:
                self.world.say("C23", self.name, f"it watched the count {int(read)}, and then counted {serial}")

        increment = _, key = CONTENDERS[-1]
        requests = (b"WATCH", key), (b"GET", key), (b"MULTI",), increment, (b"EXEC",)
        self.ask(on_executed, *requests, earlier=replies.append)
        for _try in range(2):
            self.world.clock.after(self.random.uniform(0.0, _RIVAL_S), partial(self._rival.maybe_send, *increment))

    def _count_early(self, number: int, keys: list[bytes]) -> None:
        def on_counted(reply: object) -> None:
            if isinstance(reply, int):
                self.world.audits.append(Audit(f"{self.name}:{number}", "info", len(keys), reply))

        if self._onlooker is not None and self._onlooker.connection is not None:
            self._onlooker.ask(on_counted, (b"EXISTS", *keys))

    def _on_written(self, reply: object) -> None:
        if reply is None:
            self._result = "fail"
        elif not isinstance(reply, hiredis.ReplyError):
            self._result = "ok"
        elif result_of(reply) == "fail":
            self._result, self._needs_room = "fail", "OOM" in str(reply)

    def _on_serial(self, reply: object) -> None:
        if isinstance(reply, int):
            self.world.audits.append(Audit(self.name, "ok", 1, 1, serial=reply))

    def _on_first_key(self, reply: object) -> None:
        self._times = int(reply) if isinstance(reply, bytes) else 1

    def _on_counted(self, reply: object) -> None:
        if isinstance(reply, int):
            self.world.audits.append(
                Audit(f"{self.name}:{self._count}", self._result, len(self._keys), reply, times=self._times)
            )
            if reply:
                self._kept.append(self._keys)
            self._keys = []


def check_transactions(audits: Iterable[Audit]) -> Iterator[Violation]:
    """C23: a transaction or a script is isolated, takes effect once and whole or not at all, as its reply says."""
    holders: dict[int, str] = {}
    for name, result, writes, found, serial, times in audits:
        if times != 1:
            yield Violation("C23", name, f"it took effect {times} times")
        if serial is not None:
            if serial in holders:
                yield Violation("C23", name, f"it counted {serial}, and so did {holders[serial]}")
            holders[serial] = name
        if found not in {"ok": (writes,), "fail": (0,), "info": (0, writes)}[result]:
            yield Violation("C23", name, f"its result was {result}, and {found} of its {writes} writes are done")
