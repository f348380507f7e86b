"""Scripts that are lists of commands, for tests of what scripts do to a node."""

from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.ports.interfaces import Script
from riverbus.core.sessions.lua import LuaInterpreter
from riverbus.sim.scripts import Delayed, script_calling
from tests.core.lua import CODEC

# A line passes through Lua as one word, because it may have more than `unpack` takes.
_CODEC = CODEC._replace(command_in_script=lambda words, *rest: CODEC.command_in_script(words[0].split(), *rest))


class LineInterpreter:
    """Runs a text with a command in each line, in Lua and without pauses. Implements `Interpreter`.

    An error ends a script. It returns its last reply as the node gave it, not encoded. `defer` delays each step.
    """

    def __init__(self, defer=lambda step: step()):
        queue = RunQueue()
        queue.left = 2**62
        self._lua = Delayed(LuaInterpreter(queue, queue.add, _CODEC, 0), defer)

    def stop(self):
        return self._lua.stop()

    def run(self, script, caller):
        text = script_calling([line] for line in script.text.splitlines())
        self._lua.run(Script(text, b"", script.call, is_read_only=script.is_read_only), _LastReply(caller))


class _LastReply:
    def __init__(self, caller):
        self._caller = caller
        self._reply = None
        self.stopped = caller.stopped

    def call(self, command, answer):
        def remember(reply):
            self._reply = reply
            answer(reply)

        self._caller.call(command, remember)

    def ended(self, _):
        self._caller.ended(self._reply)
