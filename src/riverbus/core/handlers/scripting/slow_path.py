"""The slow path: runs a script at its client's node with optimistic concurrency control.

docs/reference/scripts.md lists the scripts that use this path. The unit of execution is a job, which is one script or
an EXEC that contains scripts.

The Raft log continues to advance while the job runs, so another client may change a key that the job uses. That is a
conflict. The job's writes are discarded, its keys are reserved against other writers (consensus/reservations.py), and
the job runs again. It keeps the reservations for as long as it runs. A snapshot that replaces the state during a job
also counts as a conflict.

Reservations do not stop keys from expiring. If a job lists keys or conflicts repeatedly, it therefore also prevents
expired keys from being freed (state/keys/holds.py).

Three rules prevent deadlock between jobs:

- A job acquires its key locks first, and only then the node's permit for large scripts, if it needs the permit.
- A job releases the permit before it requests locks again.
- A job does not renew its reservations while it waits for the permit.
"""

from __future__ import annotations

from contextlib import closing
from itertools import islice

from riverbus import limits
from riverbus._native import NotYet
from riverbus.commands import Eval, declared_names
from riverbus.core.handlers.listings import isolates_listings
from riverbus.core.handlers.scripting.attempts import Attempt, JobOwner
from riverbus.core.handlers.scripting.commits import Commit, Conflict, end_hold, hold, release, renew, reserve
from riverbus.core.handlers.scripting.jobs import Job
from riverbus.core.loop.cold_reads import Fetch, without_blocking
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.refusals import REPLY_TOO_LARGE, SCRIPT_CONFLICT
from riverbus.core.ports.interfaces import ScriptAborted
from riverbus.core.sessions.session import Session
from riverbus.messages import NULL_ARRAY, Reply, reply_bytes


def run_here(session: Session, job: Job, connection: JobOwner) -> Steps:
    """Runs a job until it has no conflict, and returns its reply."""
    names = [name for command in job.commands for name in declared_names(command)]
    stale_shards = set(map(session.backend.shard_of, names)) - job.fresh_shards
    if stale_shards:
        error = yield from connection.await_read_index(stale_shards)
        if error is not None:
            return error

    locks = session.registry.scripting.locks
    only_reads = all(isinstance(command, Eval) and command.is_read_only for command in job.commands)
    unlock = yield from locks.acquire(() if only_reads else names)
    reply: Reply = SCRIPT_CONFLICT
    while job.conflicts < limits.SCRIPT_TRIES:
        attempt = Attempt(session, job, connection)
        try:
            reply = yield from _try(attempt, names)
            attempt.count(reply)
            end_hold(attempt)
            break
        except Conflict:
            end_hold(attempt)
            job.conflicts += 1
        finally:
            attempt.end()
        lacks_locks = only_reads or attempt.used.keys() - names
        has_new_listings = not job.listings.issuperset(attempt.stamps.listings)
        if has_new_listings or (job.conflicts == 1 and lacks_locks):
            job.listings = job.listings.union(attempt.stamps.listings)
            unlock()
            unlock = yield from locks.acquire([*names, *attempt.used, *sorted(job.listings)])
    if job.reserved:
        release(session, job)
    unlock()
    return reply


def _try(attempt: Attempt, names: list[bytes]) -> Steps:
    """Runs the job once, commits its effects, and returns its reply. Raises Conflict."""
    session = attempt.session
    job = attempt.job
    may_conflict_by_expiry = bool(job.listings) or job.conflicts >= limits.SCRIPT_CONFLICTS_BEFORE_HOLD
    if may_conflict_by_expiry and isolates_listings(session.backend.view):
        error = yield from hold(attempt)
        if error is not None:
            return error
    try:
        are_watched_unchanged = yield from attempt.begin(names)
        if not are_watched_unchanged:
            return NULL_ARRAY
        has_finished = yield from _run_and_check(attempt)
        if not has_finished:
            return (yield from reserve(attempt))
        is_exec = job.watched is not None
        if is_exec and sum(map(reply_bytes, attempt.replies)) > limits.OUTBOX_REPLIES_BYTES_MAX:
            return job.refused(REPLY_TOO_LARGE)
        refusal = attempt.drop_refused_effects()
        error = yield from Commit(attempt).run()
    except ScriptAborted as aborted:
        return aborted.error
    except OSError as unreadable:
        return job.refused(session.registry.reads.report(unreadable))
    if attempt.messages:
        seconds = session.backend.time() - job.began
        session.counters.count_publishes(attempt.messages, seconds, error is not None)
    return error or refusal or (attempt.replies if is_exec else attempt.replies[0])


def _run_and_check(attempt: Attempt) -> Task[bool]:
    """Runs the job's commands, and renews its reservations meanwhile. False if it has stopped them for a conflict.

    Raises Conflict if a snapshot has replaced the state.
    """
    now = attempt.session.backend.time
    checked_at = renewed_at = now()
    meter = attempt.session.registry.queue.meter
    started = meter.clock()
    with closing(attempt.run()) as steps:
        for cost in steps:
            meter.scripts_s += meter.clock() - started
            is_check_due = now() >= checked_at + limits.SCRIPT_CHECK_S
            is_waiting = type(cost) is not int
            if attempt.stamps.has_listing_changed and not is_waiting:
                return False
            if is_check_due and not is_waiting:
                checked_at = now()
                if _is_bound_to_conflict(attempt):
                    return False
            if attempt.job.reserved and now() >= renewed_at + limits.SCRIPT_RENEWAL_S:
                renewed_at = now()
                renew(attempt)
            yield cost
            is_still_waiting = type(cost) is Fetch and not cost.is_over
            if not is_still_waiting and attempt.has_lost_its_base:
                raise Conflict
            started = meter.clock()
    meter.scripts_s += meter.clock() - started
    return not attempt.stamps.has_listing_changed


def _is_bound_to_conflict(attempt: Attempt) -> bool:
    """True if a key has changed so that the attempt can no longer commit. It checks only what needs no waiting."""
    stamps = attempt.stamps
    may_only_read = not attempt.effects and not attempt.job.conflicts
    if may_only_read and stamps.are_of_one_state:
        return False
    names = islice(stamps.by_name, limits.SCRIPT_CHECKED_NAMES_MAX)
    try:
        return not without_blocking(attempt.draft.store.volume, lambda: all(map(stamps.is_current, names)))
    except NotYet:
        return False
