"""Remembers which side was copied from which, and whether a program has written at the target since.

Keys don't show it: a queue that has drained at the source is like one that has filled at the target. So a copy leaves
notes at its target. A note is a Lua comment in the script cache, since a key would make the sides differ, and a file
would not follow the data. A note can only be tested for, so one with a tally holds until that side is written.
Without notes, guard.py goes by counts.
"""

from __future__ import annotations

from enum import Enum, auto
from hashlib import sha1
from typing import NamedTuple

from riverbus.copying.report import Plan
from riverbus.copying.server import Server
from riverbus.copying.tally import Tally, tally_of

_FILLED_LATER = "was filled after the last copy of another part"  # programs are moving one after the other


class Relation(Enum):
    UNKNOWN = auto()
    FILLED = auto()  # the target got its keys from this source, and only copies have written there since
    FLUSHED_SOURCE = auto()  # the same, but the source has run a FLUSHDB since, in this database or another
    RETURNING = auto()  # the source got its keys from the target, where only copies have written since
    STALE_SOURCE = auto()  # they were equal, and the source has not been written since
    SWITCHED = auto()  # a last copy has ended, and programs have written at the target since
    MAYBE_SWITCHED = auto()  # a last copy has ended, and a restart of the target hides what was written since
    NEWER_TARGET = auto()  # the source got its keys from the target, where programs have written since
    UNUSED_SOURCE = auto()  # the source got its keys from the target, and no program seems to have moved to it
    PARTLY_SWITCHED = auto()  # a last copy of other keys has ended, and programs may have written these since


class Runs(NamedTuple):
    """The copies into a side's present processes. After an interrupted one, no flag holds."""

    begun: int = 0
    is_untouched: bool = False  # the side is as the last of them has left it
    is_written: bool = False  # it is not
    is_first: bool = False  # the side counts its writes, and has had no copy since its start


