"""Remembers which side was copied from which, and whether a program has written at the target since.

Keys don't show it: a queue that has drained at the source is like one that has filled at the target. So a copy leaves
notes at its target. A note is a Lua comment in the script cache, since a key would make the sides differ, and a file
would not follow the data. A note can only be tested for, so one with a tally holds until that side is written.
Without notes, guard.py goes by counts.
"""

from __future__ import annotations

from enum import Enum, auto
from hashlib import sha1

from riverbus.copying.report import Plan
from riverbus.copying.server import Server
from riverbus.copying.tally import Tally, tally_of


class Relation(Enum):
    UNKNOWN = auto()
    FILLED = auto()  # the target got its keys from this source, and only copies have written there since
    FLUSHED_SOURCE = auto()  # the same, but the source has run a FLUSHDB since, in this database or another
    RETURNING = auto()  # the source got its keys from the target, where only copies have written since
    STALE_SOURCE = auto()  # they were equal, and the source has not been written since
    SWITCHED = auto()  # a last copy has ended, and programs have written at the target since
    MAYBE_SWITCHED = auto()  # a last copy has ended, and a restart of the target hides what was written since
    NEWER_TARGET = auto()  # the source got its keys from the target, where programs have written since


class Lineage:
    """Reads and leaves the notes of one run. Those on a database are of the one that is selected."""

    def __init__(self, source: Server, target: Server, plan: Plan) -> None:
        self._source = source
        self._target = target
        self._plan = plan
        self.tallies: dict[Server, Tally] = {}  # at the start of the run
        self._run = 1  # its number among the copies into the target's present processes
        self.is_untouched = False  # the target is as the last run has left it
        self._is_written = False  # it is not. After no run, or an interrupted one, neither holds

    async def load(self) -> None:
        target = self._target
        self.tallies = {side: await tally_of(side) for side in (self._source, target)}
        tally = self.tallies[target]
        if tally.writes is None:
            return
        while await _has(target, self._of_run(self._run, "began")):
            self._run += 1
        if await _has(target, self._of_run(self._run - 1, "ended")):
            self.is_untouched = await _has(target, self._of_run(self._run - 1, f"left {tally.writes}"))
            self._is_written = not self.is_untouched

    async def relation(self) -> Relation:
        source, target = self._source, self._target
        is_as_copied_from = await self._holds(source, self._equal_to(target))
        is_filled = await self._holds(target, self._filled_from(source))
        if is_filled and self.is_untouched and self.tallies[target].is_whole:
            return Relation.FILLED
        if await self._holds(target, self._equal_to(source)):
            return Relation.STALE_SOURCE
        if self.tallies[target].is_whole and await self._holds(source, self._filled_from(target)):
            if is_as_copied_from or self.is_untouched:
                was_emptied = self.tallies[source].count("flushall") > 0  # as after a rehearsal: notes outlast that
                return Relation.UNKNOWN if was_emptied else Relation.RETURNING
            was_interrupted = self._run > 1 and not self._is_written
            return Relation.UNKNOWN if was_interrupted else Relation.NEWER_TARGET
        has_taken_over = await self._holds(target, *self._took_over_from(source))
        if has_taken_over and self._is_written:
            return Relation.SWITCHED
        has_other_processes = self._run == 1 and self.tallies[target].writes is not None
        if has_taken_over and has_other_processes:
            return Relation.MAYBE_SWITCHED
        may_be_written_unseen = has_taken_over and not self.tallies[target].is_whole  # at a node that the URL lacks
        if may_be_written_unseen or not self.is_untouched:
            return Relation.UNKNOWN
        if is_filled:
            return Relation.FILLED
        return Relation.FLUSHED_SOURCE if await self._holds(target, self._copied_from(source)) else Relation.UNKNOWN

    async def note_begin(self) -> None:
        await _leave(self._target, self._of_run(self._run, "began"))

    async def note_end(self, holds_only_copies: bool) -> None:
        """Notes the run's end. Only a target without data of its own gets the tally by which the next run trusts it."""
        may_have_others = self._is_written and not self._plan.is_whole  # in a part that this run has not seen
        if holds_only_copies and not may_have_others:
            tally = await tally_of(self._target)
            await _leave(self._target, self._of_run(self._run, f"left {tally.writes}"))
        await _leave(self._target, self._of_run(self._run, "ended"))

    async def note_filled(self) -> None:
        await self._note(self._copied_from(self._source))
        await self._note(self._filled_from(self._source))

    async def note_equal(self) -> None:
        await self.note_filled()
        if self._plan.replaces and self._plan.deletes:
            for fact in self._took_over_from(self._source):
                await self._note(fact)
        if self.tallies[self._source].is_whole:
            await self._note(self._equal_to(self._source))

    def _of_run(self, number: int, event: str) -> str:
        return f"run {number} into {self.tallies[self._target].identity} {event}"

    def _copied_from(self, origin: Server) -> str:
        """Words a note that holds until the origin restarts, or runs FLUSHALL or SWAPDB."""
        tally = self.tallies[origin]
        resets = tally.count("flushall", "swapdb")
        return f"was filled from db{origin.database} of {tally.identity} after {resets} resets"

    def _filled_from(self, origin: Server) -> str:
        """Words a note that also ends with a FLUSHDB. No count shows which database that has emptied."""
        return f"{self._copied_from(origin)} and {self.tallies[origin].count('flushdb')} flushes"

    def _took_over_from(self, origin: Server) -> list[str]:
        """Words notes of which one holds while the origin keeps its processes or its addresses."""
        names = self.tallies[origin].identity, *(f"{host}:{port}" for host, port in origin.address.hosts)
        return [f"took over from db{origin.database} of {name}" for name in names]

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
