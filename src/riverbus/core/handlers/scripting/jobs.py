"""The scripts of a connection, from their commands to their replies.

Its scripts take effect in order. So at any time they either run at this node or are away at one leader, and those that
belong elsewhere are held until these have ended.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Protocol

import msgspec

from riverbus import limits
from riverbus.commands import Command, Eval
from riverbus.core.access.rights import Rights
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.model.refusals import NO_SCRIPT_RUNS
from riverbus.core.ports.interfaces import ReplyEncoder
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import Execution
from riverbus.messages import ErrorReply, Reply

Answer = Callable[[Reply], None]

SENT_BACK = ErrorReply("ERR the script has to run at the node of its client")  # no client sees it


class Job(msgspec.Struct, eq=False):
    """One script, an EXEC with scripts among its commands, or a request of another node. See script_scheduler.py."""

    session: Session
    line: ScriptLine | Guest
    commands: Sequence[Command]
    watched: Mapping[bytes, int] | None  # None: it is no EXEC
    locks: tuple[Hashable, ...]  # the first is its connection
    shards: frozenset[int]  # of the keys that it declares
    lane: Hashable | None
    start_batch: Callable[[int, list[Job]], None]
    began: float
    size: int = 0
    pending: PendingReply | None = None  # a guest has none
    reads_first: bool = False  # it probably writes nothing, so it waits for a read index before it runs
    stays: bool = False  # it is not sent to the leader
    error: ErrorReply | None = None  # why it was aborted
    conflicts: int = 0
    reserved: frozenset[bytes] = frozenset()  # by conflicts of batches that began with it


class Guest(msgspec.Struct, eq=False):
    """At a leader, the sender of a job: one connection of another node. `origin` and `number` are the job's ticket."""

    origin: int
    number: int
    shard: int
    rights: Rights | None
    protocol: int
    encoder: ReplyEncoder
    is_current: Callable[[], bool]  # this node leads in the term of the request, and its user is unchanged
    on_end: Callable[[Guest, Job, Reply], None]
    replies: tuple[bytes, ...] = ()  # of its last attempt
    stopped_at: int | None = None  # the script that has caused the job's `error`
    may_be_logged: bool = False

    def finish(self, job: Job, reply: Reply) -> None:
        self.on_end(self, job, reply)


class ToLeaders(Protocol):
    def takes(self, job: Job) -> bool:
        """Should the job run at another node?"""

    def add(self, line: ScriptLine) -> None:
        """Takes jobs from the front of `line.held`, in this turn or the next. `line.on_back` follows."""


class ScriptLine(Execution):
    """Holds up a connection while it has jobs, but for further scripts. The jobs end in order."""

    __slots__ = ("_answers", "_asking", "_is_away", "_jobs", "_scheduled", "held")

    def __init__(self, session: Session) -> None:
        self._session, self.slots = session, {}
        self._jobs = self._scheduled = self._command_bytes = self._reply_bytes = 0
        self._is_away = False
        self.held: deque[Job] = deque()
        self._answers: dict[PendingReply, Answer] = {}
        self._asking: Answer | None = None

    def admits(self, command: Command) -> bool:
        has_room = self._jobs < 2 * limits.SCRIPT_BATCH_MAX and self._command_bytes < limits.SCRIPT_COMMANDS_BYTES_MAX
        return has_room and type(command) is Eval

    def add(self, job: Job) -> None:
        assert job.pending is not None
        self._jobs += 1
        self._command_bytes += job.size
        self._session.pipeline.begin_execution(self, job.pending)
        self.held.append(job)
        self._pass_on()

    def _pass_on(self) -> None:
        scheduler = self._session.registry.script_scheduler
        forwarder: ToLeaders | None = scheduler.forwarder
        while self.held and not self._is_away:
            if forwarder is not None and forwarder.takes(self.held[0]):
                if not self._scheduled:
                    self._is_away = True
                    forwarder.add(self)
                return
            self._scheduled += 1
            job, claimed = self.held.popleft(), self._session.registry.blocked.claims.newest
            scheduler.add(job, bool(claimed) and not claimed.keys().isdisjoint(job.locks))

    def on_back(self, again: Sequence[Job] = ()) -> None:
        """The jobs that were away are answered, but for those that have to run `again`."""
        self._is_away = False
        if again or self.held:
            self.held.extendleft(reversed(again))
            self._pass_on()

    def finish(self, job: Job, reply: Reply) -> None:
        """Answers the connection's oldest job."""
        self._jobs -= 1
        self._command_bytes -= job.size
        if not self._is_away:
            self._scheduled -= 1
            if self.held and not self._scheduled:
                self._pass_on()
        if not self._session.is_closed:
            assert job.pending is not None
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
