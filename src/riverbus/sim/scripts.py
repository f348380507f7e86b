"""Script support for the simulator.

Scripts run in the real Lua interpreter, which consumes no simulated time. To simulate slow scripts, this module wraps
the interpreter and delays some of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from types import GeneratorType

from riverbus.commands import Command
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.ports.interfaces import Caller, Interpreter, RunningFunction, Script
from riverbus.messages import Encoded, ErrorReply

Defer = Callable[[Callable[[], None]], object]

_SCRIPT = b"""local reply
for _, command in ipairs({%b}) do
  reply = redis.pcall(unpack(command))
  if type(reply) == 'table' and reply.err then break end
end
%b
return reply"""
_LASTS = b"-- lasts "
_RAISED_AT = "@user_script:"  # only an error that a script raises names its line
_DELAY_S_MAX = 0.001
_SLICE_S = 0.05


def script_calling(commands: Iterable[Sequence[bytes]], ending: bytes = b"") -> bytes:
    """Returns a script that calls the commands until one fails, runs the Lua in `ending`, and returns the last reply.

    No word may have `]=]` in it.
    """
    tables = [b"{%b}" % b", ".join(b"[=[%b]=]" % word for word in words) for words in commands]
    return _SCRIPT % (b", ".join(tables), ending)


def lasting(seconds: float) -> bytes:
    """Returns a comment that makes `Paced` keep its script running for so long after the last command."""
    return _LASTS + b"%g" % seconds


class Paced:
    """Implements `Interpreter`. It delays a share of the scripts, and gives those that are `lasting` their time."""

    def __init__(
        self, interpreter: Interpreter, after: Callable[[float, Callable[[], None]], None], random: Random, share: float
    ) -> None:
        self._interpreter = interpreter
        self._delayed = Delayed(interpreter, lambda step: after(random.uniform(0.0, _DELAY_S_MAX), step))
        self._after = after
        self._random = random
        self._share = share

    def run(self, script: Script, caller: Caller) -> Task[Encoded | ErrorReply]:
        interpreter: Interpreter = self._delayed if self._random.random() < self._share else self._interpreter
        reply = yield from interpreter.run(script, caller)
        _, is_lasting, rest = script.text.partition(_LASTS)
        has_broken_off = isinstance(reply, ErrorReply) and _RAISED_AT in reply.text  # so it never got that far
        seconds = float(rest.split()[0]) if is_lasting and not has_broken_off else 0.0
        for _slice in range(round(seconds / _SLICE_S)):
            yield from _delay(partial(self._after, _SLICE_S))
            yield 0  # as Lua pauses, so that the script is checked for conflicts
        return reply

    def stop(self, functions: bool = False) -> bool:
        return self._interpreter.stop(functions)

    def running_function(self) -> RunningFunction | None:
        return self._interpreter.running_function()


class Delayed:
    """Implements `Interpreter`. A script waits before each command and at its end, until `defer` calls back."""

    def __init__(self, interpreter: Interpreter, defer: Defer) -> None:
        self._interpreter = interpreter
        self._defer = defer

    def run(self, script: Script, caller: Caller) -> Task[Encoded | ErrorReply]:
        reply = yield from self._interpreter.run(script, _DelayedCaller(caller, self._defer))
        yield from _delay(self._defer)
        return reply

    def stop(self, functions: bool = False) -> bool:
        return self._interpreter.stop(functions)

    def running_function(self) -> RunningFunction | None:
        return self._interpreter.running_function()


class _DelayedCaller:
    def __init__(self, caller: Caller, defer: Defer) -> None:
        self.draft = caller.draft
        self._caller = caller
        self._defer = defer

    def call(self, command: Command) -> Steps:
        yield from _delay(self._defer)
        reply = self._caller.call(command)
        return (yield from reply) if isinstance(reply, GeneratorType) else reply

    def is_allowed(self, command: Command) -> bool:
        return self._caller.is_allowed(command)


def _delay(defer: Defer) -> Task[None]:
    gate = Gate(is_closed=True)
    defer(gate.open)
    if gate.is_closed:
        yield from waiting_for(gate)
