"""The steps of a copy: check its limit, delete what may go, write what differs, and compare both sides.

Each run finds the differences anew, so one that was interrupted can be repeated, and memory does not grow with the
number of keys. Every change to the target is first recorded in the undo file. Nothing is ever written at the source.

Counting, writing and verifying are each a pass over the source's keys. A pass skips the keys that an earlier pass found
equal, if they cannot have changed since (survey.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from functools import cached_property, partial
from pathlib import Path

from riverbus.client.values import Refused
from riverbus.copying import calls, checks, sizing
from riverbus.copying.changes import Changes
from riverbus.copying.comparing import Compared, compare, find_extra, together
from riverbus.copying.eviction import Eviction, count_evicted
from riverbus.copying.functions import copy_libraries
from riverbus.copying.keys import VERBS, Key, NotCopied, describe, problem_of
from riverbus.copying.own_streams import find_own
from riverbus.copying.report import CONFLICTS, EVICTED, EXTRA, MISSING, OWN, Plan, Progress, Report
from riverbus.copying.server import SOURCE, TARGET, Server, Stopped
from riverbus.copying.survey import Survey
from riverbus.copying.undo_file import Header, UndoWriter
from riverbus.copying.usage import check_usage
from riverbus.copying.writing import STAGING, of_users

Handler = Callable[[list[Compared]], Awaitable[None]]
NO_DATABASE = "is not a database of the target"
_UNNAMED_CACHE = (
    "evicted keys that the source would keep may be jobs or sessions: "
    "name the cache in Riverbus' eviction.databases or eviction.patterns, or leave it behind"
)


class Copier:
    def __init__(self, plan: Plan, announce: Callable[[Path], None] = lambda _: None) -> None:
        """`announce` is called with the path of the undo file, before the first change."""
        self.plan = plan
        self.report = Report()
        self.progress = Progress()
        self._source = Server(SOURCE, plan.source)
        self._target = Server(TARGET, plan.target)
        self.undo = UndoWriter(plan.undo_file, announce)
        self._changes = Changes(self._source, self._target, self.undo, self.report, plan.max_delete)
        self._databases: dict[int, int] = {}  # the target's by the source's
        self._totals: dict[Server, int] = {}  # of keys in these
        self._is_source_empty = False  # in all of its databases
        self._sizes: dict[int, int] = {}  # of the source's databases
        self._scanned: Counter[int] = Counter()  # the source's keys in the last pass over all keys, by database
        self._survey: Survey | None = None  # of that pass

    async def run(self) -> Report:
        """Copies, or only examines in a dry run. Raises Stopped."""
        source, target, report = self._source, self._target, self.report
        with closing(source), closing(target), closing(self._changes):
            await source.open()
            await target.open()
            await checks.check_sides(source, target)
            await self._choose_databases()
            is_emptying = self.plan.deletes and self._is_source_empty and not self.plan.is_forced
            if self.plan.is_dry:
                await self._compare_sides(partial(self._examine, is_emptying))
                return report
            if is_emptying or self.plan.max_delete is not None:
                self._check_loss(*await self._count_loss(), is_emptying)
            if not report.refusals:
                await self._copy_and_verify()
        return report

    async def _count_loss(self) -> tuple[int, int]:
        """Returns how many keys the copy would delete, and how many it would overwrite."""
        deleted = replaced = 0

        async def count(group: list[Compared]) -> None:
            nonlocal replaced
            replaced += sum(each.reason in CONFLICTS for each in group)

        if self.plan.deletes:
            async for keys in self._extra("counting the keys to delete"):
                deleted += len(keys)
        if self.plan.replaces:
            await self._pass("counting the keys to overwrite", count)
        return deleted, replaced

    def _check_loss(self, deleted: int, replaced: int, is_emptying: bool) -> None:
        limit = self.plan.max_delete
        if is_emptying and deleted:
            self.report.refusals.append(
                f"the source is empty, so {deleted:,} of the target's keys would be deleted: add --force if you mean "
                "to empty the target"
            )
        if limit is not None and deleted + replaced > limit:
            self.report.refusals.append(
                f"--max-delete allows {limit:,} deleted or overwritten keys, "
                f"and {deleted:,} would be deleted and {replaced:,} replaced"
            )

    async def _compare_sides(self, compare_keys: Callable[[], Awaitable[None]]) -> None:
        """Handles the libraries, compares the keys, and gives the verdict."""
        source, plan, report = self._source, self.plan, self.report
        before = await calls.count_writes(source)
        await self._choose_databases()
        await copy_libraries(source, self._target, plan, report, self.undo)
        await compare_keys()
        writes = await calls.writes_since(source, before)
        if writes is None:
            report.skip("whether the source is being written", "it does not show INFO commandstats or COMMAND INFO")
        report.source_writes = [name.upper() for name in writes or []]
        if (blocked := source.figure("blocked_clients")) and not plan.is_dry:
            report.warnings.append(
                f"clients are still blocked at the source, such as workers waiting for jobs: {blocked:,}"
            )
        for number, count in sorted((Counter(self._sizes) - self._scanned).items()):
            is_copied_whole = number in self._databases and plan.pattern == b"*"
            if not is_copied_whole:
                report.left_behind[f"db{number}"] = count
        # Otherwise the writes may be to keys that were not asked for, or to the lock of a bridge.
        do_writes_count = plan.is_whole and not source.is_riverbus and not plan.is_dry
        report.is_equal = not (report.differences or report.refusals or (do_writes_count and writes))

    @cached_property
    def _eviction(self) -> Eviction:
        return Eviction(self._target)

    @cached_property
    def _sources_eviction(self) -> Eviction:
        return Eviction(self._source)

    def _is_expendable(self, key: Key) -> bool:
        """True if the target may evict a key, and it is a cache: the operator says so, or the source evicts it too."""
        is_cache = self._eviction.names_cache or self._sources_eviction.allows(key)
        return is_cache and self._eviction.allows(key)

    async def _choose_databases(self) -> None:
        """Finds the databases that have keys at either side, and reports those that the other side lacks."""
        at_source, at_target = await self._source.sizes(), await self._target.sizes()
        asked = self.plan.databases or {number: number for number in sorted(at_source | at_target)}
        self._databases = {}
        self._sizes = at_source
        self._is_source_empty = not at_source
        for number, new_number in asked.items():
            if not await self._source.select(number):
                if number in at_source or self.plan.databases:
                    raise Stopped(f"{self._source} must allow SELECT {number}, but refuses it")
                self.report.skip(f"the target's database {number}", "the source has no database with that number")
            elif await self._target.select(new_number):
                self._databases[number] = new_number
            else:
                self.report.differences.add(NO_DATABASE, f"db{new_number}")
        self._totals[self._source] = sum(at_source.get(number, 0) for number in self._databases)
        self._totals[self._target] = sum(at_target.get(number, 0) for number in self._databases.values())

    async def _each_database(self) -> AsyncIterator[None]:
        """Selects one database after the other at both sides."""
        for number, new_number in self._databases.items():
            if not (await self._source.select(number) and await self._target.select(new_number)):
                raise Stopped(f"both sides must allow SELECT for database {number}, but one no longer does")
            yield

    async def _target_batches(self, step: str, pattern: bytes) -> AsyncIterator[list[bytes]]:
        """Yields the target's names, database by database. Meanwhile both sides have that database selected."""
        self.progress = Progress(step, total=self._totals[self._target])
        async for _ in self._each_database():
            async for names in self._target.scan(pattern):
                yield names
                self.progress.done += len(names)

    async def _pass(self, step: str, handle: Handler) -> int:
        """Compares the source's keys, and handles each group. Returns how many keys it skipped as known to be equal."""

        async def note_and_handle(group: list[Compared]) -> None:
            survey.note(group)
            await handle(group)

        if (known := self._survey) and await known.is_current():
            await self._compare_batches(Progress(step, total=known.differing_count), known.differing, handle)
            return known.equal
        self._scanned.clear()
        survey = await Survey.begin(self._source, self._target)
        await self._compare_batches(Progress(step, total=self._totals[self._source]), self._scan, note_and_handle)
        self._survey = survey
        return 0

    async def _scan(self) -> AsyncIterator[list[bytes]]:
        async for names in self._source.scan(self.plan.pattern):
            self._scanned[self._source.database] += len(names)
            yield of_users(names)

    async def _compare_batches(
        self, progress: Progress, names_in_database: Callable[[], AsyncIterator[list[bytes]]], handle: Handler
    ) -> None:
        """Describes the source's next batch while the target works on the current one.

        Nothing is read ahead at the target, whose keys the current batch may change.
        """
        upcoming: list[Key] | None = None

        async def advance() -> None:
            nonlocal upcoming
            names = await anext(batches, None)
            upcoming = None if names is None else await describe(self._source, names)

        async def process(keys: list[Key]) -> None:
            async for group in compare(self._source, self._target, keys):
                await handle(group)
            progress.done += len(keys)

        self.progress = progress
        async for _ in self._each_database():
            batches = names_in_database()
            await advance()
            while upcoming is not None:
                await together([process(upcoming), advance()])

    async def _extra(self, step: str) -> AsyncIterator[list[Key]]:
        """Yields the keys that only the target has. Those that it must keep are reported instead, anew in each pass."""
        self.report.tolerated.pop(OWN, None)
        async for names in self._target_batches(step, self.plan.pattern):
            keys = await find_extra(self._source, self._target, of_users(names))
            kept = set() if self.plan.deletes_own else await find_own(self._target, keys)
            for key in keys:
                if key.name in kept:
                    self.report.tolerated.add(OWN, self._target.label(key.name))
            yield [key for key in keys if key.name not in kept]

    # --- the copy -----------------------------------------------------------------------------------------------------

    async def _copy_and_verify(self) -> None:
        self.undo.header = Header(self.plan.target_url, self._target.identity, list(self._databases.values()))
        has_finished = False
        try:
            evicted_before = await count_evicted(self._target) or 0
            await self._copy()
            await self._compare_sides(partial(self._verify, evicted_before))
            has_finished = True
        finally:
            self.undo.close(has_finished)

    async def _copy(self) -> None:
        """Deletes first, which makes room, and then writes."""
        async for names in self._target_batches("removing unfinished keys", STAGING + b"*"):
            await self._target.unlink(names)
        if self.plan.deletes:
            async for keys in self._extra("deleting"):
                await self._changes.delete(keys)
                for key in keys:
                    if key.problem:
                        self.report.failures.add(key.problem, self._target.label(key.name))
                    else:
                        self.report.deleted += 1
        skipped = await self._pass("copying", self._write)
        self.report.unchanged += skipped

    async def _write(self, group: list[Compared]) -> None:
        self.report.unchanged += sum(not each.reason for each in group)
        due = [each for each in group if self.plan.mends(each.reason)]
        await self._changes.write_small([each for each in due if each.key.is_small])
        large = [each for each in due if not each.key.is_small]
        await self._changes.write_large([each for each in large if not self._eviction.allows(each.key)])
        for each in large:
            if self._eviction.allows(each.key):  # together they may not fit, or evict each other's pieces
                await self._changes.write_large([each])
        for key, _, reason in due:
            if not key.problem:
                self._count_write(reason)
            elif not key.is_expiring:
                self.report.failures.add(key.problem, self._source.label(key.name))

    def _count_write(self, reason: str) -> None:
        if reason == MISSING:
            self.report.copied += 1
        else:
            self.report.replaced += 1

    async def _verify(self, evicted_before: int) -> None:
        skipped = await self._pass("comparing", self._report_differences)
        self.report.compared += skipped
        self._confirm_evictions(max(0, (await count_evicted(self._target) or 0) - evicted_before))
        await self._report_extra()

    async def _report_differences(self, group: list[Compared]) -> None:
        self.report.compared += len(group)
        for key, twin, reason in group:
            if not reason or (key.is_expiring and (twin.is_expiring or not twin.exists)):  # or it is leaving both sides
                continue
            if reason == MISSING and self._is_expendable(key):
                self.report.tolerated.add(EVICTED, self._source.label(key.name))
            else:
                self.report.differences.add(reason, self._source.label(key.name))

    def _confirm_evictions(self, evicted: int) -> None:
        """Counts the absent keys as missing after all, unless all were written and the target has evicted as many."""
        report = self.report
        if evicted:
            report.warnings.append(f"the target has evicted {evicted:,} keys during the copy: add memory to keep them")
        absent = report.tolerated.count(EVICTED)
        if absent and (report.failures or absent > evicted):
            report.differences.merge(MISSING, report.tolerated.pop(EVICTED))
        if evicted and MISSING in report.differences and not self._eviction.names_cache:
            report.warnings.append(_UNNAMED_CACHE)

    async def _report_extra(self) -> None:
        async for keys in self._extra("checking the target's keys"):
            for key in keys:
                if not key.is_expiring:
                    self.report.differences.add(EXTRA, self._target.label(key.name))

    # --- the dry run --------------------------------------------------------------------------------------------------

    async def _examine(self, is_emptying: bool) -> None:
        report = self.report
        await check_usage(self._source, self._target, self.plan, report)
        if "maxmemory" not in self._target.facts:
            report.skip("whether the data fits", "the target's INFO has no maxmemory")
        report.memory_free = sizing.free_bytes(self._target, "used_memory", "maxmemory")
        report.disk_free = sizing.free_bytes(self._target, "stored_bytes", "stored_bytes_max")
        if self._eviction.is_on:
            policy = self._eviction.policy
            report.warnings.append(
                f"the target evicts keys when it is full ({policy}), including keys that it had before the copy"
            )
        await self._pass("examining", self._examine_group)
        if self.plan.deletes:
            async for keys in self._extra("checking the target's keys"):
                report.deleted += len(keys)
                for key in keys:
                    await self._count_freed(key)
        else:
            await self._report_extra()
        self._check_loss(report.deleted, report.replaced, is_emptying)

    async def _examine_group(self, group: list[Compared]) -> None:
        self.report.compared += len(group)
        for each in group:
            await self._examine_key(*each)

    async def _examine_key(self, key: Key, twin: Key, reason: str) -> None:
        if not reason:
            self.report.unchanged += 1
            if self._is_expendable(twin):
                self.report.memory_evictable += (await self._held_by(twin)).memory
            return
        if not self.plan.mends(reason):
            self.report.differences.add(reason, self._source.label(key.name))
            return
        try:
            need = await sizing.measure(self._source, key, self._target)
        except (NotCopied, Refused) as error:
            self.report.differences.add(problem_of(error), self._source.label(key.name))
            return
        self._count_write(reason)
        self.report.memory_needed += need.memory
        self.report.disk_needed += need.disk
        if self._is_expendable(key):
            self.report.memory_evictable += need.memory
        await self._count_freed(twin)

    async def _count_freed(self, twin: Key) -> None:
        """Subtracts a key that the target would lose from what the copy needs."""
        freed = await self._held_by(twin)
        self.report.memory_needed -= freed.memory
        self.report.disk_needed -= freed.disk

    async def _held_by(self, twin: Key) -> sizing.Need:
        if twin.type in VERBS:
            with suppress(NotCopied, Refused):
                return await sizing.measure(self._target, twin, self._target)
        return sizing.Need(0)
