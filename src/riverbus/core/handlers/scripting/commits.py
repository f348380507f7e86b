"""Puts the effects of scripts into the log: a transaction for each shard.

The first one is conditional on the stamps of its keys. If it conflicts, nothing is done, and the keys are reserved for
the next attempt (consensus/reservations.py). Once it has committed, the other shards' parts follow, even if their
results have changed. Below the level `STAMPS`, versions and digests of results replace stamps, and nothing is reserved.

So a commit proves that the scripts have read the current state. Without effects, a read index has to prove that.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import msgspec

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import COLLECTIONS, FACTS, READ, Command, Publish, ScriptReplies, Transaction, level_of
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.parts import admits_whole, by_shard, foreseen_refusal
from riverbus.core.handlers.scripting.jobs import Job
from riverbus.core.local.state import between_entries, machine_of
from riverbus.core.loop.steps import Task, slices
from riverbus.core.model.levels import STAMPS
from riverbus.core.model.refusals import CROSS_SHARD, REPLY_TOO_LARGE
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import Client, Result, Write, ack_of
from riverbus.core.state.admission import ANY_RESULT, digest_of
from riverbus.core.state.execute import ON_STREAMS
from riverbus.core.state.rehearsal import ALWAYS, NEVER
from riverbus.core.state.replies import Outcome
from riverbus.messages import NULL_ARRAY, BusError, DiskFull, ErrorReply, OutcomeUnknown

if TYPE_CHECKING:
    from riverbus.core.handlers.scripting.batches import ScriptBatch

_DIVERGED = ErrorReply(
    "UNKNOWN all writes of the script are done, but another client came between its shards, so ids or results differ "
    "from those that it saw: give its keys a common {hash tag}"
)
_OUTDATED = ErrorReply("ERR the scripts have to run again")  # no client sees it
_DIGEST_US = _STAMP_US = 3
_COMMAND, _WORK, _IS_UNCERTAIN = map(attrgetter, ("command", "work", "is_uncertain"))  # of an `Effect`


class Effect(msgspec.Struct, gc=False):
    called: Command
    command: Command  # the same, but an XADD has the id that the script was given
    names: Sequence[bytes] = ()
    work: int = 1
    outcome: Outcome = None
    is_uncertain: bool = False  # its rehearsal lacked messages that the script had published to its own keys

    @property
    def must_match(self) -> bool:
        """Is it wrong for its result to differ from the rehearsal's? So it is with ids, and with popped elements."""
        if not self.names:
            return False  # a shard's piece of a command, which was not rehearsed by itself
        if (is_on_stream := type(self.command) in ON_STREAMS) or level_of(self.command) < COLLECTIONS:
            return is_on_stream
        return any(access & READ for _, access in FACTS[type(self.command)].subjects_of(self.command).keys)


class _Part(msgspec.Struct):
    """The effects on one shard. The last two fields are filled in only where stamps are not enough."""

    effects: list[Effect] = []
    is_uncertain: bool = False
    is_strict: bool = False  # some result must match
    digests: tuple[int, ...] = ()


class _Sharers:
    """The `Client` of a transaction that is not that of one connection of this node.

    The route asks it before each time that the transaction leaves for a leader. So a guest's effects enter the log only
    in the term of its request, and its node may send it again once a later term has begun without them.
    """

    id = published = published_bytes = 0
    rights_changed_at, is_closed = inf, False

    def __init__(self, batch: ScriptBatch) -> None:
        self._batch = batch

    def refusal_of(self, command: Command) -> ErrorReply | None:
        return _OUTDATED if self._batch.is_outdated() else None


