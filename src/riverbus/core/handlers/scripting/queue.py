"""Runs the slow-path scripts of one connection in order, and sends their replies."""

from __future__ import annotations

from collections import deque
from functools import partial

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import Command
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.handlers.scripting.jobs import Answer, Job
from riverbus.core.handlers.scripting.slow_path import run_here
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.refusals import NO_SCRIPT_RUNS
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import Execution
from riverbus.messages import Encoded, ErrorReply, Reply

_JOB_US = 50  # what the run queue is charged for a job of the slow path, beside its scripts
_JOB_BYTES = 256  # the memory of a job, beside its strings
_ITEM_BYTES = 32  # the memory of a string, beside its bytes


class ScriptQueue(Execution):
    """The unanswered scripts of one connection. While there are any, no other command starts."""

    __slots__ = ("_answer", "jobs")

    def __init__(self, session: Session) -> None:
        self._session = session
        self.slots = {}
        self._command_bytes = self._reply_bytes = 0
        self.jobs: deque[Job] = deque()
        self._answer: Answer | None = None  # see `ask`
        session.pipeline.execution = self
        session.is_alone = True

    def add(self, job: Job) -> None:
        """Appends a job, and starts it if it is the only one."""
        job.size = _JOB_BYTES + size_of((job.command, job.queued), _ITEM_BYTES)
        self._command_bytes += job.size
        self._session.hold_behind(job.slot)  # the connection gets the script's messages after its reply
        if job.is_muted:
            self._session.pipeline.adopt(job).is_muted = True
        self.jobs.append(job)
        if len(self.jobs) == 1:
            self._session.registry.spawn(self._run())

    def advance(self) -> None:
        """Does nothing: each job is started by the end of the one before it."""

    def finish(self, reply: Reply) -> None:
        """Removes the connection's oldest script from the queue, and sends `reply` to the client."""
        if not self.jobs:
            return  # the connection is closed
        session = self._session
        job = self.jobs.popleft()
        self._command_bytes -= job.size
        if not self.jobs:
            session.pipeline.execution = None
            session.is_alone = False
        is_short = type(reply) is Encoded and len(reply.data) <= limits.SHORT_REPLY_BYTES
        is_written = is_short and job.answer(reply, CHUNK_BYTES, session.backend.time(), session.counters.latencies)
        if not is_written:
            pending = session.pipeline.adopt(job)
            pending.asked = None  # SLOWLOG leaves out commands that wait by their nature
            pending.resolve(reply)

    def on_closed(self) -> None:
        self.jobs.clear()
        self.answer(NO_SCRIPT_RUNS)

    def _run(self) -> Task[None]:
        """Runs and answers all jobs."""
        while self.jobs:
            self.finish((yield from run_here(self._session, self.jobs[0], self)))
            yield _JOB_US

    def await_read_index(self, shards: set[int]) -> Task[ErrorReply | None]:
        """Waits for a read index, which then serves all jobs that were in the queue when it began."""
        session = self._session
        jobs = list(self.jobs)
        error = yield from awaiting(session.registry, partial(session.backend.await_read_index, sorted(shards)))
        if error is not None:
            return error_reply(error)
        for job in jobs:
            job.fresh_shards |= shards
        return None

    def ask(self, command: Command) -> Steps:
        """Runs a command by its usual handler, and returns its reply. That comes through `answer` or `on_resolved`."""

        def begin(answer: Answer) -> None:
            self._answer = answer
            self._session.pipeline.run_for(self, command)

        return (yield from awaiting(self._session.registry, begin))

    def answer(self, reply: Reply) -> None:
        answer = self._answer
        self._answer = None
        if answer is not None:
            answer(reply)

    def reserve(self, pending: PendingReply) -> None:
        """Does nothing: only one command is asked at a time."""

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        self.answer(reply)
