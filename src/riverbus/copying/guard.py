"""Decides whether --replace and --delete would destroy the newer data, as with swapped URLs. It changes nothing.

The evidence is, in this order: programs that write at the target, the notes of earlier copies, and how much of the
target's data the source lacks. A run that would undo nothing is never refused. Where the notes show that the target
is newer, a key that it has deleted counts too: it may be a finished job. A copy without these options is refused for
that only after a last copy, and is warned otherwise.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from riverbus.copying import calls
from riverbus.copying.comparing import compare, find_extra
from riverbus.copying.eviction import Eviction
from riverbus.copying.keys import STRING, Key
from riverbus.copying.lineage import Lineage, Relation
from riverbus.copying.own_streams import find_own
from riverbus.copying.report import DIFFERENT, OTHER_DEADLINE, Plan, Progress, Report
from riverbus.copying.server import Server
from riverbus.copying.tally import OF_CHANNELS
from riverbus.copying.writing import of_users
from riverbus.limits import COPY_DOUBTED_ITEMS_MIN, COPY_WATCH_S

# Channels, answers and conversations may be in use at Riverbus during a move.
_OF_OWN_FEATURES = (*OF_CHANNELS, "xadd", "xgroup", "xtrim", "pexpire")
_NEARLY_ALL = 0.9
_REASONS = {
    Relation.STALE_SOURCE: "the source has not been written since both were equal, so the target has the newer data",
    Relation.SWITCHED: "the last copy has already run, and programs have written at the target since",
    Relation.MAYBE_SWITCHED: "the last copy has already run, and a restart or another URL hides the target's writes",
    Relation.NEWER_TARGET: "the source is an earlier copy of the target, which has been written since",
}
# These are no proof that the target is newer, so they speak only against deleting and replacing.
_DOUBTS = {
    Relation.UNUSED_SOURCE: "the source is an earlier copy of the target, and shows no writes of its own since",
    Relation.PARTLY_SWITCHED: (
        "programs may have written these since the last copy of another part "
        "(if they have, copy without --replace and --delete, which only adds keys)"
    ),
}
_OF_FLUSH = "it has run FLUSHDB since the last copy, and does not show in which database"


@dataclass
class Loss:
    """What a run would do to one database of the target. An item is a string, or an element of another type."""

    keys: int = 0
    items: int = 0
    absent_keys: int = 0  # the source lacks these
    absent_items: int = 0
    deleted: int = 0
    replaced: int = 0
    lost_items: int = 0

    def add(self, twin: Key, key: Key | None, is_lost: bool) -> None:
        """Counts a key of the target. `key` is the source's of that name."""
        absent_items = max(0, _items(twin) - _items(key))
        self.keys += 1
        self.items += _items(twin)
        self.absent_keys += key is None
        self.absent_items += absent_items
        if is_lost:
            self.deleted += key is None
            self.replaced += key is not None
            self.lost_items += absent_items

    @property
    def is_lopsided(self) -> bool:
        loses_most = 2 * self.deleted > self.keys or 2 * self.lost_items > self.items
        is_nearly_all_absent = self.absent_keys > _NEARLY_ALL * self.keys
        return self.absent_items >= COPY_DOUBTED_ITEMS_MIN and (loses_most or is_nearly_all_absent)


