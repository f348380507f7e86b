"""The scripts of a connection, from their commands to their replies."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from riverbus import limits
from riverbus.commands import Command, Eval
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.model.refusals import NO_SCRIPT_RUNS
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import Execution
from riverbus.messages import ErrorReply, Reply

Answer = Callable[[Reply], None]


class Job(msgspec.Struct, eq=False):
    """One script, or an EXEC with scripts among its commands. See script_scheduler.py."""

    session: Session
    line: ScriptLine
    pending: PendingReply
    commands: Sequence[Command]
    size: int
    watched: Mapping[bytes, int] | None  # None: it is no EXEC
    locks: tuple[bytes | int, ...]
    shards: frozenset[int]
    start_batch: Callable[[list[Job]], None]
    is_alone: bool
    may_pool: bool
    is_exclusive: bool = False  # see `Script` for these two
    is_suspect: bool = False
    error: ErrorReply | None = None  # why it was aborted
    conflicts: int = 0
    reserved: frozenset[bytes] = frozenset()  # by conflicts of batches that began with it


class ScriptLine(Execution):
    """Holds up a connection while it has jobs, but for further scripts. The jobs end in order."""

    __slots__ = ("_answers", "_asking", "_jobs")

    def __init__(self, session: Session) -> None:
        self._session, self.slots = session, {}
        self._jobs = self._command_bytes = self._reply_bytes = 0
        self._answers: dict[PendingReply, Answer] = {}
        self._asking: Answer | None = None

    def admits(self, command: Command) -> bool:
        has_room = self._jobs < 2 * limits.SCRIPT_BATCH_MAX and self._command_bytes < limits.SCRIPT_COMMANDS_BYTES_MAX
        return has_room and type(command) is Eval

    def add(self, job: Job) -> None:
        self._jobs += 1
        self._command_bytes += job.size
        self._session.pipeline.begin_execution(self, job.pending)

    def finish(self, job: Job, reply: Reply) -> None:
        self._jobs -= 1
        self._command_bytes -= job.size
        if not self._session.is_closed:
            if not self._jobs:
                self._session.pipeline.execution = None
            job.pending.resolve(reply)

    def advance(self) -> None:
        """Only the interpreter moves scripts on."""

    # --- commands about the node or all shards, which their usual handlers answer -------------------------------------

    def ask(self, command: Command, answer: Answer) -> None:
        self._asking = answer
        self._session.pipeline.run_for(self, command)
        if self._asking is not None:
            self.answer(NO_SCRIPT_RUNS)  # the connection was closed meanwhile

    def _take_asking(self) -> Answer:
        answer, self._asking = self._asking, None
        assert answer is not None
        return answer

    def answer(self, reply: Reply) -> None:
        self._take_asking()(reply)

    def reserve(self, pending: PendingReply) -> None:
        self._answers[pending] = self._take_asking()

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        if pending in self._answers:
            self._answers.pop(pending)(reply)

    def on_closed(self) -> None:
        while self._answers:
            self._answers.popitem()[1](NO_SCRIPT_RUNS)  # the interpreter waits for it
