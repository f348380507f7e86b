"""Simulated clients that write and follow a short stream through gateways, as applications do with AI model tokens.

- G7: Each XADD takes effect at most once, its reply contains the entry's ID, and its connection survives the loss of
  the gateway's upstream node.
- G8: A reply to XREAD BLOCK contains the entries that follow the reader's ID, unless MAXLEN has trimmed them. This
  includes every entry that was acknowledged before the read began.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from random import Random

from riverbus.commands.fields import decode_fields
from riverbus.messages import ID_MIN, MessageId
from riverbus.sim.cluster import SimCluster
from riverbus.sim.process import SimProcess
from riverbus.sim.reconnecting import Asking, Reconnecting
from riverbus.sim.workload import parse_id

_MAXLEN = 3
_BLOCK_MS = (b"50", b"400", b"2000")


class _Stream:
    def __init__(self, world: SimCluster) -> None:
        self.name = f"{world.era}tokens".encode()
        self.logged = world.observer.watched.setdefault(self.name, [])  # ids and bodies
        self.acknowledged = ID_MIN  # the highest id


class _Client(Asking):
    def __init__(self, world: SimCluster, name: str, seeds: Random, stream: _Stream) -> None:
        super().__init__(world, name, seeds)
        self._stream = stream

    def servers(self) -> Sequence[SimProcess]:
        return [gateway for gateway in self.world.gateways if gateway.takes_clients]


class TokenWriter(_Client):
    must_stay = True

    def __init__(self, world: SimCluster, seeds: Random, stream: _Stream) -> None:
        super().__init__(world, "token writer", seeds, stream)
        self._count = self._checked = 0
        self._ids: dict[bytes, MessageId] = {}  # by value, as the log has them
        self.keep_doing((0.0, 0.3), self.poll)

    def on_idle(self) -> None:
        name = self._stream.name
        for _ in range(self.random.choice((1, 1, 2, _MAXLEN + 1))):
            self._count += 1
            value = b"%d" % self._count
            self.ask(partial(self._on_added, value), (b"XADD", name, b"MAXLEN", b"%d" % _MAXLEN, b"*", b"n", value))

    def _on_added(self, value: bytes, reply: object) -> None:
        stream = self._stream
        for id_, body in stream.logged[self._checked :]:
            if self._ids.setdefault(logged := decode_fields(body)[1], id_) != id_:
                self.world.say("G7", self.name, f"{logged!r} was added twice")
        self._checked = len(stream.logged)
        if isinstance(reply, bytes):
            stream.acknowledged = max(stream.acknowledged, parse_id(reply))
            if parse_id(reply) != self._ids.get(value):
                self.world.say("G7", self.name, f"{value!r} got {reply!r}, and the log has {self._ids.get(value)}")


class TokenReader(_Client):
    """Follows the stream with XREAD BLOCK. It asks again at once, or after a pause."""

    def __init__(self, world: SimCluster, name: str, seeds: Random, stream: _Stream) -> None:
        super().__init__(world, name, seeds, stream)
        self._after = ID_MIN
        self.keep_doing((0.0, 0.5), self.poll)

    def on_idle(self) -> None:
        stream, after = self._stream, self._after
        words = b"XREAD", b"BLOCK", self.random.choice(_BLOCK_MS), b"STREAMS", stream.name, after.to_bytes()
        self.ask(partial(self._on_read, stream.acknowledged), words)

    def _on_read(self, due: MessageId, reply: object) -> None:
        if isinstance(reply, Exception):
            return
        ids = [parse_id(id_) for id_, _ in reply[0][1]] if isinstance(reply, list) else []
        after, logged = self._after, self._stream.logged
        self._after = ids[-1] if ids else after
        start, end = (bisect_right(logged, each, key=itemgetter(0)) for each in (after, self._after))
        if ids != [id_ for id_, _ in logged[start:end][-_MAXLEN:]] or self._after < due:
            got = " ".join(map(str, ids)) or "nothing"
            self.world.say("G8", self.name, f"a read after {after} got {got}, and {due} was acknowledged before it")
        if not self.is_stopped and self.random.random() < 0.8:
            self.on_idle()


def stream_clients(world: SimCluster, seeds: Random) -> list[Reconnecting]:
    if world.swarm.window.is_memory_short:
        return []
    stream = _Stream(world)
    readers = [TokenReader(world, f"token reader {number}", seeds, stream) for number in range(2)]
    return [TokenWriter(world, seeds, stream), *readers]
