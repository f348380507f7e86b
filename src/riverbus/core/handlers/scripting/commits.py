"""Commits the writes of a slow-path script attempt (attempts.py) to the Raft log, as one transaction per shard.

The first transaction decides the outcome. It applies only if the version stamps of its keys are unchanged since the
script used them. If a stamp has changed, nothing is written, and the keys are reserved against other writers for the
next attempt (consensus/reservations.py).

Once the first transaction has committed, the script can no longer be undone. The transactions for the other shards are
therefore committed too, even if their results now differ from the results that the script saw.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, groupby, islice

import msgspec

from riverbus import limits
from riverbus.commands import Command, Del, HoldExpiry, Transaction
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.parts import by_shard, foreseen_refusal
from riverbus.core.handlers.scripting.attempts import Attempt, Effect
from riverbus.core.handlers.scripting.jobs import Answer, Job
from riverbus.core.local.state import between_entries
from riverbus.core.loop.steps import Task, slices
from riverbus.core.model.known_scripts import SCRIPTS_SHARD
from riverbus.core.model.refusals import CROSS_SHARD, REPLY_TOO_LARGE
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import Result, Write, ack_of
from riverbus.core.sessions.session import Session
from riverbus.core.state.admission import ANY_RESULT, digest_of
from riverbus.core.state.drafts.stamps import ALWAYS, NEVER
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, OutcomeUnknown

_DIVERGED = ErrorReply(
    "UNKNOWN all writes of the script are done, but another client came between its shards, so ids or results differ "
    "from those that it saw: give its keys a common {hash tag}"
)
_DIGEST_US = _STAMP_US = 3


class Conflict(Exception):
    """A key has changed since the attempt used it. Nothing was written."""


class _Part(msgspec.Struct):
    """The effects on one shard. The last two fields are filled in only where stamps are not enough."""

    effects: list[Effect] = []
    is_uncertain: bool = False
    is_strict: bool = False  # some result must match
    digests: tuple[int, ...] = ()


class Commit:
    """Writes the effects of one attempt to the logs of their shards."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._job = attempt.job
        self._session = attempt.session
        self._watched = tuple((attempt.job.watched or {}).items())
        self._stamps: dict[int, list[tuple[bytes, bytes]]] = defaultdict(list)  # by shard, as the parts are
        self._parts: dict[int, _Part] = defaultdict(_Part)
        self._ephemeral: list[Command] = []

    def run(self) -> Task[ErrorReply | None]:
        """Commits a script's writes to the log. Returns None, or an error that replaces the script's reply.

        Raises Conflict, or OSError before it has written.
        """
        if not self._attempt.libraries.is_current:
            raise Conflict
        yield from self._sort()
        stamps = self._attempt.stamps
        has_unproven_listing = bool(stamps.listings) and not stamps.are_of_one_state  # only an entry sees one state
        if self._parts or self._watched or has_unproven_listing:
            self._yield_to_listers()
            error = yield from self._commit_first()
            if error is None:
                error = yield from self._commit_rest()
        elif stamps.are_of_one_state or (yield from self._is_current()):
            error = None
        else:
            error = yield from reserve(self._attempt)
        is_committed = error in (None, _DIVERGED)
        if self._ephemeral and is_committed:
            self._session.backend.submit(Write(self._ephemeral, _ignore, self._session, ack=NONE))
        return error

    def _yield_to_listers(self) -> None:
        """Raises Conflict if another job of this node has locked one of the attempt's listings.

        Reservations belong to nodes, so this commit would pass that job's reservation, and end it.
        """
        unlocked = self._attempt.stamps.listings.keys() - self._job.listings
        if any(map(self._session.registry.scripting.locks.is_locked, unlocked)):
            raise Conflict

    def _sort(self) -> Task[None]:
        """Groups by shard the script's writes, and the stamps that show whether the keys it has used have changed."""
        backend = self._session.backend
        for stamps in slices(chain(self._attempt.stamps.listings.items(), self._attempt.stamps.by_name.items())):
            for name, stamp in stamps:
                self._stamps[backend.shard_of(name)].append((name, stamp))
            yield len(stamps)
        for effects in slices(self._attempt.effects):
            for effect in _with_joined_deletions(effects):
                if backend.view.has_special_rules and ack_of(effect.command, backend.view.rule_of) == NONE:
                    self._ephemeral.append(effect.command)
                    continue
                for shard, piece in by_shard(self._session, effect.command).items():
                    part = self._parts[shard]
                    part.effects.append(effect if piece is effect.command else Effect(piece, piece, ()))
                    part.is_uncertain |= effect.is_uncertain
            yield 2 * len(effects)
        for change in self._attempt.libraries.changes:
            self._parts[SCRIPTS_SHARD].effects.append(Effect(change, change))

    def _is_current(self) -> Task[bool]:
        """True if no key has changed from its first use until this check began."""
        stamps = self._attempt.stamps

        def check() -> Task[bool]:
            for name in stamps.by_name:
                if not stamps.is_current(name):
                    return False
                yield _STAMP_US
            return True

        try:
            return (yield from between_entries(self._session.registry, check()))
        except OSError:
            return False  # the next attempt waits for the key, or reports why it can't be read

    # --- the first shard ----------------------------------------------------------------------------------------------

    def _commit_first(self) -> Task[ErrorReply | None]:
        """Commits a script's writes to one shard, whose outcome decides whether the other shards get theirs.

        Returns the error, if any. Raises Conflict if the script has to run again.
        """
        backend = self._session.backend
        parts = self._parts
        keyed = {*self._stamps, *[backend.shard_of(name) for name, _ in self._watched]}
        has_several_shards = len(keyed | parts.keys()) > 1
        if self._watched and has_several_shards:
            return CROSS_SHARD
        for part in parts.values():
            if part.is_uncertain or has_several_shards:
                yield from self._note_results(part)
        if len(keyed) <= 1:
            return (yield from self._submit_first(min(keyed or parts)))

        # Results can diverge in all shards but the first. If that matters in several, the keys are reserved.
        strict = [shard for shard, part in parts.items() if part.is_strict]
        needs_reservation = len(strict) > 1 and not self._job.conflicts
        if needs_reservation or not (yield from self._is_current()):
            return (yield from reserve(self._attempt))
        first = next(shard for shard in (*strict, *parts, *keyed) if shard in keyed)
        return (yield from self._submit_first(first))

    def _note_results(self, part: _Part) -> Task[None]:
        """Stores in `part` digests of the results that the script's writes had, which its shard has to reproduce."""
        digests = []
        for effect in part.effects:
            must_match = effect.must_match
            part.is_strict |= must_match
            is_checked = must_match and not effect.is_uncertain
            digests.append(digest_of(effect.outcome) if is_checked else ANY_RESULT)
            yield _DIGEST_US
        part.digests = tuple(digests) if part.is_strict else ()

    def _submit_first(self, shard: int) -> Task[ErrorReply | None]:
        """Commits the deciding shard's part, unless another shard would refuse its own.

        Returns the error, if any. Raises Conflict if a key has changed.
        """
        session = self._session
        job = self._job
        part = self._parts.pop(shard, _Part())
        transaction = self._conditional(shard, part)
        if self._parts:
            foresight = foreseen_refusal(session, self._rest(is_checked=False).items())
            refusal = yield from between_entries(session.registry, foresight)
            if refusal is not None:
                return job.refused(refusal)

        write = Write((transaction,), _ignore, session, shards=(shard,))
        [result] = yield from _results_of(session, write)

        if result is NULL_ARRAY:
            job.reserved = job.reserved.union(dict(transaction.stamps))
            raise Conflict
        if isinstance(result, ErrorReply):
            return job.refused(result)
        if job.reserved and not isinstance(result, BusError):
            job.reserved = job.reserved.difference(dict(transaction.stamps))
        return _error_in([result])

    def _conditional(self, shard: int, part: _Part) -> Transaction:
        """Returns a transaction that takes effect only if the shard's keys are unchanged."""
        stamps = tuple(self._stamps.get(shard, ()))
        writes = tuple([effect.command for effect in part.effects])
        expected = part.digests if part.is_uncertain else ()
        time_ms = self._attempt.stamps.time_ms if stamps else 0
        functions = tuple(sorted(self._attempt.libraries.stamps)) if shard == SCRIPTS_SHARD else ()
        return Transaction(
            self._watched,
            writes,
            expected,
            stamps=stamps,
            time_ms=time_ms,
            function_stamps=functions,
            allows_oom=self._attempt.allows_oom,
        )

    # --- the other shards ---------------------------------------------------------------------------------------------

    def _commit_rest(self) -> Task[ErrorReply | None]:
        """Commits a script's writes to the remaining shards, after the first shard's. Returns the error, if any.

        Writes whose results would differ from what the script saw are submitted again, as the script has called them.
        """
        has_diverged = False
        while self._parts:
            rest = self._rest(is_checked=not has_diverged, ignores_memory=True)
            results = yield from _results_of(self._session, _write_of(rest))
            if (error := _error_in(results)) is not None:
                text = f"a part of the script's writes is done, and of the others: {error.text}"
                return error_reply(OutcomeUnknown(text))
            for shard, result in zip(rest, results, strict=True):
                if result is NULL_ARRAY:
                    has_diverged = True
                else:
                    del self._parts[shard]
        return _DIVERGED if has_diverged else None

    def _rest(self, is_checked: bool, ignores_memory: bool = False) -> dict[int, Transaction]:
        """Returns a transaction for each uncommitted part.

        With `is_checked`, it must give the results that the script saw.
        """
        rest = {}
        for shard, part in self._parts.items():
            writes = [each.command if is_checked else each.called for each in part.effects]
            expected = part.digests if is_checked else ()
            rest[shard] = Transaction(
                (),
                tuple(writes),
                expected,
                ignores_memory,
                time_ms=self._attempt.stamps.time_ms,
                allows_oom=self._attempt.allows_oom and not ignores_memory,
            )
        return rest