class Guard:
    def __init__(self, source: Server, target: Server, plan: Plan, report: Report, source_keys: int) -> None:
        self._source = source
        self._source_keys = source_keys  # in all databases of the plan
        self._target = target
        self._plan = plan
        self._report = report
        self._writes: set[str] = set()  # that programs run at the target now, in any database
        self._writes_by_database: dict[int, set[str]] = {}

    async def watch_target(self, lineage: Lineage) -> None:
        """Looks for programs that write at the target, or wait there for jobs."""
        target = self._target
        before = await calls.count_writes(target)
        if not lineage.into_target.is_untouched:
            await asyncio.sleep(COPY_WATCH_S)
        writes = await calls.writes_since(target, before)
        clients = await target.clients() or []
        if writes is None:
            self._report.skip("whether the target is in use", "it does not show INFO commandstats or COMMAND INFO")
        elif not lineage.tallies[target].is_whole:
            self._report.skip("earlier writes at the target's other nodes", "its URL does not reach every node")
        has_bridge = any(map(_is_bridge, clients))  # it writes its lock
        if self._plan.is_whole and not has_bridge:
            self._writes = set(writes or [])
        if self._plan.pattern != b"*":  # nothing shows which keys a client writes
            return
        active = [client for client in clients if _is_active(client) and not _is_bridge(client)]
        writing = await calls.with_flag(target, {client.get("cmd", "") for client in active}, b"write") or []
        for client in active:
            if client.get("cmd") in writing:
                self._writes_by_database.setdefault(int(client.get("db", 0)), set()).add(client["cmd"])

    async def check(self, lineage: Lineage, progress: Progress, is_target_empty: bool) -> None:
        """Adds a refusal to the report if the copy would undo newer writes in the selected database of the target."""
        relation = await lineage.relation()
        is_destructive = self._plan.is_destructive
        refusal = await self._doubt_of_loss(relation, progress) if is_destructive else ""
        if doubt := refusal or await self._doubt_of_return(relation):
            has_restarted = lineage.is_after_last_copy and lineage.into_target.is_first
            may_be_flushed = is_target_empty and has_restarted
            must_refuse = (is_destructive or lineage.is_after_last_copy) and not may_be_flushed
            findings = self._report.refusals if must_refuse else self._report.warnings
            findings.append(f"db{self._target.database}: {doubt}")

    async def _doubt_of_loss(self, relation: Relation, progress: Progress) -> str:
        """Returns why the keys that would be deleted or replaced may be the newer ones, or ""."""
        reason = self._present_use() or _REASONS.get(relation) or _DOUBTS.get(relation)
        at_source = await self._source.require(b"DBSIZE")
        is_second_pass = relation is Relation.FILLED
        is_way_back = relation is Relation.RETURNING and at_source > 0
        if not reason and (is_second_pass or is_way_back):
            return ""
        loss = await self._count_loss(progress, counts_own=self._plan.deletes_own and relation is Relation.UNKNOWN)
        if not loss.deleted and not loss.replaced:
            return ""
        reason = reason or self._doubt_by_counts(relation, loss, at_source)
        if not reason:
            if relation is Relation.UNKNOWN:
                self._report.skip("which side has the newer data", "no earlier copy shows it")
            return ""
        return (
            f"of the target's {loss.keys:,} keys, {loss.deleted:,} would be deleted and "
            f"{loss.replaced:,} replaced (the source has {at_source:,}), and {reason}"
        )

    def _doubt_by_counts(self, relation: Relation, loss: Loss, at_source: int) -> str:
        """Judges a loss for which the notes give no verdict. A flush of one database is usual: it clears a cache."""
        lacks = f"the source lacks {loss.absent_items:,} of their {loss.items:,} values and elements"
        is_partly_flushed = relation is Relation.FLUSHED_SOURCE and self._source_keys > 0
        if is_partly_flushed:
            return f"{lacks}: {_OF_FLUSH}" if loss.is_lopsided else ""
        if not at_source:
            return "the source's database is empty"
        return lacks if loss.is_lopsided else ""

    async def _doubt_of_return(self, relation: Relation) -> str:
        """Returns why the keys that only the source has may be ones that the target has deleted, or ""."""
        if relation not in _REASONS:
            return ""
        eviction = Eviction(self._target)
        count = 0
        async for names in self._source.scan(self._plan.pattern):
            absent = await find_extra(self._target, self._source, of_users(names))
            count += sum(not key.is_expiring and not eviction.allows(key) for key in absent)
        if not count:
            return ""
        return f"the keys that only the source has ({count:,}) may be finished jobs, since {_REASONS[relation]}"

    def _present_use(self) -> str:
        writes = self._writes | self._writes_by_database.get(self._target.database, set())
        if self._target.is_riverbus:
            writes = {name for name in writes if not name.startswith(_OF_OWN_FEATURES)}
        return f"the target is in use: {', '.join(map(calls.shown, sorted(writes)))}" if writes else ""

    async def _count_loss(self, progress: Progress, counts_own: bool) -> Loss:
        source, target, plan = self._source, self._target, self._plan
        eviction = Eviction(target)
        loss = Loss()

        def matters(twin: Key) -> bool:
            return twin.exists and not twin.is_expiring and not eviction.is_cache(twin)

        async for names in target.scan(plan.pattern):
            extra = await find_extra(source, target, of_users(names))
            kept = set() if counts_own else await find_own(target, extra)
            for twin in extra:
                if matters(twin) and twin.name not in kept:
                    loss.add(twin, None, plan.deletes)
            async for group in compare(source, target, of_users(names)):
                for key, twin, reason in group:
                    if matters(twin):
                        loss.add(twin, key, plan.replaces and reason in (DIFFERENT, OTHER_DEADLINE))
            progress.done += len(names)
        return loss


def _items(key: Key | None) -> int:
    if key is None:
        return 0
    return 1 if key.type == STRING else max(1, key.length)


def _is_active(client: dict[str, str]) -> bool:
    """True if a client is blocked, or has sent a command during the watch. `idle` is rounded down to seconds."""
    return "b" in client.get("flags", "") or int(client.get("idle", 0)) + 1 < COPY_WATCH_S


def _is_bridge(client: dict[str, str]) -> bool:
    return "riverbus-bridge" in client.get("name", "")
