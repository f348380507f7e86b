"""Runs a batch of jobs on one rehearsal, with the result of running them in order.

A job starts once those before it that declare one of its keys have ended. If an undeclared key breaks the order, or a
job is aborted or refused, the batch is cut there. The jobs before the cut commit, and the others run again.

A published message gets its id from the log, so no later XADD to that name could know its own id. Such a batch puts its
publishes last. It is cut instead if that would reorder the writes of a connection, or if a command could notice it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from riverbus import limits
from riverbus.commands import Command, Eval, Order, Publish, ScriptLoad, keys_of, stored_name
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.handlers.parts import new_estimate
from riverbus.core.handlers.reads import version_of
from riverbus.core.handlers.scripting.attempts import Attempt
from riverbus.core.handlers.scripting.commits import Commit, release
from riverbus.core.handlers.scripting.jobs import Job, ScriptLine
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.levels import STAMPS
from riverbus.core.model.refusals import NO_INTERPRETER, SCRIPT_CONFLICT
from riverbus.core.model.sizes import script_bytes_max, script_work_max
from riverbus.core.ports.writes import messages_in
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import aborted
from riverbus.core.state.rehearsal import Rehearsal
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, Reply, reply_bytes

SCRIPTS = (Eval, ScriptLoad)  # the commands that need the interpreter


def one_by_one(commands: Sequence[Command]) -> list[Command]:
    """Pipelined publishes are one command. This splits them."""
    singles: list[Command] = []
    for command in commands:
        if isinstance(command, Publish):
            singles += [command._replace(payloads=[payload]) for payload in command.payloads]
        else:
            singles.append(command)
    return singles


def run_scripts(session: Session, commands: Sequence[Command], watched: Mapping[bytes, int] | None = None) -> Reply:
    """Runs commands, some of them scripts, atomically. With `watched`, the reply is that of EXEC."""
    scheduler, pipeline = session.registry.script_scheduler, session.pipeline
    if scheduler.interpreter is None:
        return NO_INTERPRETER
    names: list[bytes] = []
    for command in commands:
        if isinstance(command, Eval) and command.database:
            names += [stored_name(key, command.database) for key in command.keys]
        else:
            names += keys_of(command)
    line = pipeline.execution if isinstance(pipeline.execution, ScriptLine) else ScriptLine(session)
    pending, size = PendingReply(pipeline, Order.FREE), sum(map(command_bytes, commands))
    locks: tuple[bytes | int, ...] = (session.id, *names)
    shards = frozenset(map(session.backend.shard_of, names))
    is_alone = bool(watched) or len(commands) > 1 or type(commands[0]) is not Eval
    may_pool = not is_alone and len(shards) == 1
    job = Job(session, line, pending, commands, size, watched, locks, shards, ScriptBatch.start, is_alone, may_pool)
    line.add(job)
    scheduler.add(job)
    return NOTHING


class ScriptBatch:
    """`load` and `size` are those of all its commands. For the shards in `fresh` it has awaited a read index."""

    rehearsal: Rehearsal  # once the shards are fresh

    def __init__(self, jobs: list[Job]) -> None:
        self.jobs = jobs
        self._session = jobs[0].session
        self.load, level = new_estimate(self._session), self._session.backend.view.level
        if len(jobs) == 1:
            self.load.work_max = script_work_max(level)
        self.size_max = script_bytes_max(level)
        self.size = 0
        self.failure: ErrorReply | None = None  # of a read from the disk, which has left the rehearsal unusable
        self.fresh = set(jobs[0].shards)
        self._attempts: list[Attempt] = []
        self._cut = len(jobs)
        self._running = 0
        self._busy: set[bytes | int] = set()  # the keys that running jobs declare
        self.last_user: dict[bytes, int] = {}  # by key: the position of an attempt
        self._is_starting = False
        self._closes_at = 0.0

    @classmethod
    def start(cls, jobs: list[Job]) -> None:
        batch, first = cls(jobs), jobs[0]
        if first.error is not None or first.session.is_closed:
            batch._finish([first.error])
        else:
            first.session.backend.await_read_index(sorted(first.shards), batch._on_read_index)

    def _on_read_index(self, error: BusError | None) -> None:
        if error is not None:
            self._refuse_all(error)
        elif (warming := self._session.registry.warming) is None:
            self._begin()
        else:
            keys = [key for job in self.jobs for key in (*job.locks, *(job.watched or ())) if isinstance(key, bytes)]
            warming.then([(key, None) for key in keys], self._begin, self._refuse_all)

    def _refuse_all(self, error: BusError) -> None:
        self._finish([error_reply(error)] * len(self.jobs))

    def _begin(self) -> None:
        watched = self.jobs[0].watched
        try:
            has_conflict = watched and any(version_of(self._session, key) != then for key, then in watched.items())
        except OSError as error:
            self.refused(self._session.registry.reads.report(error))
            return
        if has_conflict:
            self._finish([NULL_ARRAY])
        else:
            self.rehearsal = Rehearsal(self.load.keyspace_of, 0)
            self._closes_at = self._session.backend.time() + limits.SCRIPT_BATCH_S
            self._advance()

    # --- running ------------------------------------------------------------------------------------------------------

    def _advance(self) -> None:
        self._is_starting, is_late = True, self._session.backend.time() > self._closes_at
        while (at := len(self._attempts)) < self._cut and self._busy.isdisjoint(keys := self.jobs[at].locks[1:]):
            passed = at and self._attempts[-1].published.intersection(keys)
            if (at and is_late) or (passed and not self._may_pass(at, passed)):
                self._cut = at
                break
            self._busy.update(keys)
            self._running += 1
            self._attempts.append(Attempt(self, at, self.jobs[at]))
            self._attempts[-1].advance()
        self._is_starting = False
        if not self._running:
            self._commit()

    def _may_pass(self, at: int, published: set[bytes]) -> bool:
        """May the writes of this job come before the batch's publishes to these names?"""
        earlier = [job.session for job in self.jobs[:at]]
        return self.jobs[at].session not in earlier and published.isdisjoint(self.rehearsal.order_sensitive)

    def expel(self, attempt: Attempt) -> None:
        """The attempt does not count, and its job gets a batch of its own."""
        attempt.job.is_alone = True
        self._cut = min(self._cut, attempt.at)

    def on_ended(self, attempt: Attempt) -> None:
        self._running -= 1
        self._busy.difference_update(attempt.job.locks)
        if attempt.at:
            self.size += sum(map(reply_bytes, attempt.replies))
            if self.size > self.size_max:
                attempt.replies.clear()
                self.expel(attempt)
        if not self._is_starting and (not self._running or len(self._attempts) < self._cut):
            self._advance()

    # --- committing ---------------------------------------------------------------------------------------------------

    def _commit(self) -> None:
        if not self._cut:
            self._finish([])
            return
        if self.failure is not None:
            self._fail(self.failure)
            return
        first = self._attempts[0]
        if first.refusal is not None and first.effects:
            self.refused(first.refusal)
            return
        used, effects, published = dict(first.used), list(first.effects), first.published
        shards, publishes_last = set(used.values()), False
        for attempt in self._attempts[1 : self._cut]:
            own, passes = set(attempt.used.values()), publishes_last or not published.isdisjoint(attempt.used)
            published |= attempt.published
            is_spread = own != shards and len(own | shards) > 1  # a script of one shard must stay atomic
            if is_spread or (passes and not self._may_pass(attempt.at, published)):
                self._cut = attempt.at
                break
            shards |= own
            used |= attempt.used
            effects += attempt.effects
            publishes_last = passes
        if publishes_last:
            effects.sort(key=lambda effect: type(effect.command) is Publish)
        try:
            Commit(self, used, effects, is_shared=self._cut > 1).begin()
        except OSError as error:  # it reads the state only before it submits
            self._fail(self._session.registry.reads.report(error))

    def _fail(self, error: ErrorReply) -> None:
        """Several jobs run again, each alone, so that only those fail that need what can't be read."""
        self._cut = len(self._attempts)
        self.refused(error)

    def committed(self, error: ErrorReply | None) -> None:
        """An error replaces the replies."""
        counted, now = self._attempts[: self._cut], self._session.backend.time()
        for each in counted:
            if count := messages_in([effect.command for effect in each.effects]):
                self._session.counters.count_publishes(count, now - each.job.pending.began, error is not None)
        self._finish([error or (each.replies[0] if each.job.watched is None else each.replies) for each in counted])

    def refused(self, refusal: ErrorReply) -> None:
        if self._cut == 1:
            self._finish([refusal if self.jobs[0].watched is None else aborted(refusal.text)])
            return
        for attempt in self._attempts:
            self.expel(attempt)
        self._finish([])

    def conflicted(self) -> None:
        first = self.jobs[0]
        first.conflicts += 1
        if first.conflicts >= limits.SCRIPT_TRIES:
            first.is_alone = True
            if self._session.backend.view.level < STAMPS or first.conflicts >= 2 * limits.SCRIPT_TRIES:
                first.error = SCRIPT_CONFLICT
        self._finish([])

    def _finish(self, replies: Sequence[Reply]) -> None:
        """Answers the first jobs. The others run again, and then also lock the keys that they did not declare."""
        attempts, self._attempts, done = self._attempts, [], len(replies)
        self._session.registry.script_scheduler.unlock(self.jobs, self.jobs[done:])
        for attempt in attempts[done:]:
            attempt.job.locks = tuple(dict.fromkeys((*attempt.job.locks, *attempt.used)))
        for job, reply in zip(self.jobs, replies, strict=False):
            if job.reserved:
                release(job)
            job.line.finish(job, reply)
