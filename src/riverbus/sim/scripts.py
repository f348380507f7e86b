"""Scripts in the simulator. They run in the real Lua, but each of their steps is delayed, so that they interleave."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from types import GeneratorType

from riverbus.commands import Command
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.ports.interfaces import Caller, Interpreter, Script
from riverbus.messages import Encoded, ErrorReply

Defer = Callable[[Callable[[], None]], object]

_SCRIPT = b"""local reply
for _, command in ipairs({%b}) do
  reply = redis.pcall(unpack(command))
  if type(reply) == 'table' and reply.err then break end
end
return reply"""


def script_calling(commands: Iterable[Sequence[bytes]]) -> bytes:
    """A script that calls the commands until one fails, and returns the last reply. No word may have `]=]` in it."""
    return _SCRIPT % b", ".join(b"{%b}" % b", ".join(b"[=[%b]=]" % word for word in words) for words in commands)


class Delayed:
    """Implements `Interpreter`. A script waits before each command and at its end, until `defer` calls back."""

    def __init__(self, interpreter: Interpreter, defer: Defer) -> None:
        self._interpreter = interpreter
        self._defer = defer

    def run(self, script: Script, caller: Caller) -> Task[Encoded | ErrorReply]:
        reply = yield from self._interpreter.run(script, _DelayedCaller(caller, self._defer))
        yield from _delay(self._defer)
        return reply

    def stop(self) -> bool:
        return self._interpreter.stop()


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
