"""Random commands to Riverbus and to a real redis-server at once: the same replies, byte for byte, in RESP2 and RESP3.

The redis-server on PATH may be 7.0 or 7.2. What 7.2 changed, and what Riverbus does otherwise on purpose, is listed in
differences.py, which points to docs/reference/differences-from-redis.md. A failure prints the last commands, and the
seed that makes them again: RIVERBUS_DIFFERENTIAL_SEED=<seed>. The long form sends 100,000 commands to three nodes.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections import Counter, deque
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from riverbus.conformance.redis.server import Tree, Wire
from tests.clients.differences import Names, normal, reason, show
from tests.clients.random_bitmaps import BitmapGenerator
from tests.clients.random_collections import CollectionGenerator
from tests.clients.random_commands import SCANS, Generator, Words
from tests.kit.cluster import running
from tests.kit.plugin import variation
from tests.kit.redis_server import redis_server

pytestmark = pytest.mark.needs("redis-server")

BATCH = 40
EPOCH_COMMANDS = 1_000  # then both are emptied
SHOWN = 60
_DENIAL = re.compile(rb"(?:NOPERM|ERR ACL failure in script|ERR The user executing the script).*?(run|key|channel)")


class Pair:
    """One connection to each server."""

    def __init__(self, ours: int, theirs: int, protocol: int) -> None:
        self.ours, self.theirs = Wire(ours), Wire(theirs)
        for wire in (self.ours, self.theirs):
            wire.ask(b"HELLO", b"%d" % protocol)
        self.is_7_2 = b"redis_version:7.0." not in self.theirs.ask(b"INFO", b"server")[1]

    def close(self) -> None:
        self.ours.close()
        self.theirs.close()


class Listener:
    """A subscriber to all keyspace events on each server: what they are told must be the same."""

    def __init__(self, ours: int, theirs: int) -> None:
        self._wires = Wire(ours), Wire(theirs)
        for wire in self._wires:
            wire.ask(b"PSUBSCRIBE", b"__key*@0__:*")

    def heard(self) -> list[dict[bytes, list[bytes]]]:
        """By channel, in order, since the last time; on both servers."""
        found = []
        for wire in self._wires:
            wire.send([[b"PING"]])
            events: dict[bytes, list[bytes]] = {}
            while (message := wire.read()[1])[0][1] != b"pong":
                events.setdefault(message[2][1], []).append(message[3][1])
            found.append(events)
        return found

    def close(self) -> None:
        for wire in self._wires:
            wire.close()


class Comparison:
    def __init__(
        self, pair: Pair, generator: Callable[[Random, bool], Generator], seed: int, listener: Listener | None = None
    ) -> None:
        self._generator = generator
        self._pair = pair
        self._listener = listener
        self._random = Random(seed)
        self.seed = seed
        self.sent = 0
        self.listed: Counter[str] = Counter()
        self._past: deque[Words] = deque(maxlen=SHOWN)

    def run(self, count: int) -> None:
        while self.sent < count:
            flags = b"KEAn" if self._listener is not None else b""
            self.send([[b"FLUSHALL"], [b"CONFIG", b"SET", b"notify-keyspace-events", flags]])
            self.run_epoch(min(self.sent + EPOCH_COMMANDS, count))

    def send(self, batch: list[Words]) -> None:
        """Sends a pipeline to both servers, and compares their replies."""
        self._send(batch, Names(), Names())

    def run_epoch(self, until: int) -> None:
        """Compares the commands of a new generator, until so many are sent in all."""
        generator = self._generator(self._random, self._pair.is_7_2)
        names = Names(), Names()
        while self.sent < until:
            batch: list[Words] = []
            while len(batch) < BATCH:
                if self._random.random() < 0.03:
                    batch += generator.transaction()
                elif (some := generator.commands())[0][0] in SCANS:
                    self._send(batch, *names)
                    self._scan(some[0])
                    batch = []
                elif self._listener is None or some[0][0] != b"CONFIG":
                    batch += some
            self._send(batch, *names)
            self._listen()

    def _listen(self) -> None:
        if self._listener is None:
            return
        ours, theirs = self._listener.heard()
        for channel in ours.keys() | theirs.keys():
            if channel.startswith(b"__keyspace"):  # of one key, so in one order
                same = ours.get(channel) == theirs.get(channel)
            else:
                same = sorted(ours.get(channel, ())) == sorted(theirs.get(channel, ()))
            assert same, self._report([channel], ("*", ours.get(channel)), ("*", theirs.get(channel)))

    def _scan(self, words: Words) -> None:
        """A cursor is each server's own: all steps are compared at once."""
        self._past.append(words)
        self.sent += 1
        self._compare(words, _scanned(self._pair.ours, words), _scanned(self._pair.theirs, words), Names(), Names())

    def _send(self, batch: list[Words], our_names: Names, their_names: Names) -> None:
        queued: list[Words] | None = None
        self._pair.ours.send(batch)
        self._pair.theirs.send(batch)
        for words in batch:
            self._past.append(words)
            ours, theirs = self._pair.ours.read(), self._pair.theirs.read()
            self.sent += 1
            name = words[0].upper()
            if name == b"EXEC" and queued is not None and ours[0] == theirs[0] == "*" and ours[1] and theirs[1]:
                assert len(ours[1]) == len(theirs[1]), self._report(words, ours, theirs)
                for inner, our_part, their_part in zip(queued, ours[1], theirs[1], strict=True):
                    self._compare(inner, our_part, their_part, our_names, their_names)
            else:
                self._compare(words, ours, theirs, our_names, their_names)
            if name in (b"FLUSHALL", b"FLUSHDB"):
                our_names.forget()
                their_names.forget()
            if name == b"MULTI" and queued is None:
                queued = []
            elif name in (b"EXEC", b"DISCARD") and len(words) == 1:
                queued = None
            elif queued is not None and theirs == ("+", b"QUEUED"):
                queued.append(words)

    def _compare(self, words: Words, ours: Tree, theirs: Tree, our_names: Names, their_names: Names) -> None:
        left, right = normal(words, ours, our_names), normal(words, theirs, their_names)
        if left == right or (not self._pair.is_7_2 and _is_same_denial(left, right)):
            return
        listed = reason(words, left, right, self._pair.is_7_2)
        assert listed is not None, self._report(words, left, right)
        self.listed[listed] += 1

    def _report(self, words: Words, ours: object, theirs: object) -> str:
        past = "\n".join(" ".join(map(_word, each)) for each in self._past)
        return (
            f"{past}\n\nseed {self.seed}, command {self.sent}: {' '.join(map(_word, words))}\n"
            f"Riverbus: {show(ours)}\nRedis:    {show(theirs)}"
        )


