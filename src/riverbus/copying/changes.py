"""Applies a copy's changes to the target's keys, after recording each change in the undo file.

A key that the target lacks is written only if the key is still missing, so adding a key never destroys a value. An
existing key is first saved in the undo file, and then overwritten or deleted under WATCH. Only existing keys count
toward the limit of --max-delete.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from riverbus.client.values import Refused
from riverbus.copying.comparing import Compared, together
from riverbus.copying.keys import CHANGED, STRING, Key, NotCopied, problem_of
from riverbus.copying.own_streams import find_channels, find_with_state
from riverbus.copying.report import CHANNEL, MISSING, Report
from riverbus.copying.server import Server, Stopped
from riverbus.copying.states import ABSENT, UNREADABLE, Found, large_digest, read_states, small_digest
from riverbus.copying.transactions import Transactions
from riverbus.copying.undo_file import Batch, KeyChange, State, UndoWriter
from riverbus.copying.writing import (
    Edit,
    creating_commands,
    expiry_time,
    naming_commands,
    set_command,
    stage_copy,
    staged,
    staging_commands,
    write_each,
)
from riverbus.limits import COPY_LARGE_AT_ONCE

LOST_VALUE = "had a value that the undo file lacks: it cannot be read with ordinary commands, or with DUMP"
LOST_CHANNEL = "was a channel with messages, which the undo file lacks"
LOST_MESSAGES = (
    "had published messages, which an undo restores only as stream entries: subscribers cannot resume from them"
)
LOST_STATE = "was a stream of a writer or an app, or closed: the undo file has only its entries, groups and expiry time"


@dataclass
class _Change(Edit):
    key: Key | None = None  # at the source; None for a deletion
    reason: str = ""  # how the target's key differs
    after: State = ABSENT
    needs_free_name: bool = False  # its commands would add to an existing key
    is_recorded: bool = False
    loss: str = ""


class Changes:
    def __init__(self, source: Server, target: Server, undo: UndoWriter, report: Report, limit: int | None) -> None:
        self._source = source
        self._target = target
        self._undo = undo
        self._report = report
        self._limit = limit
        self._destroyed = 0  # keys that were deleted or overwritten
        self._transactions = Transactions(target, report.warnings)
        self._newest = Batch(0)
        self._pending: list[_Change] = []  # the changes of the newest batch

    def close(self) -> None:
        self._transactions.close()

    async def delete(self, keys: Sequence[Key]) -> None:
        """Deletes keys of the target. A key that is not deleted gets a `problem`."""
        small, large = [key for key in keys if key.is_small], [key for key in keys if not key.is_small]
        batches = [large[at : at + COPY_LARGE_AT_ONCE] for at in range(0, len(large), COPY_LARGE_AT_ONCE)]
        for batch in (small, *batches):
            changes = [_Change(key.name, [(b"UNLINK", key.name)]) for key in batch]
            await self._destroy(changes)
            for key, change in zip(batch, changes, strict=True):
                key.problem = change.problem

    async def write_small(self, due: Sequence[Compared]) -> None:
        """Writes loaded keys of the source. A key that is not written gets a `problem`."""
        clock_offset = await self._target.clock_offset() if any(each.key.deadline for each in due) else 0
        has_pxat = self._target.version >= (6, 2)
        changes = []
        for key, _, reason in due:
            after = State(small_digest(key), expiry_time(key, clock_offset))
            change = _Change(key.name, [], key=key, reason=reason, after=after)
            if key.type == STRING and has_pxat:
                change.commands = [set_command(key, after.expires_at, replaces=reason != MISSING)]
            elif reason == MISSING:  # this costs Riverbus less than half as much as a staging name
                change.commands, change.needs_free_name = creating_commands(key, after.expires_at), True
            else:
                change.commands = staging_commands(key, after.expires_at, replaces=True)
            changes.append(change)
        await self._write(changes)

    async def write_large(self, due: Sequence[Compared]) -> None:
        """Like `write_small`, for keys that are first built in pieces under a temporary name."""
        if not due:
            return
        self._undo.begin()  # an undo also removes temporary keys
        async with staged(self._target) as names:
            changes = await together(self._stage(key, reason, names) for key, _, reason in due)
            await self._write([change for change in changes if change is not None])

    async def _stage(self, key: Key, reason: str, names: list[bytes]) -> _Change | None:
        target = self._target
        try:
            name = await stage_copy(self._source, key, target, names)
            digest = await large_digest(target, Key(name, key.type, length=key.length))
        except (NotCopied, Refused) as error:
            key.problem = problem_of(error)
            return None
        after = State(digest, expiry_time(key, await target.clock_offset()))
        commands = naming_commands(name, key.name, after.expires_at, reason != MISSING)
        return _Change(key.name, commands, key=key, reason=reason, after=after)

    async def _write(self, changes: Sequence[_Change]) -> None:
        await self._destroy([change for change in changes if change.reason != MISSING])
        additions = [change for change in changes if change.reason == MISSING]
        self._undo.record(self._target.database, [KeyChange(each.name, ABSENT, each.after) for each in additions])
        await self._add(additions)
        for change in changes:
            if change.key is not None:
                change.key.problem = change.problem

    async def _add(self, changes: Sequence[_Change]) -> None:
        """Writes keys that are still missing. Riverbus runs a pipeline faster if it has only one kind of write."""
        await write_each(self._target.ask, [change for change in changes if not change.needs_free_name])
        creations = [change for change in changes if change.needs_free_name]
        if creations and not await self._transactions.create(creations):
            for change in creations:
                assert change.key is not None
                change.commands = staging_commands(change.key, change.after.expires_at, replaces=False)
            await write_each(self._target.ask, creations)

    async def _destroy(self, changes: Sequence[_Change]) -> None:
        self._destroyed += len(changes)
        if self._limit is not None and self._destroyed > self._limit:
            raise Stopped(
                f"--max-delete allows {self._limit:,} deleted or overwritten keys, and the servers have changed since "
                f"the check, so that at least {self._destroyed:,} would be. The copy has stopped within the limit"
            )
        await self._transactions.run(changes, self._record, self._withdraw)
        for change in changes:
            if change.loss and not change.problem:
                self._report.not_undoable.add(change.loss, self._target.label(change.name))

    async def _record(self, changes: Sequence[_Change]) -> None:
        """Saves the keys that are about to be overwritten or deleted."""
        target = self._target
        states = await read_states(target, [change.name for change in changes], self._undo)
        with_state = await find_with_state(target, [found.key for found in states])
        channels = await find_channels(target, [found.key for found in states if found.may_have_messages])
        records, self._pending = [], []
        for change, found in zip(changes, states, strict=True):
            is_applied = found.state == ABSENT == change.after or (change.is_recorded and found.holds(change.after, 0))
            if found.was_changing:
                change.commands, change.problem = [], CHANGED
            elif change.commands and not is_applied:  # it may be applied if a reply was lost
                change.loss = _loss(change, found, found.key.name in with_state, found.key.name in channels)
                change.is_recorded = True
                records.append(KeyChange(change.name, found.state, change.after, found.saved, change.loss))
                self._pending.append(change)
        self._newest = self._undo.record(target.database, records)

    def _withdraw(self) -> None:
        self._undo.withdraw(self._newest)
        for change in self._pending:
            change.is_recorded = False


def _loss(change: _Change, found: Found, has_state: bool, has_messages: bool) -> str:
    if found.state == UNREADABLE:
        return LOST_VALUE
    if found.state == ABSENT and change.reason == CHANNEL:
        return LOST_CHANNEL
    if has_messages:
        return LOST_MESSAGES
    return LOST_STATE if has_state else ""
