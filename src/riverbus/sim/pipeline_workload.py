"""Simulated clients whose pipelines mix reads, writes, scripts and transactions. pipeline_checker.py checks them.

A pipeline arrives in one piece, so in a cluster with one shard most of it runs at the leader as a sequence
(core/handlers/scripting/). A second pipeline often follows while the first is still in flight.

All clients append to the same string, and switch to a new string every few seconds. The string's growth exercises the
handling of large replies. Once the string is large, the leader defers reads of it to the client's node. In runs with
small draft limits, the string outgrows the largest reply that a sequence allows, and the leader sends the reads back
unexecuted.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import NamedTuple

from riverbus.sim.cluster import SimCluster
from riverbus.sim.pipeline_checker import CLOSING, MARK_BYTES, OPENING, MarkedString, mark_of
from riverbus.sim.reconnecting import Asking, result_of
from riverbus.sim.script_workload import ASKS_NODE
from riverbus.sim.scripts import script_calling

_STRING_S = 3.0
_REQUESTS_MAX = 8  # of a pipeline
_FOLLOWS_S = 0.004  # less than most commits take
_SENDING_SHARE = 0.4  # of the polls that find a client idle
_READ_SCRIPT = b"return redis.call('get', KEYS[1])"
_MULTI, _EXEC = (b"MULTI",), (b"EXEC",)


class _Access(NamedTuple):
    mark: bytes
    is_write: bool


class _Request(NamedTuple):
    """A command or a transaction, with what it does to the string."""

    commands: Sequence[Sequence[bytes]]
    accesses: Sequence[_Access] = ()


def pipeline_clients(world: SimCluster, name: str) -> list[PipelineClient]:
    """Returns clients that share their strings. They send only when they are polled."""
    seeds = Random(f"pipelines of {name} of {world.options.seed}")
    strings: dict[bytes, MarkedString] = {}
    return [PipelineClient(world, name, letter, strings, seeds) for letter in "ab"]


class PipelineClient(Asking):
    def __init__(
        self, world: SimCluster, group: str, letter: str, strings: dict[bytes, MarkedString], seeds: Random
    ) -> None:
        super().__init__(world, f"{group}-pipelines-{letter}", seeds)
        self._prefix = f"{world.era}{group}:marks"
        self._letter = letter.encode()
        self._strings = strings
        self._seen: dict[bytes, int] = {}  # the length of each string, by this client's last reply
        self._count = 0

    def on_idle(self) -> None:
        if self.random.random() < _SENDING_SHARE:
            self._send_pipeline()
            if self.random.random() < 0.5:
                self.world.clock.after(self.random.uniform(0.0, _FOLLOWS_S), self._send_pipeline)

    def _send_pipeline(self) -> None:
        if self.connection is None:
            return
        key = f"{self._prefix}:{self.world.clock.now // _STRING_S:.0f}".encode()
        if key not in self._strings:
            self._strings[key] = MarkedString(lambda rule, text: self.world.say(rule, key.decode(), text))
        mixed = self._read, self._read, self._write, self._write, self._transaction, self._bystander
        draws = self.random.choice((mixed, mixed, mixed, (self._read,), (self._write,)))
        requests = [draw(key) for draw in self.random.choices(draws, k=self.random.randint(1, _REQUESTS_MAX))]
        commands = [words for request in requests for words in request.commands]
        ended: list[_Request | None] = []  # by the reply to each command
        for request in requests:
            ended += [None] * (len(request.commands) - 1)
            ended.append(request)
        on_reply = partial(self._on_next_reply, key, self._strings[key].length, ended)
        self.ask(on_reply, *commands, earlier=on_reply)

    # --- requests -----------------------------------------------------------------------------------------------------

    def _next_number(self) -> int:
        self._count += 1
        return self._count

    def _read(self, key: bytes) -> _Request:
        get = b"GET", key
        forms: list[list[Sequence[bytes]]] = [[get], [_MULTI, get, _EXEC], [(b"EVAL_RO", _READ_SCRIPT, b"1", key)]]
        [form] = self.random.choices(forms, (6, 3, 1))
        return _Request(form, [_Access(mark_of(self._letter, self._next_number()), is_write=False)])

    def _write(self, key: bytes) -> _Request:
        mark = mark_of(self._letter, self._next_number())
        return _Request([self._appending(key, mark)], [_Access(mark, is_write=True)])

    def _transaction(self, key: bytes) -> _Request:
        number = self._next_number()
        first = mark_of(self._letter, number, OPENING)
        second = mark_of(self._letter, number, CLOSING)
        commands = _MULTI, (b"APPEND", key, first), (b"GET", key), self._appending(key, second), _EXEC
        accesses = _Access(first, is_write=True), _Access(first, is_write=False), _Access(second, is_write=True)
        return _Request(commands, accesses)

    def _bystander(self, key: bytes) -> _Request:
        """Draws a command that leaves the string alone. A sequence ends before SCRIPT EXISTS."""
        choices = (b"PING",), (b"PUBLISH", self._prefix.encode(), key), (b"SCRIPT", b"EXISTS", b"0" * 40)
        return _Request([self.random.choice(choices)])

    def _appending(self, key: bytes, mark: bytes) -> Sequence[bytes]:
        """Draws an APPEND, or a script that calls it. The leader sends some of those back."""
        append = b"APPEND", key, mark
        if self.random.random() < 0.7:
            return append
        ending = self.random.choice((b"", b"", b"", ASKS_NODE))
        return b"EVAL", script_calling([append], ending), b"1", key

    # --- replies ------------------------------------------------------------------------------------------------------

    def _on_next_reply(self, key: bytes, floor: int, ended: list[_Request | None], reply: object) -> None:
        """Has the checker judge a reply. `floor` is the string's known length when the pipeline was sent."""
        request = ended.pop(0)
        if request is None or not request.accesses:
            return
        if isinstance(reply, Exception):
            self._on_failed(key, request.accesses, reply)
            return
        replies = reply if isinstance(reply, list) else [reply]
        for access, each in zip(request.accesses, replies, strict=True):
            self._on_accessed(key, access, each, max(floor, self._seen.get(key, 0)))

    def _on_accessed(self, key: bytes, access: _Access, reply: object, floor: int) -> None:
        string = self._strings[key]
        if isinstance(reply, Exception):
            self._on_failed(key, [access], reply)
        elif access.is_write and isinstance(reply, int):
            self._seen[key] = reply // MARK_BYTES
            string.on_appended(access.mark, self._seen[key], floor)
        elif not access.is_write and isinstance(reply, bytes | None):
            value = reply or b""
            self._seen[key] = len(value) // MARK_BYTES
            string.on_read(access.mark, value, floor)
        else:
            self.world.say("Q1", self.name, f"{access.mark!r} got the reply to another command: {reply!r}")

    def _on_failed(self, key: bytes, accesses: Sequence[_Access], error: Exception) -> None:
        written = [access.mark for access in accesses if access.is_write]
        if not written:
            self._strings[key].on_read_failed(accesses[0].mark, error)
        elif result_of(error) == "fail":
            self._strings[key].on_refused(written)
