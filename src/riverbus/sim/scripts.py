"""Scripts in the simulator. They run in the real Lua, but each of their steps is delayed, so that they interleave."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from riverbus.commands import Command
from riverbus.core.ports.interfaces import Caller, Interpreter, Script
from riverbus.messages import ErrorReply, Reply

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
    """Implements `Interpreter`. `defer` gets each command of a script, and its end."""

    def __init__(self, interpreter: Interpreter, defer: Defer) -> None:
        self._interpreter = interpreter
        self._defer = defer

    def run(self, script: Script, caller: Caller) -> None:
        self._interpreter.run(script, _DelayedCaller(caller, self._defer))

    def stop(self) -> bool:
        return self._interpreter.stop()


class _DelayedCaller:
    def __init__(self, caller: Caller, defer: Defer) -> None:
        self._caller = caller
        self._defer = defer
        self._is_stopped = False

    def call(self, command: Command, answer: Callable[[Reply], None]) -> None:
        self._defer(lambda: None if self._is_stopped else self._caller.call(command, answer))

    def is_allowed(self, command: Command) -> bool:
        return self._caller.is_allowed(command)

    def ended(self, reply: Reply) -> None:
        self._defer(partial(self._caller.ended, reply))

    def stopped(self, error: ErrorReply) -> None:
        self._is_stopped = True
        self._caller.stopped(error)