def _is_same_denial(ours: Tree, theirs: Tree) -> bool:
    """True if both replies refuse a command for the same kind of right. Redis 7.0 has other words for that."""
    return _denied(ours) is not None and _denied(ours) == _denied(theirs)


def _denied(reply: Tree) -> bytes | None:
    found = _DENIAL.match(reply[1]) if reply[0] == "-" else None
    return found and found[1]


def _scanned(wire: Wire, words: Words) -> Tree:
    """All that the steps of a scan return, or its error."""
    at, width = 1 if words[0] == b"SCAN" else 2, 2 if words[0] in (b"HSCAN", b"ZSCAN") else 1
    words, found = list(words), set()
    if len(words) > at and words[at].lstrip(b"-").isdigit():
        words[at] = b"0"
    while (reply := wire.ask(*words))[0] != "-":
        (_, words[at]), (_, items) = reply[1]
        found.update(tuple(items[start : start + width]) for start in range(0, len(items), width))
        if words[at] == b"0":
            return "*", [item for group in sorted(found) for item in group]
    return reply


def _word(word: bytes) -> str:
    text = word[:200].decode("utf-8", "backslashreplace")
    return text if text and " " not in text else f'"{text}"'


@pytest.mark.parametrize(
    "is_long",
    [
        pytest.param(False, id="short", marks=pytest.mark.timeout(120)),
        pytest.param(True, id="long", marks=[pytest.mark.long, pytest.mark.timeout(3600)]),
    ],
)
@pytest.mark.parametrize("shards", [variation(1), 4])
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    "generator", [Generator, CollectionGenerator, BitmapGenerator], ids=["streams", "collections", "bitmaps"]
)
async def test_random_commands_get_the_same_replies(tmp_path: Path, generator, protocol, shards, is_long) -> None:
    """With RESP2 the keyspace events are compared as well."""
    commands, nodes = (50_000, 3) if is_long else (3_000, 1)
    seed = int(os.environ.get("RIVERBUS_DIFFERENTIAL_SEED", protocol))
    with redis_server(tmp_path, "--hz", "500") as port:  # it notices timeouts so often
        async with running(tmp_path, nodes, shards) as cluster:
            ours = cluster.node(1).resp_port
            with closing(Pair(ours, port, protocol)) as pair, closing(Listener(ours, port)) as listener:
                comparison = Comparison(pair, generator, seed, listener if protocol == 2 else None)
                await asyncio.to_thread(comparison.run, commands)
    print(f"RESP{protocol}: {comparison.sent} commands, listed differences: {dict(comparison.listed)}")
    assert comparison.listed.total() < commands / 20