class Commit:
    """Reports to `batch`, once, how it has ended."""

    def __init__(self, batch: ScriptBatch) -> None:
        self._batch = batch
        self._job = batch.jobs[0]
        self._session = batch.session
        self._is_shared = len(batch.attempts) > 1 or bool(batch.guests)
        self._rehearsal = batch.rehearsal
        self._stamps: dict[int, list[tuple[bytes, bytes]]] = {}
        self._parts: dict[int, _Part] = defaultdict(_Part)
        self._ephemeral: list[Command] = []
        self._has_diverged = False

    def begin(self) -> Task[None]:
        yield from self._sort()
        try:
            yield from self._decide()
        except OSError as error:  # it reads the state only before it submits
            self._batch.refused(self._session.registry.reads.report(error))

    def _sort(self) -> Task[None]:
        """Sorts the stamps and the effects by shard."""
        batch, backend, stamps = self._batch, self._session.backend, self._rehearsal.stamps
        for used in slices(batch.used.items()):
            for name, shard in used:
                if name in stamps:
                    self._stamps.setdefault(shard, []).append((name, stamps[name]))
            yield len(used)
        effects: Iterable[Effect] = batch.effects
        if batch.has_publishes_last:
            others = (each for each in batch.effects if type(each.command) is not Publish)
            effects = chain(others, (each for each in batch.effects if type(each.command) is Publish))
        parts, view, shard_of = self._parts, backend.view, backend.shard_of
        for some in slices(effects):
            for effect in some:
                command = effect.command
                if view.has_special_rules and ack_of(command, view.rule_of) == NONE:
                    self._ephemeral.append(command)
                elif len(effect.names) == 1 or len(view.shards) == 1:
                    parts[shard_of(effect.names[0])].effects.append(effect)
                else:
                    for shard, piece in by_shard(self._session, command).items():
                        parts[shard].effects.append(
                            effect if piece is command else Effect(piece, piece, (), effect.work)
                        )
            yield len(some)

    def _decide(self) -> Task[None]:
        backend, watched, parts = self._session.backend, self._job.watched or {}, self._parts
        keyed = {*self._stamps, *map(backend.shard_of, watched), *[guest.shard for guest in self._batch.guests]}
        if watched and len(keyed | parts.keys()) > 1:
            self._batch.committed(CROSS_SHARD)
            return
        if not parts and not watched:
            if self._batch.is_fresh or not self._stamps:
                yield from self._end_reads()
            else:
                backend.await_read_index(self._stamps, self._on_read_index)
            return
        for shard, part in parts.items():
            part.is_uncertain = any(map(_IS_UNCERTAIN, part.effects))
            if part.is_uncertain or len(keyed | parts.keys()) > 1 or backend.view.levels[shard] < STAMPS:
                yield from self._note_results(part)
        # Results can diverge in all shards but the first. If that matters in several, the keys are reserved.
        strict = [shard for shard, part in parts.items() if part.is_strict]
        if len(keyed) <= 1:
            yield from self._submit_first(min(keyed or parts))
        elif not (yield from self._is_current()) or (len(strict) > 1 and not self._job.conflicts):
            self._reserve_all()
        else:
            yield from self._submit_first(next(shard for shard in (*strict, *parts, *keyed) if shard in keyed))

    def _note_results(self, part: _Part) -> Task[None]:
        digests = []
        for effect in part.effects:
            must_match = effect.must_match
            part.is_strict |= must_match
            digests.append(digest_of(effect.outcome) if must_match and not effect.is_uncertain else ANY_RESULT)
            yield _DIGEST_US
        part.digests = tuple(digests) if part.is_strict and admits_whole(self._session) else ()

    def _is_current(self) -> Task[bool]:
        """True if no key has changed from its first use until this check began."""
        try:
            for name, _ in chain.from_iterable(self._stamps.values()):
                if not self._rehearsal.is_current(name):
                    return False
                yield _STAMP_US
        except OSError:
            return False  # the next attempt waits for the key, or reports why it can't be read
        return True

    def _reserve_all(self) -> None:
        """A conflict is foreseen. Empty transactions that conflict reserve the keys."""
        if self._session.backend.view.level < STAMPS:
            self._batch.conflicted()
            return
        names = [name for some in self._stamps.values() for name, _ in some]
        self._job.reserved = self._job.reserved.union(names)
        _submit_stamps(self._job, names, NEVER, self._on_first, self._rehearsal.time_ms)

    # --- without effects ----------------------------------------------------------------------------------------------

    def _end_reads(self) -> Task[None]:
        """Reads of one key or of one state are consistent, whatever has happened since."""
        stamps = [stamp for some in self._stamps.values() for _, stamp in some]
        is_one = len(stamps) <= 1 or self._rehearsal.has_read_one_state
        if NEVER not in stamps and (is_one or (yield from self._is_current())):
            self._finish()
        else:
            self._reserve_all()

    def _on_read_index(self, error: BusError | None) -> None:
        if error is None:
            self._session.registry.spawn(between_entries(self._session.registry, self._confirm_reads()))
        else:
            self._batch.committed(error_reply(error))

    def _confirm_reads(self) -> Task[None]:
        if (yield from self._is_current()) and not self._batch.is_outdated():
            self._finish()
        else:
            self._batch.repeat()

    # --- the first shard ----------------------------------------------------------------------------------------------

    def _submit_first(self, shard: int) -> Task[None]:
        session, part, stamps = self._session, self._parts.pop(shard, _Part()), self._stamps.get(shard, ())
        watched, time_ms, guests = tuple((self._job.watched or {}).items()), self._rehearsal.time_ms, self._batch.guests
        writes, work = tuple(map(_COMMAND, part.effects)), sum(map(_WORK, part.effects))
        if guests:
            writes += (ScriptReplies(tuple([(it.origin, it.number, it.replies) for it in guests])),)
        if session.backend.view.levels[shard] >= STAMPS:
            expected = part.digests if part.is_uncertain else ()
            transaction = Transaction(watched, writes, expected, False, tuple(stamps), time_ms if stamps else 0)
        else:
            versions = [(name, machine_of(session.registry, name).version(name, time_ms)) for name, _ in stamps]
            if not (yield from self._is_current()):
                self._batch.conflicted()
                return
            transaction = Transaction((*watched, *versions), writes, part.digests)
        if self._parts and (refusal := (yield from foreseen_refusal(session, self._rest(is_checked=False).items()))):
            self._batch.refused(refusal)
            return
        client: Client = _Sharers(self._batch) if self._is_shared else session
        write = Write((transaction,), self._on_submitted, client, shards=(shard,), goes_first=not self._batch.is_fresh)
        if not transaction.expected and work <= limits.SCRIPT_BATCH_WORK:  # the route need not weigh it again
            write.extra_work = max(0, work - len(writes))
            write.plain_count, write.size = len(writes) + write.extra_work, size_of(transaction)
        session.backend.submit(write)

    def _on_submitted(self, write: Any) -> None:
        job, [result] = self._job, write.results
        if result is NULL_ARRAY:
            job.reserved = job.reserved.union(dict(write.commands[0].stamps))
        elif job.reserved and not isinstance(result, BusError) and result is not _OUTDATED:
            job.reserved = job.reserved.difference(dict(write.commands[0].stamps))
        is_refused = result is NULL_ARRAY or isinstance(result, BusError | ErrorReply)
        for guest in self._batch.guests:
            guest.may_be_logged = not is_refused or isinstance(result, OutcomeUnknown)
        self._on_first(write)

    def _on_first(self, write: Write) -> None:
        result = write.results[0]
        if result is _OUTDATED:
            self._batch.repeat()
        elif isinstance(result, ErrorReply):
            self._batch.refused(result)
        elif isinstance(result, DiskFull) and self._is_shared:
            self._batch.refused(error_reply(result))  # some of the scripts may only read or delete
        elif (error := _error_in(write.results)) is not None:
            self._batch.committed(error)  # of the bus; or below level 6, of a single write
        elif result is NULL_ARRAY:
            self._batch.conflicted()
        elif self._parts:
            self._submit_rest()
        else:
            self._finish()

    # --- the other shards ---------------------------------------------------------------------------------------------

    def _rest(self, is_checked: bool, ignores_memory: bool = False) -> dict[int, Transaction]:
        rest = {}
        for shard, part in self._parts.items():
            writes = [each.command if is_checked else each.called for each in part.effects]
            rest[shard] = Transaction((), tuple(writes), part.digests if is_checked else (), ignores_memory)
        return rest

    def _submit_rest(self) -> None:
        rest = self._rest(not self._has_diverged, admits_whole(self._session))
        self._session.backend.submit(Write([*rest.values()], self._on_rest, shards=[*rest]))

    def _on_rest(self, write: Write) -> None:
        if (error := _error_in(write.results)) is not None:
            unknown = OutcomeUnknown(f"a part of the script's writes is done, and of the others: {error.text}")
            self._batch.committed(error_reply(unknown))
        elif NULL_ARRAY in write.results:
            parts = zip(self._parts.items(), write.results, strict=True)
            self._parts, self._has_diverged = dict(part for part, result in parts if result is NULL_ARRAY), True
            self._submit_rest()
        else:
            self._finish()

    def _finish(self) -> None:
        if self._ephemeral:
            client = None if self._is_shared else self._session
            self._session.backend.submit(Write(self._ephemeral, lambda _: None, client, ack=NONE))
        self._batch.committed(_DIVERGED if self._has_diverged else None)


def release(job: Job) -> None:
    """Ends the reservations that the job's last transaction has left."""
    _submit_stamps(job, sorted(job.reserved), ALWAYS, lambda _: None)


def _submit_stamps(
    job: Job, names: Iterable[bytes], stamp: bytes, done: Callable[[Write], None], time_ms: int = 0
) -> None:
    backend = job.session.backend
    shards: dict[int, list[tuple[bytes, bytes]]] = {}
    for name in names:
        shards.setdefault(backend.shard_of(name), []).append((name, stamp))
    transactions = [Transaction((), (), stamps=tuple(some), time_ms=time_ms) for some in shards.values()]
    backend.submit(Write(transactions, done, shards=[*shards]))


def _error_in(results: Sequence[Result]) -> ErrorReply | None:
    """The first error of some transactions. A reply that was too large does not count: the script has had its own."""
    for result in results:
        if isinstance(result, BusError):
            return error_reply(result)
        for reply in result if isinstance(result, list) else (result,):
            if type(reply) is ErrorReply and reply is not REPLY_TOO_LARGE:
                return reply
    return None
