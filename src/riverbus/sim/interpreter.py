"""Scripts without Lua, which needs a process of its own: a script is a list of commands, one on each line."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from riverbus.core.ports.interfaces import Caller, Script
from riverbus.messages import ErrorReply, Reply
from riverbus.wire.redis.table import command_in_script


class SimInterpreter:
    """Implements `Interpreter`. A script returns its last reply. An error ends it, as with `redis.call`.

    `defer` delays each step, so that scripts interleave with each other and with the log.
    """

    def __init__(self, defer: Callable[[Callable[[], None]], object] = lambda step: step()) -> None:
        self._defer = defer

    def run(self, script: Script, caller: Caller) -> None:
        self._answer(script, caller, iter(script.text.splitlines() if script.call else ()), None)

    def _answer(self, script: Script, caller: Caller, lines: Iterator[bytes], reply: Reply) -> None:
        if isinstance(reply, ErrorReply) or (line := next(lines, None)) is None:
            self._defer(partial(caller.ended, reply))
        else:
            command = command_in_script(line.split(), script.is_read_only)
            self._defer(partial(caller.call, command, partial(self._answer, script, caller, lines)))

    def stop(self) -> bool:
        return False
