"""Keeps the scripts of a connection in order, from their commands to their replies.

The first scripts of the queue travel to their shard's leader as one write, or else the first one takes the slow path.
The others wait until that has ended, because any script may be sent back.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from itertools import islice

from riverbus import limits
from riverbus.commands import Command, Eval, ScriptAnswers, ScriptCall, ScriptCalls
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.handlers.scripting.jobs import Answer, Job, awaiting
from riverbus.core.handlers.scripting.slow_path import run_here
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.refusals import NO_SCRIPT_RUNS
from riverbus.core.ports.writes import Write
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import Execution
from riverbus.messages import DiskFull, Encoded, ErrorReply, NotAccepted, OutcomeUnknown, Reply

_JOB_US = 50  # what the run queue is charged for a job of the slow path, beside its scripts
_new = tuple.__new__  # makes a named tuple in half the time


class ScriptQueue(Execution):
    """Holds up a connection while it has jobs, but for further scripts."""

    __slots__ = ("_answer", "_jobs")

    def __init__(self, session: Session) -> None:
        self._session = session
        self.slots = {}
        self._command_bytes = self._reply_bytes = 0
        self._jobs: deque[Job] = deque()
        self._answer: Answer | None = None  # see `ask`

    def admits(self, command: Command) -> bool:
        has_room = len(self._jobs) < limits.SCRIPTS_PIPELINED_MAX and self._command_bytes < limits.DRAFT_BYTES
        return has_room and type(command) is Eval

    def add(self, job: Job) -> None:
        self._session.pipeline.begin_execution(self, job.pending)
        self._command_bytes += job.size
        self._jobs.append(job)
        if len(self._jobs) == 1:
            self._start()

    def advance(self) -> None:
        """Does nothing: each job is started by the end of the one before it."""

    def _start(self, was_passed_over: bool = False) -> None:
        registry = self._session.registry
        if self._jobs[0].call is None:
            registry.spawn(self._run_here())
        else:
            registry.scripting.at_end_of_turn(self._send, was_passed_over)

    def _finish(self, reply: Reply) -> None:
        """Answers the first job."""
        if not self._jobs:
            return  # the connection is closed
        job = self._jobs.popleft()
        self._command_bytes -= job.size
        if not self._jobs:
            self._session.pipeline.execution = None
        job.pending.resolve(reply)

    def on_closed(self) -> None:
        self._jobs.clear()
        self.answer(NO_SCRIPT_RUNS)

    # --- at the leader ------------------------------------------------------------------------------------------------

    def _send(self) -> None:
        """Submits the first scripts, as far as they are for the same leader."""
        if not self._jobs:
            return
        session, first = self._session, self._jobs[0]
        staying = session.registry.scripting.staying
        calls: list[ScriptCall] = []
        size = 0
        for job in islice(self._jobs, limits.SCRIPT_CALLS_MAX):
            if job.call is None or job.shard != first.shard or size >= limits.ENTRY_BYTES_TARGET:
                break
            if staying and session.backend.time() < staying.get(job.call.digest, 0):
                break
            calls.append(job.call)
            size += job.size
        stamp = session.registry.scripting.user_stamps.of(session.user)
        if not calls or stamp is None or stamp[0] != session.user_created:
            first.call = None
            self._start()
            return
        fields = tuple(calls), session.user, stamp, session.protocol, session.database, first.awaited
        write = Write((_new(ScriptCalls, fields),), self._on_written, session, len(calls), shards=(first.shard,))
        write.plain_count, write.size = limits.SCRIPT_CALL_WORK * len(calls), size
        session.backend.submit(write)

    def _on_written(self, write: Write) -> None:
        if not self._jobs:
            return
        [result], sent = write.results, write.slot
        was_passed_over = False
        if type(result) is ScriptAnswers:
            if result.messages:
                self._count_messages(result.messages)
            for data in result.replies[:sent]:
                self._finish(_error_in(data) if data.startswith(b"-") else _new(Encoded, (data,)))
            if len(result.replies) < sent and self._jobs:
                self._follow_verdict(self._jobs[0], result)
            was_passed_over = not result.replies
        elif isinstance(result, NotAccepted | OutcomeUnknown) and not isinstance(result, DiskFull):
            for _ in range(sent):
                self._finish(error_reply(result))
        else:  # the leader has not run them. Even with a full disk, they may read and delete
            for job in islice(self._jobs, sent):
                job.call = None
        if self._jobs:
            self._start(was_passed_over)

    def _count_messages(self, count: int) -> None:
        session = self._session
        session.published += count
        session.counters.published_messages += count
        session.counters.count_publishes(count, session.backend.time() - self._jobs[0].pending.began, False)

    def _follow_verdict(self, job: Job, answers: ScriptAnswers) -> None:
        assert job.call is not None
        if answers.verdict == "again" and len(job.awaited) < limits.SCRIPT_TRIES:
            job.awaited += answers.reserved
        elif answers.verdict == "with source" and job.call.source is None:
            job.call = job.call._replace(source=job.source)
        else:
            if answers.verdict == "stay":
                self._session.registry.scripting.let_stay(job.call.digest)
            job.call = None

    # --- on the slow path ---------------------------------------------------------------------------------------------

    def _run_here(self) -> Task[None]:
        while self._jobs and self._jobs[0].call is None:
            yield _JOB_US
            if self._jobs:
                self._finish((yield from run_here(self._session, self._jobs[0], self)))
        if self._jobs:
            self._start()

    def await_read_index(self, shards: set[int]) -> Task[ErrorReply | None]:
        """Waits for a read index, which then serves all jobs that were in the queue when it began."""
        session, jobs = self._session, list(self._jobs)
        error = yield from awaiting(session.registry, partial(session.backend.await_read_index, sorted(shards)))
        if error is not None:
            return error_reply(error)
        for job in jobs:
            job.fresh_shards |= shards
        return None

    def ask(self, command: Command) -> Steps:
        """Has a command's usual handler answer it. Its reply comes to `answer` or to `on_resolved`."""

        def begin(answer: Answer) -> None:
            self._answer = answer
            self._session.pipeline.run_for(self, command)

        return (yield from awaiting(self._session.registry, begin))

    def answer(self, reply: Reply) -> None:
        answer, self._answer = self._answer, None
        if answer is not None:
            answer(reply)

    def reserve(self, pending: PendingReply) -> None:
        """Does nothing: only one command is asked at a time."""

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        self.answer(reply)


def _error_in(data: bytes) -> ErrorReply:
    """Decodes an error, so that it is counted."""
    return ErrorReply(data[1:-2].decode(errors="surrogateescape"))
