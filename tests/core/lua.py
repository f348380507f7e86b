"""Lua without a node: the interpreter, its run queue, and a caller."""

from functools import partial
from types import SimpleNamespace

from riverbus.commands import Eval
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.ports.interfaces import Script, ScriptAborted
from riverbus.core.sessions.lua import Codec, LuaInterpreter
from riverbus.wire.redis.encoders import ENCODERS
from riverbus.wire.redis.table import SCRIPT_PARSERS, command_to_check

CODEC = Codec(SCRIPT_PARSERS, command_to_check, ENCODERS)
GET = "redis.call('get', 'k')"
_TURNS_MAX = 100_000


class Caller:
    """Answers a command with its key, at once or into `answers`. `data` is the encoded result."""

    def __init__(self, answers=None):
        self.answers = answers
        self.draft = SimpleNamespace(work=0)
        self.commands = []
        self.data = None
        self.is_aborted = False

    @property
    def result(self):
        """The text of an error, or the last word of a reply."""
        text = self.data.decode(errors="replace")
        return text[1:-2] if text.startswith("-") else text.split()[-1]

    def call(self, command):
        self.commands.append(command)
        return command.key if self.answers is None else self._await_answer()

    def _await_answer(self):
        gate, replies = Gate(is_closed=True), []

        def answer(reply):
            replies.append(reply)
            gate.open()

        self.answers.append(answer)
        yield from waiting_for(gate)
        return replies[0]

    def run(self, interpreter, script):
        try:
            reply = yield from interpreter.run(script, self)
        except ScriptAborted as aborted:
            reply = aborted.error
            self.is_aborted = True
        if script.permit is not None:
            script.permit.release()
        self.data = ENCODERS[0].encode(reply)


class Lua:
    def __init__(self, seed=0, codec=CODEC):
        self.queue = RunQueue()
        self.interpreter = LuaInterpreter(self.queue, codec, seed)
        self.large = []
        self.turns = 0

    def start(self, text, *arguments, answers=None, digest=b"", is_urgent=False):
        """Gives a script its first quantum, if the turn has any budget left. It goes on in the run queue."""
        caller = Caller(answers)
        text = text if isinstance(text, bytes) else text.encode()
        script = Script(text, digest, Eval(b"", (), arguments), is_urgent=is_urgent)
        script.permit = None if is_urgent else Permit(self.large)
        task = caller.run(self.interpreter, script)
        has_ended = self.queue.left > 0 and self.queue.advance(task)
        if not has_ended and not self.queue.park(partial(self.queue.add, task)):
            self.queue.add(task)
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
