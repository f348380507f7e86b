"""The steps of a copy: check its direction, delete what may go, write what differs, and compare both sides.

A copy keeps no record of the keys it has done. Each run finds the differences anew, so one that was interrupted can be
repeated, and memory does not grow with the number of keys. Nothing is ever written at the source.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from functools import cached_property, partial

from riverbus.client.values import Refused
from riverbus.copying import calls, checks, sizing
from riverbus.copying.comparing import Compared, compare, find_extra, together
from riverbus.copying.eviction import Eviction, count_evicted
from riverbus.copying.functions import copy_libraries
from riverbus.copying.guard import Guard
from riverbus.copying.keys import VERBS, Key, NotCopied, describe, problem_of
from riverbus.copying.lineage import Lineage, Relation
from riverbus.copying.own_streams import find_own
from riverbus.copying.report import EVICTED, EXTRA, MISSING, OWN, Plan, Progress, Report
from riverbus.copying.server import Server, Stopped
from riverbus.copying.usage import check_usage
from riverbus.copying.writing import STAGING, of_users, write_large, write_small
from riverbus.quoting import redis_word

SOURCE, TARGET = "the source", "the target"
NO_DATABASE = "is not a database of the target"
_UNNAMED_CACHE = (
    "evicted keys that the source would keep may be jobs or sessions: "
    "name the cache in Riverbus' eviction.databases or eviction.patterns, or leave it behind"
)
_NAME_SHOWN_BYTES = 200


class Copier:
    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.report = Report()
        self.progress = Progress()
        self._source = Server(SOURCE, plan.source)
        self._target = Server(TARGET, plan.target)
        self._databases: dict[int, int] = {}  # the target's by the source's
        self._totals: dict[Server, int] = {}  # of keys in these
        self._is_target_empty = False  # in all of its databases
        self._unseen: Counter[int] = Counter()  # the source's keys that no scan has given yet, by database

    async def run(self) -> Report:
        """Copies, or only examines in a dry run. Raises Stopped."""
        source, target, report = self._source, self._target, self.report
        with closing(source), closing(target):
            await source.open()
            await target.open()
            await checks.check_sides(source, target)
            await self._choose_databases()
            lineage = Lineage(source, target, self.plan)
            await lineage.load()
            is_target_reset = not self._totals[target] and lineage.tallies[target].count("flushall", "flushdb") > 0
            if not (self.plan.is_forced or is_target_reset):
                await self._guard(lineage)
            if self.plan.is_dry:
                await self._compare_sides(self._examine)
            elif not report.refusals:
                await self._copy_and_verify(lineage)
        return report

    async def _guard(self, lineage: Lineage) -> None:
        self.progress = Progress("checking what the target would lose", total=self._totals[self._target])
        guard = Guard(self._source, self._target, self.plan, self.report, self._totals[self._source])
        if self.plan.is_destructive and self._totals[self._target]:
            await guard.watch_target(lineage)
        async for _ in self._each_database():
            await guard.check(lineage, self.progress, self._is_target_empty)

    async def _compare_sides(self, compare_keys: Callable[[], Awaitable[None]]) -> None:
        """Handles the libraries, compares the keys, and gives the verdict."""
        source, plan, report = self._source, self.plan, self.report
        before = await calls.count_writes(source)
        await self._choose_databases()
        await copy_libraries(source, self._target, plan, report)
        await compare_keys()
        writes = await calls.writes_since(source, before)
        if writes is None:
            report.skip("whether the source is being written", "it does not show INFO commandstats or COMMAND INFO")
        report.source_writes = [name.upper() for name in writes or []]
        if (blocked := source.figure("blocked_clients")) and not plan.is_dry:
            report.warnings.append(f"clients still wait at the source, as workers do for jobs: {blocked:,}")
        if self._eviction.is_on and not self._eviction.is_known:
            report.skip("which keys the target may evict", "Riverbus shows that from 0.7 on")
        for number, count in sorted(self._unseen.items()):
            is_copied_whole = number in self._databases and plan.pattern == b"*"
            if count > 0 and not is_copied_whole:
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
        self._unseen = Counter(at_source)
        self._is_target_empty = not at_target
        for number, new_number in asked.items():
            if not await self._source.select(number):
                if number in at_source or self.plan.databases:
                    raise Stopped(f"{self._source} must allow SELECT {number}, and refuses it")
                self.report.skip(f"the target's database {number}", "the source has none of that number")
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
                raise Stopped(f"both sides must allow SELECT for database {number}, and one no longer does")
            yield

    async def _batches(self, step: str, server: Server, pattern: bytes) -> AsyncIterator[list[bytes]]:
        """Yields the names of one side, database by database. Meanwhile both sides have that database selected."""
        self.progress = Progress(step, total=self._totals[server])
        async for _ in self._each_database():
            async for names in server.scan(pattern):
                yield names
                self.progress.done += len(names)

    async def _compared(self, step: str) -> AsyncIterator[list[Compared]]:
        async for names in self._batches(step, self._source, self.plan.pattern):
            self._unseen[self._source.database] -= len(names)
            async for group in compare(self._source, self._target, of_users(names)):
                yield group

    async def _extra(self, step: str) -> AsyncIterator[list[Key]]:
        """Yields the keys that only the target has. Those that it must keep are reported instead, anew in each pass."""
        self.report.tolerated.pop(OWN, None)
        async for names in self._batches(step, self._target, self.plan.pattern):
            keys = await find_extra(self._source, self._target, of_users(names))
            kept = set() if self.plan.deletes_own else await find_own(self._target, keys)
            for key in keys:
                if key.name in kept:
                    self.report.tolerated.add(OWN, _label(self._target, key))
            yield [key for key in keys if key.name not in kept]

    # --- the copy -----------------------------------------------------------------------------------------------------

    async def _copy_and_verify(self, lineage: Lineage) -> None:
        holds_only_copies = True
        async for _ in self._each_database():
            if await self._is_target_vacant():
                await lineage.note_vacant()
            elif await lineage.relation() not in (Relation.FILLED, Relation.RETURNING):
                holds_only_copies = False
        await lineage.note_begin()
        evicted_before = await count_evicted(self._target)
        await self._copy()
        await self._compare_sides(partial(self._verify, evicted_before))
        if self.report.is_equal:
            async for _ in self._each_database():
                await lineage.note_equal()
        await lineage.note_end(holds_only_copies or self.report.is_equal)

    async def _is_target_vacant(self) -> bool:
        """True if the selected database has no key that a copy could replace or delete."""
        async for names in self._target.scan(self.plan.pattern):
            keys = await describe(self._target, of_users(names))
            if len(await find_own(self._target, keys)) < len(keys):
                return False
        return True

    async def _copy(self) -> None:
        """Deletes first, which makes room, and then writes."""
        async for names in self._batches("removing unfinished keys", self._target, STAGING + b"*"):
            await self._target.unlink(names)
        if self.plan.deletes:
            async for keys in self._extra("deleting"):
                await self._target.unlink([key.name for key in keys])
                self.report.deleted += len(keys)
        async for group in self._compared("copying"):
            await self._write(group)

    async def _write(self, group: list[Compared]) -> None:
        self.report.unchanged += sum(not each.reason for each in group)
        due = [each for each in group if self.plan.mends(each.reason)]
        await write_small(self._target, [each.key for each in due if each.key.is_small], self.plan.replaces)
        large = [each.key for each in due if not each.key.is_small]
        await together(self._write_large(key) for key in large if not self._eviction.allows(key))
        for key in filter(self._eviction.allows, large):  # together they may not fit, or evict each other's pieces
            await self._write_large(key)
        for key, _, reason in due:
            if not key.problem:
                self._count_write(reason)
            elif not key.is_expiring:
                self.report.failures.add(key.problem, _label(self._source, key))

    async def _write_large(self, key: Key) -> None:
        try:
            await write_large(self._source, key, self._target, self.plan.replaces)
        except (NotCopied, Refused) as error:
            key.problem = problem_of(error)

    def _count_write(self, reason: str) -> None:
        if reason == MISSING:
            self.report.copied += 1
        else:
            self.report.replaced += 1

    async def _verify(self, evicted_before: int) -> None:
        async for group in self._compared("comparing"):
            self.report.compared += len(group)
            for key, twin, reason in group:
                is_leaving_both = key.is_expiring and (twin.is_expiring or not twin.exists)
                if not reason or is_leaving_both:
                    continue
                if reason == MISSING and self._is_expendable(key):
                    self.report.tolerated.add(EVICTED, _label(self._source, key))
                else:
                    self.report.differences.add(reason, _label(self._source, key))
        self._confirm_evictions(max(0, await count_evicted(self._target) - evicted_before))
        await self._report_extra()

    def _confirm_evictions(self, evicted: int) -> None:
        """Counts the absent keys as missing after all, unless all were written and the target has evicted as many."""
        report = self.report
        if evicted:
            report.warnings.append(f"the target has evicted {evicted:,} keys meanwhile: more memory would keep them")
        absent = report.tolerated.count(EVICTED)
        if absent and (report.failures or absent > evicted):
            report.differences.merge(MISSING, report.tolerated.pop(EVICTED))
        if evicted and MISSING in report.differences and not self._eviction.names_cache:
            report.warnings.append(_UNNAMED_CACHE)

    async def _report_extra(self) -> None:
        async for keys in self._extra("checking the target's keys"):
            for key in keys:
                if not key.is_expiring:
                    self.report.differences.add(EXTRA, _label(self._target, key))

    # --- the dry run --------------------------------------------------------------------------------------------------

    async def _examine(self) -> None:
        report = self.report
        await check_usage(self._source, self._target, self.plan, report)
        if "maxmemory" not in self._target.facts:
            report.skip("whether the data fits", "the target's INFO has no maxmemory")
        report.memory_free = sizing.free_bytes(self._target, "used_memory", "maxmemory")
        report.disk_free = sizing.free_bytes(self._target, "stored_bytes", "stored_bytes_max")
        if self._eviction.is_on:
            policy = self._eviction.policy
            report.warnings.append(f"the target evicts keys when it is full ({policy}), also those that it had before")
        async for group in self._compared("examining"):
            report.compared += len(group)
            for each in group:
                await self._examine_key(*each)
        if not self.plan.deletes:
            await self._report_extra()
            return
        async for keys in self._extra("checking the target's keys"):
            report.deleted += len(keys)
            for key in keys:
                await self._count_freed(key)

    async def _examine_key(self, key: Key, twin: Key, reason: str) -> None:
        if not reason:
            self.report.unchanged += 1
            if self._is_expendable(twin):
                self.report.memory_evictable += (await self._held_by(twin)).memory
            return
        if not self.plan.mends(reason):
            self.report.differences.add(reason, _label(self._source, key))
            return
        try:
            need = await sizing.measure(self._source, key, self._target)
        except (NotCopied, Refused) as error:
            self.report.differences.add(problem_of(error), _label(self._source, key))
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


def _label(server: Server, key: Key) -> str:
    """Names a key for people, as redis-cli takes it."""
    rest = "..." if len(key.name) > _NAME_SHOWN_BYTES else ""
    return f"db{server.database} {redis_word(key.name[:_NAME_SHOWN_BYTES])}{rest}"
