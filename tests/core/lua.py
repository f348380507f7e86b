"""Lua without a node: the interpreter, its run queue, and a caller."""

from riverbus.commands import Eval
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.ports.interfaces import Script
from riverbus.core.sessions.lua import Codec, LuaInterpreter
from riverbus.messages import ErrorReply
from riverbus.wire.redis.encoders import ENCODERS
from riverbus.wire.redis.table import command_in_script, command_to_check

CODEC = Codec(command_in_script, command_to_check, ENCODERS)
GET = "redis.call('get', 'k')"
_TURNS_MAX = 100_000


class Caller:
    """Answers a command with its key, at once or into `answers`. `data` is the encoded result."""

    def __init__(self, answers=None):
        self.answers = answers
        self.commands = []
        self.data = None
        self.is_aborted = False

    @property
    def result(self):
        """The text of an error, or the last word of a reply."""
        text = self.data.decode(errors="replace")
        return text[1:-2] if text.startswith("-") else text.split()[-1]

    def call(self, command, answer):
        self.commands.append(command)
        if self.answers is None:
            answer(command.key)
        else:
            self.answers.append(answer)

    def ended(self, reply):
        assert self.data is None
        self.data = ENCODERS[0](reply)

    def stopped(self, error):
        assert isinstance(error, ErrorReply)
        self.is_aborted = True
        self.ended(error)


class Lua:
    def __init__(self, seed=0):
        self.queue = RunQueue()
        self.interpreter = LuaInterpreter(self.queue, self.queue.add, CODEC, seed)
        self.turns = 0

    def start(self, text, *arguments, answers=None, digest=b""):
        caller = Caller(answers)
        text = text if isinstance(text, bytes) else text.encode()
        self.interpreter.run(Script(text, digest, Eval(b"", (), arguments)), caller)
        return caller

    def settle(self):
        for _ in range(_TURNS_MAX):
            self.turns += 1
            if not self.queue.run():
                return
        raise AssertionError("the scripts don't end")

    def run(self, text, *arguments, digest=b""):
        caller = self.start(text, *arguments, digest=digest)
        self.settle()
        return caller

    def result(self, text, *arguments):
        return self.run(text, *arguments).result
