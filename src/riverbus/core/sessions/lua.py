"""Runs scripts in Lua, within the node's turns. native/src/lua.rs has the language and its libraries.

A script runs at once while the turn has budget left, and otherwise goes on in the run queue. Its time is counted in
steps, not read from a clock. It has a machine to itself until it ends, so a slow one holds up no other.
Only memory is shared: of the scripts that need much of it, one runs at a time.

A machine keeps the scripts that it has compiled. It is reused, unless it has become large or its script was aborted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from riverbus import limits
from riverbus._native import LuaMachine
from riverbus.commands import Command
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import NOTHING, Task
from riverbus.core.model.refusals import (
    SCRIPT_KILLED,
    SCRIPT_NO_MEMORY,
    SCRIPT_RESULT_TOO_LARGE,
    SCRIPT_TOO_LARGE,
    SCRIPT_TOO_SLOW,
)
from riverbus.core.ports.interfaces import Caller, Script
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


class LuaInterpreter:
    """Implements `Interpreter`. `spawn` adds a task to `queue`, and `seed` decides what `math.random` returns."""

    def __init__(self, queue: RunQueue, spawn: Callable[[Task[None]], None], codec: Codec, seed: int) -> None:
        self.queue = queue
        self.spawn = spawn
        self.codec = codec
        self._seed = seed
        self._idle: list[LuaMachine] = []
        self._running: dict[_Run, None] = {}
        self._queued: deque[tuple[Script, Caller]] = deque()  # until fewer are running
        self._large: list[_Run] = []  # the first may use much memory, and the others wait for that

    def run(self, script: Script, caller: Caller) -> None:
        if len(self._running) >= limits.SCRIPTS_RUNNING_MAX:
            self._queued.append((script, caller))
        elif (run := self._admit(script, caller)) is not None and run.advance():
            self.spawn(run.task())

    def stop(self) -> bool:
        """Aborts the scripts that have run long. If there are none, it aborts the one that has run longest."""
        if not self._running:
            return False
        long = [run for run in self._running if run.spent_us > limits.SCRIPT_LONG_US]
        for run in long or [max(self._running, key=lambda run: run.spent_us)]:
            run.abort(SCRIPT_KILLED)
        return True

    def _admit(self, script: Script, caller: Caller) -> _Run | None:
        try:
            machine = self._idle.pop() if self._idle else _new_machine()
        except OSError:
            caller.stopped(SCRIPT_NO_MEMORY)
            return None
        run = _Run(self, machine, script, caller)
        self._running[run] = None
        return run

    # --- for its runs -------------------------------------------------------------------------------------------------

    def next_seed(self) -> int:
        """48 bits from Knuth's MMIX generator."""
        self._seed = (self._seed * 6364136223846793005 + 1442695040888963407) % 2**64
        return self._seed >> 16

    def may_grow(self, run: _Run) -> bool:
        """If not, the run's task is spawned when it may."""
        self._large.append(run)
        return len(self._large) == 1

    def release(self, run: _Run, machine: LuaMachine | None) -> None:
        del self._running[run]
        is_small = machine is not None and machine.memory_bytes <= limits.SCRIPT_SMALL_BYTES // 2
        if machine is not None and is_small and len(self._idle) < limits.SCRIPT_MACHINES_IDLE_MAX:
            self._idle.append(machine)
        if run in self._large:
            was_first = self._large[0] is run
            self._large.remove(run)
            if was_first and self._large:
                self.spawn(self._large[0].task())
        while self._queued and len(self._running) < limits.SCRIPTS_RUNNING_MAX:
            if (following := self._admit(*self._queued.popleft())) is not None:
                self.spawn(following.task())


def _new_machine() -> LuaMachine:
    memory = limits.SCRIPT_SMALL_BYTES, limits.SCRIPT_MEMORY_BYTES
    sizes = limits.SCRIPT_COMMANDS_BYTES_MAX, limits.SCRIPT_ERROR_BYTES_MAX
    return LuaMachine(_Limits(limits.SCRIPT_SLICE_US, *memory, *sizes))


class _Run:
    """One script, from its start until it ends or is aborted. Then it has no machine."""

    __slots__ = ("_caller", "_interpreter", "_is_calling", "_machine", "_reply", "_script", "spent_us")

    def __init__(self, interpreter: LuaInterpreter, machine: LuaMachine, script: Script, caller: Caller) -> None:
        self.spent_us = 0  # 0 until it has started
        self._interpreter = interpreter
        self._machine: LuaMachine | None = machine
        self._script = script
        self._caller = caller
        self._reply: Reply = NOTHING  # one that the script has not got yet
        self._is_calling = False

    def task(self) -> Task[None]:
        while self.advance():
            yield 0  # `advance` has charged the queue

    def advance(self) -> bool:
        """Goes on until the script ends or has to wait. Returns True if the budget is used up before that."""
        queue, script, call, answer = self._interpreter.queue, self._script, self._caller.call, self._answer
        command_in_script, _, encoders = self._interpreter.codec
        while (machine := self._machine) is not None:
            if queue.left <= 0:
                return True
            if (reply := self._reply) is not NOTHING:
                self._reply = NOTHING
                event = machine.answer(reply, encoders)
            elif self.spent_us:
                event = machine.resume()
            else:
                asked, seed = script.call, self._interpreter.next_seed()
                keys, arguments = (None, ()) if asked is None else (tuple(asked.keys), tuple(asked.arguments))
                event = machine.start(script.text, script.digest, keys, arguments, script.protocol, seed)
            cost_us = machine.cost_us + limits.SCRIPT_CALL_US
            queue.left -= cost_us
            self.spent_us += cost_us
            if self.spent_us > limits.SCRIPT_TIME_US:
                self.abort(SCRIPT_TOO_SLOW)
            elif isinstance(event, list):
                self._is_calling = True
                call(command_in_script(event, script.is_read_only), answer)
                self._is_calling = False
                if self._reply is NOTHING:
                    break
            elif not self._on_event(*event):
                break
        return False

    def abort(self, error: ErrorReply) -> None:
        if self._machine is not None:
            self._machine = None
            self._interpreter.release(self, None)
            self._caller.stopped(error)

    def _answer(self, reply: Reply) -> None:
        self._reply = reply
        if not self._is_calling and self.advance():
            self._interpreter.spawn(self.task())

    def _on_event(self, kind: str, words: list[bytes]) -> bool:
        """Returns whether the script goes on now."""
        if kind == "returned" and len(words[0]) > limits.OUTBOX_REPLIES_BYTES_MAX:
            self.abort(SCRIPT_RESULT_TOO_LARGE)
        elif kind in ("returned", "failed"):
            machine, self._machine = self._machine, None
            self._interpreter.release(self, machine)
            [data] = words
            self._caller.ended(ErrorReply(data.decode(errors="surrogateescape")) if kind == "failed" else Encoded(data))
        elif kind == "checks":
            asked = self._interpreter.codec.command_to_check(words)
            self._reply = asked if isinstance(asked, ErrorReply) else int(self._caller.is_allowed(asked))
        elif kind == "grows":
            return self._interpreter.may_grow(self)
        elif kind != "paused":
            self.abort(SCRIPT_TOO_LARGE if kind == "too large" else SCRIPT_NO_MEMORY)
        return True
