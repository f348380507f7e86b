"""Reverses a copy, by going through its undo file from the last change to the first.

A key is restored only if it still holds what the copy wrote. A key that already has its previous state needs nothing,
which is why an undo also works after an interrupted copy, and can be repeated. Any other key has been changed by
another client, so it is skipped and reported, unless the user asks to replace it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import ClassVar

from riverbus.client.address import Address
from riverbus.client.values import Refused
from riverbus.copying import checks
from riverbus.copying.comparing import together
from riverbus.copying.functions import read_libraries
from riverbus.copying.keys import CHANGED, STREAM, NotCopied, problem_of
from riverbus.copying.report import Findings, Progress
from riverbus.copying.server import TARGET, Command, Server, Stopped
from riverbus.copying.states import ABSENT, UNREADABLE, has_expired, read_states
from riverbus.copying.transactions import Transactions
from riverbus.copying.undo_file import KeyChange, LibraryChange, Saved, UndoReader
from riverbus.copying.writing import STAGING, Edit, expiry_commands, naming_commands, stage, staged
from riverbus.limits import COPY_LARGE_AT_ONCE, COPY_PIECE_BYTES
from riverbus.quoting import redis_word

CHANGED_SINCE = "has changed since the copy, and was left as it is"
UNFINISHED = "the undo file has no end mark: the copy was killed or could not write it, or the file was cut off later"
_INCOMPLETE = "was evicted or deleted while it was being restored: run the undo again"


@dataclass
class UndoReport:
    """The result of an undo. That of a dry run says what an undo would do."""

    restored: int = 0  # keys that have their previous value again
    removed: int = 0  # keys that the copy had added, or whose previous value has expired
    unchanged: int = 0  # keys that already had their previous state
    libraries: int = 0  # restored or removed
    skipped: Findings = field(default_factory=Findings)
    failures: Findings = field(default_factory=Findings)  # writes that were refused, and data that the file lacks
    warnings: list[str] = field(default_factory=list)

    @property
    def is_ok(self) -> bool:
        return not self.skipped and not self.failures


@dataclass(kw_only=True)
class _Reversal(Edit):
    change: KeyChange
    staging: bytes = b""  # the temporary key that has the previous value, if that is large
    is_removal: bool = False
    is_changed: bool = False
    may_lack_staging: ClassVar[bool] = False


class Undoer:
    def __init__(
        self, file: UndoReader, address: Address, is_dry: bool, is_known: bool, replaces: bool = False
    ) -> None:
        """`is_known`: the user or the address says that this server was the copy's target.

        With `replaces`, keys that have changed since the copy are restored too.
        """
        self.report = UndoReport()
        self.progress = Progress()
        self._file = file
        self._is_dry = is_dry
        self._is_known = is_known
        self._replaces = replaces
        self._target = Server(TARGET, address)
        self._transactions = Transactions(self._target, self.report.warnings)

    async def run(self) -> UndoReport:
        """Raises Stopped."""
        target, header = self._target, self._file.header
        with closing(target), closing(self._transactions):
            await target.open()
            await checks.check_target(target)
            if not self._is_known and target.identity != header.identity:
                # At the copy's source, every copied key would look like one that the undo must remove.
                raise Stopped(
                    f"{target} must be the server that the copy changed ({header.url}), but has a different address "
                    "and run ID. Nothing was changed. If that server has moved to this address, add --force"
                )
            if not self._file.is_complete:
                self.report.warnings.append(UNFINISHED)
            self.progress = Progress("undoing")
            if not self._is_dry:
                await self._remove_unfinished(header.databases)
            for batch in self._file.batches():
                for library in batch.libraries:
                    await self._undo_library(library)
                for group in _grouped(batch.keys):
                    await self._select(batch.database)
                    await self._undo_keys(group)
        return self.report

    async def _select(self, database: int) -> None:
        if not await self._target.select(database):
            raise Stopped(f"{self._target} must allow SELECT {database}, but refuses it")

    async def _remove_unfinished(self, databases: Sequence[int]) -> None:
        for database in databases:
            await self._select(database)
            async for names in self._target.scan(STAGING + b"*"):
                await self._target.unlink(names)

    async def _undo_keys(self, changes: Sequence[KeyChange]) -> None:
        reversals = [_Reversal(change.name, [], change=change) for change in changes]
        if self._is_dry:
            await self._prepare([], reversals)
        else:
            async with staged(self._target) as names:
                await self._transactions.run(reversals, partial(self._prepare, names))
        for reversal in reversals:
            self._count(reversal)
        self.progress.done += len(changes)

    async def _prepare(self, names: list[bytes], reversals: Sequence[_Reversal]) -> None:
        """Decides what each key needs, and gives it the commands."""
        states = await read_states(self._target, [each.name for each in reversals])
        now = await self._target.time_ms()
        due = []
        for reversal, found in zip(reversals, states, strict=True):
            before, after = reversal.change.before, reversal.change.after
            has_previous, has_copied = found.holds(before, now), found.holds(after, now)
            has_copied |= self._replaces and not has_previous
            reversal.commands, reversal.problem = [], ""
            reversal.is_changed = not (has_previous or has_copied or found.state == before == UNREADABLE)
            reversal.is_removal = before == ABSENT or has_expired(before, now)
            # A stream has both states if the copy has changed only the idle times of its pending entries.
            if has_copied and before != UNREADABLE and not (has_previous and found.state == ABSENT):
                due.append(reversal)
        await together(self._plan(reversal, names) for reversal in due)

    async def _plan(self, reversal: _Reversal, names: list[bytes]) -> None:
        name, saved, expires_at = reversal.name, reversal.change.saved, reversal.change.before.expires_at
        if saved is None or reversal.is_removal or self._is_dry:
            reversal.commands = [(b"UNLINK", name)]
        elif saved.is_small:
            expiry = expiry_commands(name, expires_at)
            reversal.commands = [(b"UNLINK", name), *next(self._file.pieces(saved, name)), *expiry]
        else:
            try:
                reversal.staging = reversal.staging or await self._stage(reversal.change, saved, names)
                reversal.commands = naming_commands(reversal.staging, name, expires_at, replaces=True)
            except (NotCopied, Refused) as error:
                reversal.problem = problem_of(error)

    async def _stage(self, change: KeyChange, saved: Saved, names: list[bytes]) -> bytes:
        async def pipelines(name: bytes) -> AsyncIterator[list[Command]]:
            for commands in self._file.pieces(saved, name):
                yield commands

        name = await stage(self._target, change.name, pipelines, names)
        [found] = await read_states(self._target, [name])
        if found.state.digest != change.before.digest:
            raise NotCopied(_INCOMPLETE)
        if found.key.type == STREAM and await self._is_channel(change.name):
            raise NotCopied(CHANGED)
        return name

    async def _is_channel(self, name: bytes) -> bool:
        """True if the name is a channel with messages, which a stream of that name would replace."""
        exists, length = await self._target.ask([(b"EXISTS", name), (b"XLEN", name)])
        return bool(exists == 0 and length != 0)

    def _count(self, reversal: _Reversal) -> None:
        report, label = self.report, partial(self._target.label, reversal.name)
        if reversal.is_changed or reversal.problem == CHANGED:
            report.skipped.add(CHANGED_SINCE, label())
            return
        if report.skipped:  # the copy may have changed the key twice, and this is the first change
            report.skipped.discard(CHANGED_SINCE, label())
        if reversal.problem:
            report.failures.add(reversal.problem, label())
        elif not reversal.commands:
            report.unchanged += not reversal.change.loss
        elif reversal.is_removal:
            report.removed += 1
        else:
            report.restored += 1
        if reversal.change.loss:
            report.failures.add(reversal.change.loss, label())

    async def _undo_library(self, change: LibraryChange) -> None:
        label = f"library {redis_word(change.name)}"
        libraries = await read_libraries(self._target)
        if libraries is None:
            self.report.failures.add("cannot be checked: the target refuses FUNCTION LIST", label)
            return
        code = libraries.get(change.name)
        if code == change.before:
            return
        if code != change.after and not self._replaces:
            self.report.skipped.add(CHANGED_SINCE, label)
            return
        words = (b"DELETE", change.name) if change.before is None else (b"LOAD", b"REPLACE", change.before)
        try:
            if not self._is_dry:
                await self._target.call(b"FUNCTION", *words)
            self.report.libraries += 1
        except Refused as error:
            self.report.failures.add(problem_of(error), label)


def _grouped(changes: Sequence[KeyChange]) -> Iterator[list[KeyChange]]:
    """Splits a batch into groups whose saved values may be in memory together. A large value counts as one piece."""
    group: list[KeyChange] = []
    total = 0
    for change in changes:
        saved = change.saved or Saved(0, 0, is_small=True)
        size = saved.end - saved.start if saved.is_small else COPY_PIECE_BYTES // COPY_LARGE_AT_ONCE
        if group and total + size > COPY_PIECE_BYTES:
            yield group
            group, total = [], 0
        group.append(change)
        total += size
    if group:
        yield group
