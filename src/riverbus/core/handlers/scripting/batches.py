"""Runs the jobs of a batch one after the other on one rehearsal, so each sees the effects of those before it.

The jobs that have run commit together, and the others wait for the next batch. A batch is cut short when it is full or
late, when a job is aborted or refused, and when a job goes into another shard.

A published message gets its id from the log, so no later XADD to that name could know its own id. Such a batch puts its
publishes last. It is cut instead if that would reorder the writes of a connection, or if a command could notice it.

A leader runs a batch of one shard without a read index, because its commit proves its reads (commits.py). The
shard's other writes wait meanwhile (consensus/script_rounds.py).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence

from riverbus import limits
from riverbus.commands import Command, Eval, Order, Publish, ScriptFlush, ScriptLoad, keys_of, stored_name
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.handlers.reads import has_changed
from riverbus.core.handlers.scripting.attempts import Attempt
from riverbus.core.handlers.scripting.commits import Commit, Effect, release
from riverbus.core.handlers.scripting.jobs import SENT_BACK, Guest, Job, ScriptLine
from riverbus.core.local.state import between_entries, keyspaces_by_name
from riverbus.core.loop.steps import NOTHING, Task
from riverbus.core.model.levels import STAMPS
from riverbus.core.model.refusals import NO_INTERPRETER, NO_SCRIPT_RUNS, REPLY_TOO_LARGE, SCRIPT_CONFLICT
from riverbus.core.model.sizes import script_bytes_max, script_work_max
from riverbus.core.ports.interfaces import Cancellable
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import aborted
from riverbus.core.state.keys.estimate import Estimate
from riverbus.core.state.rehearsal import Rehearsal
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, Reply, reply_bytes

SCRIPTS = (Eval, ScriptLoad)  # the commands that need the interpreter
_SCRIPT_US, _WORK_US = 20, 10  # what the run queue is charged for a script, and for each unit of its work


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
    pipeline, first = session.pipeline, commands[0]
    if session.registry.script_scheduler.interpreter is None:
        return NO_INTERPRETER
    line = pipeline.execution if isinstance(pipeline.execution, ScriptLine) else ScriptLine(session)
    job = new_job(session, line, session.id, commands)
    job.watched, job.pending, job.size = watched, PendingReply(pipeline, Order.FREE), sum(map(command_bytes, commands))
    if watched is not None or not isinstance(first, Eval):
        # These commit entries of their own, so their batch must not hold the shard's writes.
        changes_scripts = any(isinstance(each, ScriptLoad | ScriptFlush) for each in commands)
        job.lane, job.stays, job.reads_first = None, True, bool(watched) or changes_scripts
    elif first.is_read_only:
        job.stays = job.reads_first = True
    line.add(job)
    return NOTHING


def new_job(session: Session, line: ScriptLine | Guest, connection: Hashable, commands: Sequence[Command]) -> Job:
    names: list[bytes] = []
    for command in commands:
        if not isinstance(command, Eval):
            names += keys_of(command)
        else:
            names += [stored_name(key, command.database) for key in command.keys] if command.database else command.keys
    backend = session.backend
    shards = frozenset(map(backend.shard_of, names))
    return Job(session, line, commands, None, (connection, *names), shards, shards, ScriptBatch.start, backend.time())


class ScriptBatch:
    """`attempts` are those that count, and `used`, `effects` and `guests` are theirs. It may read `shards`."""

    def __init__(self, number: int, jobs: list[Job]) -> None:
        self.jobs = jobs
        self.session = session = jobs[0].session
        self.rehearsal = Rehearsal(keyspaces_by_name(session.registry), 0)
        self.load = Estimate(self.rehearsal.keyspace_to_weigh, session.backend.wall_ms())  # of all jobs, like `size`
        self.load.work_max = script_work_max(level := session.backend.view.level)
        self.size, self.size_max = 0, script_bytes_max(level)
        self.shards = set(jobs[0].shards)
        self.is_fresh = True  # it awaits a read index before it reads a shard
        self.attempts: list[Attempt] = []
        self.used: dict[bytes, int] = {}
        self.effects: list[Effect] = []
        self.guests: list[Guest] = []
        self.has_publishes_last = False
        self._number = number
        self._used_shards: set[int] = set()
        self._published: set[bytes] = set()
        self._connections: set[Hashable] = set()
        self._current: Attempt | None = None
        self._is_closed = False  # it starts no further job
        self._began = 0.0
        self._timer: Cancellable | None = None
        self._release_writes: Callable[[], None] | None = None

    @classmethod
    def start(cls, number: int, jobs: list[Job]) -> None:
        batch, backend = cls(number, jobs), jobs[0].session.backend
        is_led = len(batch.shards) == 1 and backend.leads(*batch.shards) and backend.view.level >= STAMPS
        if is_led and not jobs[0].reads_first:
            batch.is_fresh, batch._release_writes = False, backend.hold_writes(*batch.shards)
            batch._warm()
        elif batch.shards and False in [job.error is not None or job.session.is_closed for job in jobs]:
            backend.await_read_index(sorted(batch.shards), batch._on_read_index)
        else:
            batch._warm()

    def _on_read_index(self, error: BusError | None) -> None:
        if error is None:  # an entry is being applied now, so the scripts wait for the run queue
            self.session.registry.spawn(self._after_read_index())
        else:
            self._finish([job.error or error_reply(error) for job in self.jobs])

    def _after_read_index(self) -> Task[None]:
        self._warm()
        yield 0

    def _warm(self) -> None:
        self._began = self.session.backend.time()
        if (warming := self.session.registry.warming) is None:
            self._begin()
            return
        keys = [key for job in self.jobs for key in (*job.locks, *(job.watched or ())) if isinstance(key, bytes)]
        self._watch()
        warming.then([(key, None) for key in keys], self._begin, self._on_stuck)

    def _on_stuck(self, error: BusError) -> None:
        if len(self.jobs) == 1:
            self._finish([error_reply(error)])
        elif self.jobs:
            self._scatter(self.jobs)

    def _begin(self) -> None:
        if not self.jobs:
            return  # it was overdue
        self._unwatch()
        registry, watched = self.session.registry, self.jobs[0].watched
        try:
            has_conflict = watched and any(has_changed(self.session, key, then) for key, then in watched.items())
        except OSError as error:
            self._finish([aborted(registry.reads.report(error).text)])
            return
        if has_conflict:
            self._finish([NULL_ARRAY])
        elif not registry.queue.advance(task := self._run()):
            registry.spawn(task)

    # --- running ------------------------------------------------------------------------------------------------------

    def _run(self) -> Task[None]:
        """Ends when it has begun the commit, or when an attempt pauses."""
        load = self.load
        while (attempt := self._current or self._next_attempt()) is not None:
            while not attempt.has_ended:
                work = load.work
                if not attempt.step():
                    self._watch()
                    return
                yield _SCRIPT_US + _WORK_US * (load.work - work)
            self._current = None
            self._take(attempt)
        yield from between_entries(self.session.registry, Commit(self).begin())
        self._end_round()

    def _end_round(self) -> None:
        if (release_writes := self._release_writes) is not None:
            self._release_writes = None
            release_writes()

    def wake(self) -> None:
        """The attempt for which it has paused goes on, or has ended."""
        self._unwatch()
        self.session.registry.spawn(self._run())

    def _next_attempt(self) -> Attempt | None:
        if (at := len(self.attempts)) and (
            self._is_closed
            or at == len(self.jobs)
            or self.load.work >= limits.SCRIPT_BATCH_WORK
            or self.size >= limits.SCRIPT_BATCH_BYTES
            or self.session.backend.time() > self._began + limits.SCRIPT_BATCH_S
        ):
            return None
        job = self.jobs[at]
        if job.session.is_closed:
            job.error = NO_SCRIPT_RUNS
        elif type(job.line) is Guest and job.error is None and not job.line.is_current():
            job.error = SENT_BACK
        self._current = Attempt(self, job, not at)
        return self._current

    def _take(self, attempt: Attempt) -> None:
        """Adds an attempt that has ended to the commit, if it may be in it."""
        job, guest = attempt.job, attempt.guest
        if attempt.is_dropped:
            self._is_closed = True
            return
        self.size += (reply_size := sum(map(reply_bytes, attempt.replies)))
        is_exec = job.watched is not None
        if is_exec and reply_size > limits.OUTBOX_REPLIES_BYTES_MAX:
            job.error = job.error or aborted(REPLY_TOO_LARGE.text)
        if guest is not None and job.error is None:
            if reply_size > limits.SCRIPT_FORWARD_BYTES_MAX or self.size > self.size_max:
                job.error, guest.stopped_at = SENT_BACK, 0
            else:
                guest.replies = tuple(map(guest.encoder.encode, attempt.replies))
        if job.error is not None:
            self._is_closed = bool(attempt.used)  # the rehearsal may have its writes
            attempt.effects, attempt.used, attempt.published, attempt.messages = [], {}, set(), 0
        elif attempt.refusal is not None:
            self._is_closed = True
            if attempt.effects:
                attempt.effects, attempt.messages = [], 0
            else:
                attempt.refusal = None  # the script's own reply stands
        if not self._joins(attempt):
            self._is_closed = True
            return
        self.attempts.append(attempt)
        self.used |= attempt.used
        self.effects += attempt.effects
        if guest is not None and job.error is None:
            self.guests.append(guest)

    def _joins(self, attempt: Attempt) -> bool:
        """May it commit with the attempts before it?"""
        job, published, shards = attempt.job, self._published, set(attempt.used.values())
        if attempt.guest is not None:
            shards.add(attempt.guest.shard)
        if self.attempts and shards != self._used_shards and len(shards | self._used_shards) > 1:
            return False  # a script of one shard must stay atomic
        passes = self.has_publishes_last or not published.isdisjoint(attempt.used)
        published |= attempt.published
        if passes and (job.locks[0] in self._connections or not published.isdisjoint(self.rehearsal.order_sensitive)):
            return False
        self.has_publishes_last = passes
        self._used_shards |= shards
        self._connections.add(job.locks[0])
        return True

    # --- waiting ------------------------------------------------------------------------------------------------------

    def _watch(self) -> None:
        """It waits for one job, or for the disk. The other jobs do so only for a short time."""
        if len(self.jobs) > 1:
            self._timer = self.session.backend.schedule(self._began + limits.SCRIPT_PATIENCE_S, self._on_overdue)

    def _unwatch(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_overdue(self) -> None:
        self._timer = None
        if self._current is None:
            self._scatter(self.jobs)
        elif self.attempts:  # they commit now, which outdates what it has read
            self._current.job.lane = None
            self._current.drop()
        else:
            self.session.registry.script_scheduler.end(self._number, self.jobs[1:], keep=self.jobs[0])
            del self.jobs[1:]

    # --- how its commit ends ------------------------------------------------------------------------------------------

    def is_outdated(self) -> bool:
        """Have the rights of a job changed since it began, or has the term of a guest ended?"""
        for attempt in self.attempts:
            if attempt.job.error is None and (
                attempt.rights is not attempt.job.session.rights
                if attempt.guest is None
                else not attempt.guest.is_current()
            ):
                return True
        return False

    def committed(self, error: ErrorReply | None) -> None:
        """An error replaces the replies."""
        now, replies = self.session.backend.time(), list[Reply]()
        for each in self.attempts:
            job, refusal = each.job, each.refusal
            if each.messages:
                self.session.counters.count_publishes(each.messages, now - job.began, error is not None)
            if refusal is not None and job.watched is not None:
                refusal = aborted(refusal.text)
            is_one = job.watched is None and each.guest is None
            replies.append(job.error or error or refusal or (each.replies[0] if is_one else each.replies))
        self._finish(replies)

    def refused(self, refusal: ErrorReply) -> None:
        """Several jobs run again, each alone, so that only those fail that are to blame."""
        first = self.jobs[0]
        if len(self.attempts) == 1:
            self._finish([first.error or (refusal if first.watched is None else aborted(refusal.text))])
        else:
            self._scatter(self.jobs[: len(self.attempts)])

    def conflicted(self) -> None:
        """The jobs get a lane of their own. Beside new jobs, whose keys are not reserved, they could starve."""
        is_reserved = self.session.backend.view.level >= STAMPS
        for job in self.jobs[: len(self.attempts)]:
            job.conflicts += 1
            job.lane = None if job.lane is None or job.conflicts >= limits.SCRIPT_TRIES else (job.shards, "again")
        first = self.jobs[0]
        if first.conflicts >= (2 if is_reserved else 1) * limits.SCRIPT_TRIES:
            first.error = first.error or SCRIPT_CONFLICT
        self._finish([])

    def repeat(self) -> None:
        """What it has read is out of date. Nothing was written."""
        for job in self.jobs[: len(self.attempts)]:
            job.reads_first |= not self.effects
        self._finish([])

    def _scatter(self, jobs: Sequence[Job]) -> None:
        for job in jobs:
            job.lane = None
        self._finish([])

    def _finish(self, replies: Sequence[Reply]) -> None:
        """Answers the first jobs. The others run again, and then also lock the keys that they did not declare."""
        self._unwatch()
        self._end_round()
        jobs, attempts, self.jobs, self.attempts, done = self.jobs, self.attempts, [], [], len(replies)
        self.session.registry.script_scheduler.end(self._number, jobs[done:])
        for attempt in attempts[done:]:
            attempt.job.locks = tuple(dict.fromkeys((*attempt.job.locks, *attempt.used)))
        for job, reply in zip(jobs, replies, strict=False):
            if job.reserved:
                release(job)
            job.line.finish(job, reply)
