"""Runs Lua scripts cooperatively within the node's event loop. native/src/lua.rs implements Lua and its libraries.

A script runs as a task that pauses only when its time slice is used up or when a command that it calls must wait. Its
running time is measured by counting interpreter steps, not by reading a clock.

Each script has exclusive use of one Lua virtual machine until it ends, so a slow script does not block other scripts.
Memory is the only shared resource. A script that needs a large amount of memory waits for a permit that only one script
can hold at a time. The memory limits scale with the node's memory (model/request_budget.py).

A virtual machine caches its compiled scripts and libraries. It is reused for later scripts, unless it has grown large
or its script was aborted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import chain, islice
from types import GeneratorType
from typing import Any, NamedTuple

import msgspec

from riverbus import limits
from riverbus._native import LuaMachine, NotYet
from riverbus.commands import FACTS, Command, Eval, Order, PopFirst
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import LazyArray, Steps, Task, drained, slices
from riverbus.core.model.refusals import (
    LIBRARY_TOO_SLOW,
    SCRIPT_KILLED,
    SCRIPT_NO_MEMORY,
    SCRIPT_RESULT_TOO_LARGE,
    SCRIPT_TOO_LARGE,
    SCRIPT_TOO_SLOW,
)
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.ports.interfaces import Caller, RunningFunction, Script, ScriptAborted
from riverbus.core.sessions.long_replies import CHUNK_BYTES, BoundedEncoder, StreamingEncoder
from riverbus.messages import Couples, Encoded, ErrorReply, Fields, Members, Reply


class Codec(NamedTuple):
    """The part of wire/redis/ that scripts need."""

    parsers: Sequence[Callable[[list[bytes]], Command]]  # for scripts that may write, and for read-only ones
    command_to_check: Callable[[list[bytes]], Command | ErrorReply]
    encoders: tuple[BoundedEncoder, BoundedEncoder]  # of RESP2 and RESP3


class _Limits(NamedTuple):
    slice_us: int
    small_bytes: int
    memory_bytes: int
    command_bytes: int
    error_bytes: int


class _Run(msgspec.Struct, eq=False):
    script: Script
    idle: list[LuaMachine]  # where its machine goes afterwards
    spent_us: int = 0
    is_killed: bool = False


class LuaInterpreter:
    """Runs scripts on a pool of Lua machines.

    Implements `Interpreter`. Scripts are charged to `queue`, and `seed` decides what `math.random` returns.
    """

    def __init__(self, queue: RunQueue, codec: Codec, seed: int, budget: RequestBudget | None = None) -> None:
        self._budget = budget or RequestBudget()
        self._queue = queue
        self._codec = codec
        self._encoders = codec.encoders[0].encode, codec.encoders[1].encode
        self._seed = seed
        self._idle: list[LuaMachine] = []
        self._idle_size = self._budget.size  # the budget that those were made for
        self._running: dict[_Run, None] = {}
        self._queued: deque[Gate] = deque()  # of the scripts that wait until fewer are running

    def run(self, script: Script, caller: Caller) -> Task[Encoded | ErrorReply]:
        """Runs a script in slices, passes its commands to `caller`, and returns its reply. Raises ScriptAborted."""
        queue, meter, call = self._queue, caller.draft, caller.call
        encoders = self._encoders
        if queue.left <= 0:
            yield 0
        if self._running and not script.is_urgent:
            yield from self._wait_for_room(script.permit)
        if self._idle_size != self._budget.size:
            self._idle, self._idle_size = [], self._budget.size
        most_us = limits.DRAFT_SCRIPT_US if script.is_urgent else limits.SCRIPT_TIME_US
        too_slow = SCRIPT_TOO_SLOW
        if script.is_library and script.call is None:
            most_us, too_slow = limits.LIBRARY_LOAD_US, LIBRARY_TOO_SLOW
        run = _Run(script, self._idle)
        self._running[run] = None
        try:
            machine = self._idle.pop() if self._idle else self._new_machine()
            event = self._start(machine, script)
            while True:
                cost_us = machine.cost_us + limits.SCRIPT_CALL_US
                run.spent_us += cost_us
                queue.left -= cost_us
                if queue.left <= 0:
                    yield 0
                if run.is_killed or run.spent_us > most_us:
                    raise ScriptAborted(SCRIPT_KILLED if run.is_killed else too_slow)
                is_command = type(event) is not tuple
                if is_command:
                    work_before = meter.work
                    reply: Any = call(event)
                    is_task = type(reply) is GeneratorType
                    if is_task:
                        reply = yield from reply
                    work_us = limits.WORK_US * (meter.work - work_before)
                    queue.left -= work_us
                    if is_task or work_us > limits.QUANTUM_US:
                        reply = yield from _encode_if_long(event, reply, self._codec.encoders[machine.is_resp3])
                    event = machine.answer(reply, encoders)
                elif event[0] in ("returned", "failed"):
                    return self._end(run, machine, *event)
                elif event[0] == "checks":
                    event = machine.answer(self._check(event[1], caller), encoders)
                else:
                    yield from self._before_resume(event[0], script.permit)
                    event = machine.resume()
        except Exception as error:
            has_broken_off_command = isinstance(error, NotYet | OSError)  # the caller must know that
            if run.is_killed and not has_broken_off_command:
                raise ScriptAborted(SCRIPT_KILLED) from None  # or a leader would send it back, to run again
            raise
        finally:
            del self._running[run]
            if self._queued and self._has_room:
                self._queued.popleft().open()

    def stop(self, functions: bool = False) -> bool:
        """Aborts the scripts, or the functions, that have run long, or else the one that has run longest."""
        alive = [run for run in self._running if not run.is_killed and run.script.is_library == functions]
        if not alive:
            return False
        long = [run for run in alive if run.spent_us > limits.SCRIPT_LONG_US]
        for run in long or [max(alive, key=lambda run: run.spent_us)]:
            run.is_killed = True
            if run.script.permit is not None:
                run.script.permit.cancel_wait()
        return True

    def running_function(self) -> RunningFunction | None:
        """Returns the function that has run longest, with the beginning of its command."""
        for run in sorted(self._running, key=lambda run: -run.spent_us):
            function, call = run.script.function, run.script.call
            if function is not None and call is not None:
                verb = call.command.encode() if isinstance(call, Eval) else b"fcall"
                arguments = islice(chain(call.keys, call.arguments), limits.RUNNING_ARGUMENTS_MAX)
                shown = [each[: limits.RUNNING_ARGUMENT_BYTES_MAX] for each in arguments]
                words = verb, function.name, b"%d" % len(call.keys), *shown
                return RunningFunction(run.spent_us // 1000, function.name, words)
        return None

    def _start(self, machine: LuaMachine, script: Script) -> Any:
        """Starts the script with 48 bits from Knuth's MMIX generator as its seed. Returns the first event."""
        self._seed = (self._seed * 6364136223846793005 + 1442695040888963407) % 2**64
        asked = script.call
        keys, arguments = (None, ()) if asked is None else (tuple(asked.keys), tuple(asked.arguments))
        parse = self._codec.parsers[script.is_read_only]
        digest = script.digest
        name = b"" if script.is_library else None
        if script.function is not None:
            digest, name = script.function.version, script.function.name
        return machine.start(script.text, digest, keys, arguments, script.protocol, self._seed >> 16, parse, name)

    def _end(self, run: _Run, machine: LuaMachine, kind: str, words: list[bytes]) -> Encoded | ErrorReply:
        """Returns the reply of a script that has ended, and keeps its machine for reuse if that is small."""
        [data] = words
        if len(data) > limits.OUTBOX_REPLIES_BYTES_MAX:
            raise ScriptAborted(SCRIPT_RESULT_TOO_LARGE)
        is_small = machine.memory_bytes <= limits.SCRIPT_SMALL_BYTES // 2
        if is_small and len(run.idle) < limits.SCRIPT_MACHINES_IDLE_MAX:
            run.idle.append(machine)
        if kind == "failed":
            return ErrorReply(data.decode(errors="surrogateescape"))
        return tuple.__new__(Encoded, words)

    def _check(self, words: list[bytes], caller: Caller) -> Reply:
        """Answers `redis.acl_check_cmd`: 1 if the script's user may run the command in `words`, else 0, or an error."""
        asked = self._codec.command_to_check(words)
        return asked if isinstance(asked, ErrorReply) else int(caller.is_allowed(asked))

    def _before_resume(self, kind: str, permit: Permit | None) -> Task[None]:
        """Waits until a suspended script may resume: at once after a time slice, or when it may take more memory.

        `kind` says why it was suspended. Raises ScriptAborted if it is out of memory or was killed.
        """
        if kind == "paused":
            return
        if kind == "too large":
            raise ScriptAborted(self._budget.explained(SCRIPT_TOO_LARGE))
        if kind != "grows" or permit is None:
            raise ScriptAborted(self._budget.explained(SCRIPT_NO_MEMORY))
        if not (yield from permit.acquire()):
            raise ScriptAborted(SCRIPT_KILLED)

    @property
    def _has_room(self) -> bool:
        return len(self._running) < min(limits.SCRIPTS_RUNNING_MAX, self._budget.small_scripts)

    def _wait_for_room(self, permit: Permit | None) -> Task[None]:
        if permit is not None and permit.is_granted:
            return  # it is a later script of an EXEC, and all the running ones may be waiting for its permit
        join = self._queued.append
        while not self._has_room:
            gate = Gate(is_closed=True)
            join(gate)
            yield from waiting_for(gate)
            join = self._queued.appendleft  # a new script may have taken the room

    def _new_machine(self) -> LuaMachine:
        memory = limits.SCRIPT_SMALL_BYTES, min(limits.SCRIPT_MEMORY_BYTES, self._budget.unlogged_bytes)
        sizes = min(limits.SCRIPT_COMMANDS_BYTES_MAX, self._budget.size), limits.SCRIPT_ERROR_BYTES_MAX
        try:
            return LuaMachine(_Limits(limits.SCRIPT_SLICE_US, *memory, *sizes))
        except OSError:
            raise ScriptAborted(SCRIPT_NO_MEMORY) from None


def _encode_if_long(command: Command, reply: Reply, encoder: BoundedEncoder) -> Steps:
    """Encodes a long reply in steps. That of a read is emptied meanwhile, because to free it at once is slow, too."""
    if type(reply) is bytes or encoder.encode_within(reply, CHUNK_BYTES) is not None:
        return reply
    if type(command) is PopFirst and isinstance(reply, list) and command.limit is not None:
        key, popped = reply
        reply = [key, (yield from _copied(popped))]
    elif FACTS[type(command)].order is Order.WRITE:
        if not isinstance(reply, Couples | Members):
            return reply  # the encoder would empty its lists, but the commit needs the result
    elif isinstance(reply, Couples | Fields | Members) and isinstance(reply.items, list):
        reply = LazyArray(drained(reply.items), type(reply))
    return (yield from StreamingEncoder(encoder, UNLIMITED, lambda _: None).encode(reply))


def _copied(popped: list[Any]) -> Steps:
    """Copies the elements or pairs of a pop, for the encoder to empty."""
    copies: list[Reply] = []
    for some in slices(popped):
        copies += [each[:] for each in some]
        yield len(some)
    return copies