class Lineage:
    """Reads and leaves the notes of one run. Those on a database are of the one that is selected."""

    def __init__(self, source: Server, target: Server, plan: Plan) -> None:
        self._source = source
        self._target = target
        self._plan = plan
        self.tallies: dict[Server, Tally] = {}  # at the start of the run
        self.into_target = Runs()
        self._into_source = Runs()
        self.is_after_last_copy = False  # one from this source to this target has succeeded, of any keys

    async def load(self) -> None:
        self.tallies = {side: await tally_of(side) for side in (self._source, self._target)}
        self.into_target = await self._runs_into(self._target)
        self._into_source = await self._runs_into(self._source)
        self.is_after_last_copy = await _has(self._target, *self._took_part_from(self._source))

    async def _runs_into(self, side: Server) -> Runs:
        writes = self.tallies[side].writes
        if writes is None:
            return Runs()
        count = 0
        while await _has(side, self._of_run(side, count + 1, "began")):
            count += 1
        if not await _has(side, self._of_run(side, count, "ended")):
            return Runs(count, is_first=count == 0)
        is_untouched = await _has(side, self._of_run(side, count, f"left {writes}"))
        return Runs(count, is_untouched, is_written=not is_untouched)

    async def relation(self) -> Relation:
        source, target, runs = self._source, self._target, self.into_target
        is_as_copied_from = await self._holds(source, self._equal_to(target))
        is_filled = await self._holds(target, self._filled_from(source))
        if is_filled and runs.is_untouched and self.tallies[target].is_whole:
            return Relation.FILLED
        if await self._holds(target, self._equal_to(source)):
            return Relation.STALE_SOURCE
        if self.tallies[target].is_whole and await self._holds(source, self._filled_from(target)):
            if is_as_copied_from or runs.is_untouched:
                was_emptied = self.tallies[source].count("flushall") > 0  # as after a rehearsal: notes outlast that
                return Relation.UNKNOWN if was_emptied else Relation.RETURNING
            was_interrupted = runs.begun > 0 and not runs.is_written
            return Relation.UNKNOWN if was_interrupted else Relation.NEWER_TARGET
        has_taken_over = await self._holds(target, *self._took_over_from(source))
        if has_taken_over and runs.is_written:
            return Relation.SWITCHED
        if has_taken_over and runs.is_first:
            return Relation.MAYBE_SWITCHED
        if await self._is_source_unused_copy():
            return Relation.UNUSED_SOURCE
        if await self._has_other_part_switched():
            return Relation.PARTLY_SWITCHED
        may_be_written_unseen = has_taken_over and not self.tallies[target].is_whole  # at a node that the URL lacks
        if may_be_written_unseen or not runs.is_untouched:
            return Relation.UNKNOWN
        if is_filled:
            return Relation.FILLED
        return Relation.FLUSHED_SOURCE if await self._holds(target, self._copied_from(source)) else Relation.UNKNOWN

    async def _is_source_unused_copy(self) -> bool:
        """Returns whether the source was filled from the target, and nothing shows that programs have moved to it."""
        source, target, runs = self._source, self._target, self._into_source
        if not await self._holds(source, *self._once_filled_from(target)):
            return False
        if runs.is_written:
            return False
        is_surely_unused = runs.is_untouched and self.tallies[source].is_whole
        return is_surely_unused or not await self._holds(source, *self._took_over_from(target))

    async def _has_other_part_switched(self) -> bool:
        """Returns whether programs may use the target since a last copy. No count shows which keys they write."""
        may_be_written = self.into_target.is_written or self.into_target.is_first
        if not (self.is_after_last_copy and may_be_written):
            return False
        return not await self._holds(self._target, _FILLED_LATER)

    async def note_begin(self) -> None:
        await self._note_run("began")

    async def note_end(self, holds_only_copies: bool) -> None:
        """Notes the run's end. Only a target without data of its own gets the tally by which the next run trusts it."""
        may_have_unseen_writes = self.into_target.is_written and not self._plan.is_whole
        if holds_only_copies and not may_have_unseen_writes:
            tally = await tally_of(self._target)
            await self._note_run(f"left {tally.writes}")
        await self._note_run("ended")

    async def note_vacant(self) -> None:
        await self._note_filled()
        if self.is_after_last_copy:
            await self._note(_FILLED_LATER)

    async def note_equal(self) -> None:
        await self._note_filled()
        if self._plan.replaces and self._plan.deletes:
            for fact in self._took_over_from(self._source):
                await self._note(fact)
            for note in self._took_part_from(self._source):
                await _leave(self._target, note)
        if self.tallies[self._source].is_whole:
            await self._note(self._equal_to(self._source))

    async def _note_filled(self) -> None:
        source = self._source
        for fact in (self._copied_from(source), self._filled_from(source), *self._once_filled_from(source)):
            await self._note(fact)

    async def _note_run(self, event: str) -> None:
        await _leave(self._target, self._of_run(self._target, self.into_target.begun + 1, event))

    def _of_run(self, side: Server, number: int, event: str) -> str:
        return f"run {number} into {self.tallies[side].identity} {event}"

    def _copied_from(self, origin: Server) -> str:
        """Words a note that holds until the origin restarts, or runs FLUSHALL or SWAPDB."""
        tally = self.tallies[origin]
        resets = tally.count("flushall", "swapdb")
        return f"was filled from db{origin.database} of {tally.identity} after {resets} resets"

    def _filled_from(self, origin: Server) -> str:
        """Words a note that also ends with a FLUSHDB. No count shows which database that has emptied."""
        return f"{self._copied_from(origin)} and {self.tallies[origin].count('flushdb')} flushes"

    def _once_filled_from(self, origin: Server) -> list[str]:
        return [f"was once filled from db{origin.database} of {name}" for name in self._names_of(origin)]

    def _took_over_from(self, origin: Server) -> list[str]:
        return [f"took over from db{origin.database} of {name}" for name in self._names_of(origin)]

    def _took_part_from(self, origin: Server) -> list[str]:
        """Words notes on the whole server, not on a database."""
        return [f"took over keys of {name}" for name in self._names_of(origin)]

    def _names_of(self, side: Server) -> list[str]:
        """Returns names of which one holds while a side keeps its processes or its addresses."""
        return [self.tallies[side].identity, *(f"{host}:{port}" for host, port in side.address.hosts)]

    def _equal_to(self, origin: Server) -> str:
        tally = self.tallies[origin]
        return f"was equal to db{origin.database} of {tally.identity} after {tally.writes}"

    async def _note(self, fact: str) -> None:
        await _leave(self._target, _of_keys(self._target, self._plan.pattern, fact))

    async def _holds(self, server: Server, *facts: str) -> bool:
        """Returns whether a server has a note of any of these facts."""
        patterns = b"*", self._plan.pattern
        return await _has(server, *(_of_keys(server, pattern, fact) for pattern in patterns for fact in facts))


def _of_keys(server: Server, pattern: bytes, fact: str) -> str:
    return f"{pattern!r} in db{server.database} {fact}"


async def _leave(server: Server, note: str) -> None:
    await server.maybe(b"SCRIPT", b"LOAD", _script_of(note))


async def _has(server: Server, *notes: str) -> bool:
    """Returns whether a server has any of these notes."""
    digests = [sha1(_script_of(note), usedforsecurity=False).hexdigest().encode() for note in notes]
    return any(await server.maybe(b"SCRIPT", b"EXISTS", *digests) or [])


def _script_of(note: str) -> bytes:
    return f"-- riverbus copy: {note}\n".encode()
