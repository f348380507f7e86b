"""Scripts without Lua, which needs a process of its own: a script is a list of commands, one on each line."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from riverbus.core.interpreter import Caller, Script
from riverbus.messages import ErrorReply, Reply
from riverbus.wire.redis.table import noun_in_script


class SimInterpreter:
    """Implements `Interpreter`. A script returns its last reply. An error ends it, as with `redis.call`.

    `defer` delays each step, so that scripts interleave with each other and with the log.
    """

    def __init__(self, defer: Callable[[Callable[[], None]], object] = lambda step: step()) -> None:
        self._defer = defer

    def run(self, script: Script, caller: Caller) -> None:
        lines = iter(script.text.splitlines() if script.call else ())

        def answer(reply: Reply) -> None:
            self._defer(partial(step, reply))

        def step(reply: Reply) -> None:
            if isinstance(reply, ErrorReply) or (line := next(lines, None)) is None:
                caller.ended(reply)
            else:
                caller.call(noun_in_script(line.split(), script.is_read_only), answer)

        answer(None)

    def stop(self) -> bool:
        return False
