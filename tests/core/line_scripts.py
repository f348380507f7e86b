"""Scripts that are lists of commands, for tests of what scripts do to a node."""

from types import GeneratorType

from msgspec.structs import replace

from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.sessions.lua import LuaInterpreter
from riverbus.messages import Encoded, ErrorReply
from riverbus.sim.scripts import Delayed, script_calling
from tests.core.lua import CODEC

# A line passes through Lua as one word, because it may have more than `unpack` takes.
_CODEC = CODEC._replace(command_in_script=lambda words, *rest: CODEC.command_in_script(words[0].split(), *rest))


class LineInterpreter:
    """Runs a text with a command in each line, in Lua and without pauses. Implements `Interpreter`.

    An error ends a script. It returns its last reply as the node gave it, not as Lua would. `defer` delays each step.
    """

    def __init__(self, defer=lambda step: step()):
        queue = RunQueue()
        queue.left = 2**62
        self._lua = Delayed(LuaInterpreter(queue, _CODEC, 0), defer)

    def stop(self):
        return self._lua.stop()

    def run(self, script, caller):
        text = script_calling([line] for line in script.text.splitlines())
        last = _LastReply(caller)
        yield from self._lua.run(replace(script, text=text, digest=b""), last)
        return as_returned(last.reply, script)


def as_returned(reply, script):
    return reply if isinstance(reply, ErrorReply) else Encoded(CODEC.encoders[script.protocol - 2](reply))


def calling(caller, command):
    reply = caller.call(command)
    return (yield from reply) if isinstance(reply, GeneratorType) else reply


class _LastReply:
    def __init__(self, caller):
        self.draft = caller.draft
        self.reply = None
        self._caller = caller

    def call(self, command):
        self.reply = yield from calling(self._caller, command)
        return self.reply