def _with_joined_deletions(effects: list[Effect]) -> Iterator[Effect]:
    """Yields the effects, with one DEL for each run of DELs of single keys. The script has had their replies."""
    for is_deletion, run in groupby(effects, lambda it: type(it.command) is Del and len(it.names) == 1):
        if is_deletion:
            joined = Del(tuple([effect.names[0] for effect in run]))
            yield Effect(joined, joined, joined.keys)
        else:
            yield from run


# --- reservations: an empty transaction that conflicts reserves its names, and one that does not releases them --------


def reserve(attempt: Attempt) -> Task[ErrorReply]:
    """Reserves a script's keys against other writers, and raises Conflict so that the script runs again.

    Returns the error if the reservation fails.
    """
    session = attempt.session
    stamps = attempt.stamps
    names = [*stamps.listings, *stamps.by_name]
    attempt.job.reserved = attempt.job.reserved.union(names)
    results = yield from _results_of(session, _stamping(session, names, NEVER, stamps.time_ms))
    if (error := _error_in(results)) is not None:
        return error
    raise Conflict


def renew(attempt: Attempt) -> None:
    """Renews the reservations that keep other writers from a script's keys, as many as one short transaction takes."""
    job = attempt.job
    names = islice(chain(sorted(job.listings), sorted(job.reserved - job.listings)), limits.SHORT_WORK_MAX)
    attempt.session.backend.submit(_stamping(attempt.session, names, NEVER, attempt.stamps.time_ms))
    if attempt.held_since_ms:
        attempt.session.backend.submit(_write_of({0: HoldExpiry(attempt.held_since_ms)}))


