"""Puts the effects of scripts into the log: a transaction for each shard.

The first one is conditional on the stamps of its keys. If it conflicts, nothing is done, and the keys are reserved for
the next attempt (consensus/reservations.py). Once it has committed, the other shards' parts follow, even if their
results have changed. Below the level `STAMPS`, versions and digests of results replace stamps, and nothing is reserved.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from riverbus._native import size_of
from riverbus.commands import COLLECTIONS, FACTS, READ, Command, Transaction, level_of
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.parts import admits_whole, by_shard, foreseen_refusal
from riverbus.core.handlers.scripting.jobs import Job
from riverbus.core.local.state import machine_of
from riverbus.core.model.levels import STAMPS
from riverbus.core.model.refusals import CROSS_SHARD, REPLY_TOO_LARGE
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import Result, Write, ack_of
from riverbus.core.state.admission import ANY_RESULT, digest_of
from riverbus.core.state.rehearsal import ALWAYS, NEVER
from riverbus.core.state.replies import Outcome
from riverbus.messages import NULL_ARRAY, BusError, DiskFull, ErrorReply, OutcomeUnknown

if TYPE_CHECKING:
    from riverbus.core.handlers.scripting.batches import ScriptBatch

_DIVERGED = ErrorReply(
    "UNKNOWN all writes of the script are done, but another client came between its shards, so ids or results differ "
    "from those that it saw: give its keys a common {hash tag}"
)


class Effect(msgspec.Struct, gc=False):
    called: Command
    command: Command  # the same, but an XADD has the id that the script was given
    names: Sequence[bytes] = ()
    is_plain: bool = False
    outcome: Outcome = None
    is_on_stream: bool = False
    is_uncertain: bool = False  # its rehearsal lacked messages that the script had published to its own keys

    @property
    def must_match(self) -> bool:
        """Is it wrong for its result to differ from the rehearsal's? So it is with ids, and with popped elements."""
        if self.is_on_stream or level_of(self.command) < COLLECTIONS:
            return self.is_on_stream
        return any(access & READ for _, access in FACTS[type(self.command)].subjects_of(self.command).keys)


class Commit:
    """Reports to `batch`, once, how it has ended. `used` has the keys that were read or written, with their shards."""

    def __init__(self, batch: ScriptBatch, used: Mapping[bytes, int], effects: list[Effect], is_shared: bool) -> None:
        self._batch = batch
        self._job = batch.jobs[0]
        self._session = session = self._job.session
        self._client = None if is_shared else session
        self._rehearsal = rehearsal = batch.rehearsal
        self._stamps: dict[int, list[tuple[bytes, bytes]]] = {}
        self._parts: dict[int, list[Effect]] = {}
        self._ephemeral: list[Command] = []
        self._has_diverged = False
        for name, shard in used.items():
            if name in rehearsal.stamps:
                self._stamps.setdefault(shard, []).append((name, rehearsal.stamps[name]))
        backend = session.backend
        for effect in effects:
            command = effect.command
            if backend.view.has_special_rules and ack_of(command, backend.view.rule_of) == NONE:
                self._ephemeral.append(command)
            elif len(names := effect.names) == 1:
                shard = used[names[0]] if names[0] in used else backend.shard_of(names[0])
                self._parts.setdefault(shard, []).append(effect)
            else:
                for shard, piece in by_shard(session, command).items():
                    self._parts.setdefault(shard, []).append(effect if piece is command else Effect(piece, piece))

    def begin(self) -> None:
        backend, watched, parts = self._session.backend, self._job.watched or {}, self._parts
        keyed = {*self._stamps, *map(backend.shard_of, watched)}
        if watched and len(keyed | parts.keys()) > 1:
            self._batch.committed(CROSS_SHARD)
        elif not parts and not watched:
            # Reads of a single key are consistent, whatever has happened to it since.
            stamps = [stamp for some in self._stamps.values() for _, stamp in some]
            if NEVER in stamps or (len(stamps) > 1 and not self._is_current()):
                self._reserve_all()
            else:
                self._finish()
        elif len(keyed) <= 1:
            self._submit_first(min(keyed or parts))
        else:
            # Results can diverge in all shards but the first. If that matters in several, the keys are reserved.
            strict = [shard for shard, some in parts.items() if any(each.must_match for each in some)]
            if not self._is_current() or (len(strict) > 1 and not self._job.conflicts):
                self._reserve_all()
            else:
                self._submit_first(next(shard for shard in (*strict, *parts, *keyed) if shard in keyed))

    def _is_current(self) -> bool:
        return all(self._rehearsal.is_current(name) for some in self._stamps.values() for name, _ in some)

    def _reserve_all(self) -> None:
        """A conflict is foreseen. Empty transactions that conflict reserve the keys."""
        if self._session.backend.view.level < STAMPS:
            self._batch.conflicted()
            return
        names = [name for some in self._stamps.values() for name, _ in some]
        self._job.reserved = self._job.reserved.union(names)
        _submit_stamps(self._job, names, NEVER, self._on_first, self._rehearsal.time_ms)

    def _submit_first(self, shard: int) -> None:
        session, effects, stamps = self._session, self._parts.pop(shard, []), self._stamps.get(shard, ())
        writes, watched = tuple([each.command for each in effects]), tuple((self._job.watched or {}).items())
        if session.backend.view.levels[shard] >= STAMPS:
            expected = self._digests(effects) if True in [each.is_uncertain for each in effects] else ()
            time_ms = self._rehearsal.time_ms if stamps else 0
            transaction = Transaction(watched, writes, expected, False, tuple(stamps), time_ms)
        elif self._is_current():
            versions = [
                (name, machine_of(session.registry, name).version(name, self._rehearsal.time_ms)) for name, _ in stamps
            ]
            transaction = Transaction((*watched, *versions), writes, self._digests(effects))
        else:
            self._batch.conflicted()
            return
        if self._parts and (refusal := foreseen_refusal(session, self._rest(is_checked=False).items())):
            self._batch.refused(refusal)
            return
        write = Write((transaction,), self._on_submitted, self._client, shards=(shard,))
        if not transaction.expected and False not in [each.is_plain for each in effects]:
            write.plain_count, write.size = len(writes), size_of(transaction)
        session.backend.submit(write)

    def _digests(self, effects: Sequence[Effect]) -> tuple[int, ...]:
        digests = [digest_of(it.outcome) if it.must_match and not it.is_uncertain else ANY_RESULT for it in effects]
        return tuple(digests) if any(it.must_match for it in effects) and admits_whole(self._session) else ()

    def _on_submitted(self, write: Any) -> None:
        job, [result] = self._job, write.results
        if result is NULL_ARRAY:
            job.reserved = job.reserved.union(dict(write.commands[0].stamps))
        elif job.reserved and not isinstance(result, BusError):
            job.reserved = job.reserved.difference(dict(write.commands[0].stamps))
        self._on_first(write)

    def _on_first(self, write: Write) -> None:
        result = write.results[0]
        if isinstance(result, ErrorReply):
            self._batch.refused(result)
        elif isinstance(result, DiskFull) and self._client is None:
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
        for shard, effects in self._parts.items():
            writes = tuple([each.command if is_checked else each.called for each in effects])
            rest[shard] = Transaction((), writes, self._digests(effects) if is_checked else (), ignores_memory)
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
            self._session.backend.submit(Write(self._ephemeral, lambda _: None, self._client, ack=NONE))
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
