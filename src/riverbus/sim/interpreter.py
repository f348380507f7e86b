"""Scripts without Lua, which needs a process of its own: a script is a list of commands, one on each line."""

from __future__ import annotations

from riverbus.commands import Eval, ScriptLoad
from riverbus.core.ports import Caller
from riverbus.messages import ErrorReply, Reply
from riverbus.wire.redis.table import noun_in_script


class SimInterpreter:
    """Implements `Interpreter`. A script returns its last reply. An error ends it, as with `redis.call`."""

    def __init__(self) -> None:
        self._caller: Caller | None = None

    def run(self, command: Eval | ScriptLoad, digest: bytes, script: bytes, protocol: int, caller: Caller) -> None:
        lines = iter(script.splitlines() if isinstance(command, Eval) else ())
        self._caller = caller

        def go_on(reply: Reply) -> None:
            if self._caller is not caller:
                return
            if isinstance(reply, ErrorReply) or (line := next(lines, None)) is None:
                self._caller = None
                caller.ended(reply)
            else:
                caller.call(noun_in_script(line.split(), is_read_only=False), go_on)

        go_on(None)

    def stop(self) -> None:
        caller, self._caller = self._caller, None
        if caller is not None:
            caller.stopped(ErrorReply("ERR the script was killed"))