def release(session: Session, job: Job) -> None:
    """Submits the release of the keys that are still reserved for a script, so that others may write them again."""
    session.backend.submit(_stamping(session, sorted(job.reserved), ALWAYS))


def _stamping(session: Session, names: Iterable[bytes], stamp: bytes, time_ms: int = 0) -> Write:
    """Returns a write of empty transactions that reserves the names (stamp NEVER) or releases them (ALWAYS)."""
    stamps: dict[int, list[tuple[bytes, bytes]]] = defaultdict(list)
    for name in names:
        stamps[session.backend.shard_of(name)].append((name, stamp))
    return _write_of({shard: Transaction((), (), stamps=tuple(it), time_ms=time_ms) for shard, it in stamps.items()})


# --- holds on expiry (core/state/keys/holds.py), in a cluster with one shard ------------------------------------------


def hold(attempt: Attempt) -> Task[ErrorReply | None]:
    """Reserves the job's listings, and then begins a hold for the attempt. Returns the error, if any.

    The writes that were under way at the first commit drain during the second.
    """
    session = attempt.session
    job = attempt.job
    if job.listings:
        job.reserved |= job.listings
        results = yield from _results_of(session, _stamping(session, sorted(job.listings), NEVER))
        if (error := _error_in(results)) is not None:
            return error
    [result] = yield from _results_of(session, _write_of({0: HoldExpiry()}))
    match result:
        case [int(since_ms), int(index)]:
            attempt.held_since_ms = since_ms
            attempt.stamps.held_index = index
    return _error_in([result])


def end_hold(attempt: Attempt) -> None:
    """Submits the end of the attempt's hold, if it has one."""
    if attempt.held_since_ms:
        attempt.session.backend.submit(_write_of({0: HoldExpiry(attempt.held_since_ms, ends=True)}))


# --- writes -----------------------------------------------------------------------------------------------------------


def _write_of(by_shard: Mapping[int, Command]) -> Write:
    return Write([*by_shard.values()], _ignore, shards=[*by_shard])


def _ignore(_: Write) -> None:
    """Takes the results of a write that nobody waits for."""


def _results_of(session: Session, write: Write) -> Task[Sequence[Result]]:
    """Submits a write, and waits for its results."""

    def begin(done: Answer) -> None:
        write.done = lambda _: done(None)
        session.backend.submit(write)

    yield from awaiting(session.registry, begin)
    return write.results


def _error_in(results: Sequence[Result]) -> ErrorReply | None:
    """Returns the first error of some transactions. A reply that was too large is none: the script has had its own."""
    for result in results:
        if isinstance(result, BusError):
            return error_reply(result)
        replies = result if isinstance(result, list) else (result,)
        for reply in replies:
            if type(reply) is ErrorReply and reply is not REPLY_TOO_LARGE:
                return reply
    return None
