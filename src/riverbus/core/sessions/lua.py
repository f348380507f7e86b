"""Runs scripts in Lua, within the node's turns. native/src/lua.rs has the language and its libraries.

A script is a task, which pauses only when its quantum is used up or a command has to wait. Its time is counted in
steps, not read from a clock. It has a machine to itself until it ends, so a slow one holds up no other.
Only memory is shared: of the scripts that need much of it, one runs at a time.

A machine keeps the scripts that it has compiled. It is reused, unless it has become large or its script was aborted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from types import GeneratorType
from typing import Any, NamedTuple

import msgspec

from riverbus import limits
from riverbus._native import LuaMachine
from riverbus.commands import Command
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Task
from riverbus.core.model.refusals import (
    SCRIPT_KILLED,
    SCRIPT_NO_MEMORY,
    SCRIPT_RESULT_TOO_LARGE,
    SCRIPT_TOO_LARGE,
    SCRIPT_TOO_SLOW,
)
from riverbus.core.ports.interfaces import Caller, Script, ScriptAborted
from riverbus.messages import Encoded, ErrorReply, Reply


class Codec(NamedTuple):
    """The part of wire/redis/ that scripts need."""

    command_in_script: Callable[[list[bytes], bool], Command]
    command_to_check: Callable[[list[bytes]], Command | ErrorReply]
    encoders: tuple[Callable[[Reply], bytes], Callable[[Reply], bytes]]  # of RESP2 and RESP3


class _Limits(NamedTuple):
    slice_us: int
    small_bytes: int
    memory_bytes: int
    command_bytes: int
    error_bytes: int


class _Run(msgspec.Struct, eq=False):
    spent_us: int = 0
    is_killed: bool = False
    gate: Gate | None = None  # if it needs much memory: open once it may have that


class LuaInterpreter:
    """Implements `Interpreter`. Scripts are charged to `queue`, and `seed` decides what `math.random` returns."""

    def __init__(self, queue: RunQueue, codec: Codec, seed: int) -> None:
        self._queue = queue
        self._codec = codec
        self._seed = seed
        self._idle: list[LuaMachine] = []
        self._running: dict[_Run, None] = {}
        self._queued: deque[Gate] = deque()  # of the scripts that wait until fewer are running
        self._large: list[Gate] = []  # the first script may use much memory, and the others wait for that

    def run(self, script: Script, caller: Caller) -> Task[Encoded | ErrorReply]:
        queue, meter, call = self._queue, caller.draft, caller.call
        command_in_script, _, encoders = self._codec
        if queue.left <= 0:
            yield 0
        if len(self._running) >= limits.SCRIPTS_RUNNING_MAX and not script.is_urgent:
            yield from self._wait_for_room()
        most_us = limits.DRAFT_SCRIPT_US if script.is_urgent else limits.SCRIPT_TIME_US
        run = _Run()
        self._running[run] = None
        try:
            machine = self._idle.pop() if self._idle else _new_machine()
            event = self._start(machine, script)
            while True:
                cost_us = machine.cost_us + limits.SCRIPT_CALL_US
                run.spent_us += cost_us
                queue.left -= cost_us
                if queue.left <= 0:
                    yield 0
                if run.is_killed or run.spent_us > most_us:
                    raise ScriptAborted(SCRIPT_KILLED if run.is_killed else SCRIPT_TOO_SLOW)
                if isinstance(event, list):
                    work_before = meter.work
                    reply = call(command_in_script(event, script.is_read_only))
                    if type(reply) is GeneratorType:
                        reply = yield from reply
                    queue.left -= limits.WORK_US * (meter.work - work_before)
                    event = machine.answer(reply, encoders)
                elif event[0] in ("returned", "failed"):
                    return self._end(machine, *event)
                elif event[0] == "checks":
                    event = machine.answer(self._check(event[1], caller), encoders)
                else:
                    yield from self._before_resume(event[0], run, script)
                    event = machine.resume()
        finally:
            del self._running[run]
            if run.gate is not None or self._queued:
                self._wake_next(run)

    def stop(self) -> bool:
        """Aborts the scripts that have run long. If there are none, it aborts the one that has run longest."""
        alive = [run for run in self._running if not run.is_killed]
        if not alive:
            return False
        long = [run for run in alive if run.spent_us > limits.SCRIPT_LONG_US]
        for run in long or [max(alive, key=lambda run: run.spent_us)]:
            run.is_killed = True
            if run.gate is not None:
                run.gate.open()
        return True

    def _start(self, machine: LuaMachine, script: Script) -> Any:
        """Starts the script with 48 bits from Knuth's MMIX generator as its seed. Returns the first event."""
        self._seed = (self._seed * 6364136223846793005 + 1442695040888963407) % 2**64
        asked = script.call
        keys, arguments = (None, ()) if asked is None else (tuple(asked.keys), tuple(asked.arguments))
        return machine.start(script.text, script.digest, keys, arguments, script.protocol, self._seed >> 16)

    def _end(self, machine: LuaMachine, kind: str, words: list[bytes]) -> Encoded | ErrorReply:
        [data] = words
        if len(data) > limits.OUTBOX_REPLIES_BYTES_MAX:
            raise ScriptAborted(SCRIPT_RESULT_TOO_LARGE)
        is_small = machine.memory_bytes <= limits.SCRIPT_SMALL_BYTES // 2
        if is_small and len(self._idle) < limits.SCRIPT_MACHINES_IDLE_MAX:
            self._idle.append(machine)
        return ErrorReply(data.decode(errors="surrogateescape")) if kind == "failed" else Encoded(data)

    def _check(self, words: list[bytes], caller: Caller) -> Reply:
        """Answers `redis.acl_check_cmd`."""
        asked = self._codec.command_to_check(words)
        return asked if isinstance(asked, ErrorReply) else int(caller.is_allowed(asked))

    def _before_resume(self, kind: str, run: _Run, script: Script) -> Task[None]:
        """Waits until a machine that has stopped for this reason may go on. Raises ScriptAborted if it may not."""
        if kind == "paused":
            return
        if kind != "grows" or script.is_urgent:
            raise ScriptAborted(SCRIPT_TOO_LARGE if kind == "too large" else SCRIPT_NO_MEMORY)
        run.gate = Gate(is_closed=bool(self._large))
        self._large.append(run.gate)
        yield from waiting_for(run.gate)
        if run.is_killed:
            raise ScriptAborted(SCRIPT_KILLED)

    def _wait_for_room(self) -> Task[None]:
        join = self._queued.append
        while len(self._running) >= limits.SCRIPTS_RUNNING_MAX:
            gate = Gate(is_closed=True)
            join(gate)
            yield from waiting_for(gate)
            join = self._queued.appendleft  # a new script may have taken the room

    def _wake_next(self, ended: _Run) -> None:
        if ended.gate is not None:
            self._large.remove(ended.gate)
            if self._large:
                self._large[0].open()
        if self._queued and len(self._running) < limits.SCRIPTS_RUNNING_MAX:
            self._queued.popleft().open()


def _new_machine() -> LuaMachine:
    memory = limits.SCRIPT_SMALL_BYTES, limits.SCRIPT_MEMORY_BYTES
    sizes = limits.SCRIPT_COMMANDS_BYTES_MAX, limits.SCRIPT_ERROR_BYTES_MAX
    try:
        return LuaMachine(_Limits(limits.SCRIPT_SLICE_US, *memory, *sizes))
    except OSError:
        raise ScriptAborted(SCRIPT_NO_MEMORY) from None
