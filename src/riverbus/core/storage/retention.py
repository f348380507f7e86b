"""Divides a node's memory and disk limits among its shards, and warns when a shortage drops or rejects data.

All replicas of a shard must drop and reject the same messages. Each shard therefore has its own limit in its replicated
state, which only log entries can change. A node sees the usage of every shard in its own replicas, and adjusts the
limits of the shards that it leads:

- While total usage is below the overall limit, any shard may grow into all of the free capacity.
- When total usage exceeds the overall limit, the largest shards shrink to one common size. Each shard is therefore
  always guaranteed an equal fraction of the overall limit.

New messages can exceed the overall limit until the next tick. When keys and streams need memory, channel history is
dropped until only its reserve remains.

Until every node has reported its configuration, each shard is limited to an equal fraction of the memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cache, partial
from math import inf
from typing import NamedTuple

from riverbus.commands import MemoryShare, StoredShare
from riverbus.core.consensus.config_agreement import ConfigAgreement
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.timers import Timers
from riverbus.core.model.levels import SERVED_MIN
from riverbus.core.model.rules import UNLIMITED, Rules, fitted_budget
from riverbus.core.model.shares import fair_level
from riverbus.core.model.shortages import Lack, Shortage
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.store import RANKED_FROM
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.sweeping import claimed_bytes
from riverbus.core.storage.stored_by_app import largest_apps
from riverbus.limits import MIB

LACKS = ("memory", "disk")
REASONS = ("count", "bytes", "age", *LACKS)
RECENT_S = 60.0  # a warning stays for so long after the last cut or refusal
APP_STORAGE = "storage of apps"  # the subject of a warning
_NAMED_MAX = 5  # apps in that warning
_COUNT_S = 0.5
_RANKED_PER_TICK = 8192  # channels, which take some milliseconds
_MARGIN_PARTS = 32


class Share(NamedTuple):
    used: int
    kept: int  # the part of `used` that can't be dropped
    limit: int


def new_limits(shares: Sequence[Share], led: Sequence[int], budget: int, margin: int = 0) -> dict[int, int]:
    """Returns the limits to propose, by the number of the shard.

    Shards are cut to one `margin` below the budget, and may grow from two margins below it: so limits don't swing.
    """
    room = budget - sum(share.used for share in shares)
    if room < 0:
        level = max(1, fair_level([(share.used, share.kept) for share in shares], budget - margin))
        return {n: level for n in led if shares[n].limit > level or shares[n].used > max(level, shares[n].kept)}
    if lowered := {n: budget for n in led if shares[n].limit > budget}:
        return lowered
    if room <= 2 * margin:
        return {}
    level = min(UNLIMITED, max(share.used for share in shares) + room)
    return {n: level for n in led if shares[n].limit < level - (2 * margin or room // 2)}


class DiskBudget:
    """Brings `limits.stored` into force: leaders put the budget, and each shard's share of it, into the logs.

    A setting holds if most voters have it. If most have none, the budget is fitted to the smallest voter's disk, and
    never falls below what is stored (model/rules.py). Otherwise it stays as it is. The sweeper cuts a shard that nears
    its share.
    """

    def __init__(self, shards: Sequence[Shard], agreement: ConfigAgreement) -> None:
        self._shards = shards
        self._agreement = agreement

    def maybe_begin(self, shard: Shard) -> None:
        """Gives a shard its first share without waiting for other nodes: it has nothing on disk that could be cut."""
        if (own := self._agreement.own_disk) is not None and not shard.store.stored_max:
            budget = self._budget(own.setting or own.fitting, 0)
            shard.propose(StoredShare(budget, budget, is_first=True))

    def on_tick(self) -> None:
        """Proposes a new share of the disk for each shard that this node leads, if it has changed."""
        led = [shard for shard in self._shards if shard.is_in_charge and shard.store.stored_max]
        if not led:
            return
        stores = [shard.store for shard in self._shards]
        budget = self._budget(max(shard.store.stored_budget for shard in led), self._needed())
        shares = [Share(claimed_bytes(it), it.stored_bytes - it.cuttable_bytes, it.stored_max) for it in stores]
        limits = new_limits(shares, [shard.number for shard in led], budget)
        for shard in led:
            _, kept, before = shares[shard.number]
            # A limit below the streams would free nothing, and still refuse appends after a DEL.
            limit = max(limits.get(shard.number, before), min(kept, before, budget))
            if (limit, budget) != (before, shard.store.stored_budget):
                shard.propose(StoredShare(limit, budget))

    def _setting(self) -> int | None:
        """Returns the `limits.stored` that most voters have, which is 0 if unset. None without a majority."""
        disks = self._agreement.disks
        votes = Counter(disk.setting for disk in disks if disk is not None)
        return next((setting for setting, count in votes.items() if 2 * count > len(disks)), None)

    def _budget(self, current: int, needed: int | None) -> int:
        """Returns the disk's budget: the majority's setting, one that is fitted to the disks, or else `current`."""
        if (setting := self._setting()) != 0:
            return setting or current
        return fitted_budget(current, needed, [None if it is None else it.fitting for it in self._agreement.disks])

    def _needed(self) -> int | None:
        """Returns the lowest budget that drops nothing: BUS.ACK begins to at 7/8.

        None while a replica is catching up.
        """
        if not all(shard.is_current for shard in self._shards):
            return None
        return sum(shard.store.stored_bytes for shard in self._shards) * 8 // 7

    def warnings(self) -> dict[str, str]:
        fitting = min((disk.fitting for disk in self._agreement.disks if disk is not None), default=0)
        stored = sum(shard.store.stored_bytes for shard in self._shards)
        if self._setting() != 0 or fitting >= min(stored, self._shards[0].store.stored_budget):
            return {}
        return {
            "small disk": f"history takes more than a third of the smallest voter's disk, which is "
            f"{fitting / MIB:.0f} MiB{largest_apps(self._shards)['disk']}: enlarge that disk and reload, set "
            "limits.stored above what is stored, or delete what you no longer need"
        }


class Retention:
    """Divides the memory budget among the shards, and reports what a lack of room has cost.

    `cut` counts the messages dropped since the start, and `refused` the writes, by reason.
    """

    def __init__(self, shards: Sequence[Shard], timers: Timers, agreement: ConfigAgreement) -> None:
        self._shards = shards
        self._timers = timers
        self._agreement = agreement
        self.cut = dict.fromkeys(REASONS, 0)
        self.refused = dict.fromkeys(LACKS, 0)
        self._count_at = 0.0
        # By shard: its state, and the state's counts, at the last poll.
        self._seen: dict[int, tuple[StateMachine, tuple[int, ...]]] = {}
        # By lack and shard: when it cut history last, and how many milliseconds the history then reached back.
        self._short: dict[str, dict[int, tuple[float, int]]] = {lack: {} for lack in LACKS}
        self._refused_at = dict.fromkeys(LACKS, -inf)  # when a write to a key or stream was refused last
        self._keys_refused_at = -inf
        self._seen_refusals: dict[int, dict[Shortage, int]] = {}  # by shard
        self._capped_at: dict[str, float] = {}  # by app: when its own `storage` refused a write last

    def on_tick(self) -> None:
        self._balance([shard for shard in self._shards if shard.replica.is_leader])
        self._tend_rankings()
        if self._timers.now >= self._count_at:
            self._count_at = self._timers.now + _COUNT_S
            for shard in self._shards:
                self._count(shard)

    def on_leader(self, shard: Shard) -> None:
        self._balance([shard])

    def rules_for(self, shard: Shard) -> Rules | None:
        """Returns the agreed rules, with the budget that the shard should have now."""
        rules = self._agreement.rules
        machine = shard.replica.machine
        count = len(self._shards)
        if rules is None or not self._agreement.is_budget_fitted:
            return rules
        current = (rules if machine.rules == Rules() else machine.rules).shard_bytes_max  # a new log has none yet
        if machine.level < SERVED_MIN:  # an old log may still be replayed, so the budget must not fall
            return rules.with_memory(max(current, rules.shard_bytes_max))
        budget = fitted_budget(current * count, self._stored(), self._agreement.capacities)
        return rules.with_memory(max(1, budget // count))

    def _stored(self) -> int | None:
        """Returns the lowest budget that drops nothing. None while a replica is catching up."""
        if not all(shard.is_current for shard in self._shards):
            return None
        machines = [shard.replica.machine for shard in self._shards]
        if any(machine.level < SERVED_MIN for machine in machines):
            return None  # it may not have applied all that an older release has stored
        in_equal_parts = [machine.store.memory_bytes * len(machines) for machine in machines if not machine.store.share]
        return max([sum(machine.store.memory_bytes for machine in machines), *in_equal_parts])

    def _tend_rankings(self) -> None:
        """Builds a part of each shard's ranking of channels by size as memory fills up, or frees a part.

        It goes by the whole node, because a shard can't foresee that others will take its memory.
        """
        machines = [shard.replica.machine for shard in self._shards]
        filled = sum(each.store.memory_bytes for each in machines) / (machines[0].rules.shard_bytes_max * len(machines))
        step = 1 + PARTITIONS * _RANKED_PER_TICK // (1 + sum(each.store.channels for each in machines))
        for machine in machines:
            store = machine.store
            ranking = store.ranking
            if filled > RANKED_FROM or store.accounts.has_caps:
                ranking.cover(len(ranking.heaps) + step)
            elif ranking.heaps and max(filled, store.memory_bytes / store.memory_max) < 1 / 2:
                ranking.release(step)

    def _balance(self, led: Sequence[Shard]) -> None:
        """Proposes new memory limits for the `led` shards, so that all shards fit the node's budget."""
        if not self._agreement.is_complete:
            led = [shard for shard in led if shard.replica.machine.store.share]  # its log has such entries already
        if not led:
            return
        machines = [shard.replica.machine for shard in self._shards]
        budget = led[0].replica.machine.rules.shard_bytes_max * len(machines)
        shares = [
            Share(machine.store.budgeted_bytes, machine.store.explicit_bytes, machine.store.memory_max)
            for machine in machines
        ]
        for number, limit in new_limits(shares, [it.number for it in led], budget, budget // _MARGIN_PARTS).items():
            # A limit below the keys would free nothing more, and would end the overdraft by which full queues drain.
            share = shares[number]
            with_keys = max(limit, min(share.kept, share.limit, budget))
            has_more_to_cut = share.used > max(with_keys, share.kept)
            if with_keys != share.limit or has_more_to_cut:
                self._shards[number].propose(MemoryShare(with_keys))

    # --- what is cut --------------------------------------------------------------------------------------------------

    def _count(self, shard: Shard) -> None:
        """Adds what a shard has dropped and refused since the last poll to the totals."""
        replica = shard.replica
        machine = replica.machine
        cut = replica.machine.store.cut
        kept = machine.keyspace.tables.kept_keys
        refusals = cut.refused, shard.store.disk_refusals
        counts = (cut.count, cut.bytes, cut.age, cut.memory, cut.disk, *refusals, kept.refused)
        seen_machine, seen_counts = self._seen.get(shard.number, (None, ()))
        self._seen[shard.number] = machine, counts
        refused_before = self._seen_refusals.get(shard.number, {})
        refused_now = self._seen_refusals[shard.number] = {**shard.store.refusals}
        if seen_machine is not machine or not replica.has_committed_in_term:
            return  # entries that a start replays were counted before the restart
        if refused_now != refused_before:
            for (app_id, limit), _ in refused_now.items() - refused_before.items():
                if limit is Lack.STORAGE:
                    self._capped_at[app_id] = self._timers.now
        growth = [now - before for now, before in zip(counts, seen_counts, strict=True)]
        *dropped, by_memory, by_disk, refused_keys = growth
        if refused_keys:
            self._keys_refused_at = self._timers.now
        newly = dict(zip(REASONS, dropped, strict=True))
        for reason, count in newly.items():
            self.cut[reason] += count
        for lack, newest_ms, refused in (("memory", cut.memory_ms, by_memory), ("disk", cut.disk_ms, by_disk)):
            if newly[lack]:
                self._short[lack][shard.number] = self._timers.now, machine.time_ms - newest_ms
            if refused:
                self.refused[lack] += refused
                self._refused_at[lack] = self._timers.now

    def warnings(self) -> dict[str, str]:
        """Returns, by subject, what a lack of memory or disk has lately cut or refused, each with its remedy."""
        now = self._timers.now
        found = {}
        largest = cache(partial(largest_apps, self._shards))  # only computed if there is a warning
        retained = self._shards[0].replica.machine.rules.shard_bytes_max * len(self._shards) / MIB
        cure = f"raise limits.retained, which is {retained:.4g} MiB"
        fitting = min(filter(None, self._agreement.capacities), default=inf) / MIB
        if self._agreement.is_budget_fitted:
            cure += " by the memory of the smallest voter"
            if fitting < min(retained, (self._stored() or 0) / MIB):
                found["stored"] = (
                    f"more is stored than fits the memory of the smallest voter, which has room for {fitting:.4g} "
                    f"MiB{largest()['memory']}: give it more memory, or delete what you no longer need"
                )
        if now - self._refused_at["memory"] < RECENT_S:
            found["memory"] = (
                f"keys and streams have used up their memory{largest()['memory']}: SET, XADD and other writes that "
                f"need more are refused; {cure}, or delete what you no longer need"
            )
        disk_cure = f"raise limits.stored, which is {self._shards[0].store.stored_budget / MIB:.7g} MiB"
        if now - self._refused_at["disk"] < RECENT_S:
            found["disk budget"] = (
                f"history on disk has used up its space{largest()['disk']}: XADD and publishes to channels on disk are "
                f"refused; {disk_cure}, or delete what you no longer need"
            )
        for lack, subject, advice in (("memory", "history", cure), ("disk", "history on disk", disk_cure)):
            if reaches := [reach_ms for at, reach_ms in self._short[lack].values() if now - at < RECENT_S]:
                found[subject] = (
                    f"history is trimmed early because of insufficient {lack}{largest()[lack]}: some channels retain "
                    f"only {min(reaches) / 1000:g} s, regardless of their rules; {advice}"
                )
        if capped := sorted(app_id for app_id, at in self._capped_at.items() if now - at < RECENT_S):
            names = ", ".join(f"app {app_id}" for app_id in capped[:_NAMED_MAX])
            names += f" and {len(capped) - _NAMED_MAX} more" if len(capped) > _NAMED_MAX else ""
            found[APP_STORAGE] = (
                f"writes are refused because {names} reached the limit in the app's `storage` setting: raise "
                "that setting, or delete what the app no longer needs"
            )
        if now - self._keys_refused_at < RECENT_S:
            found["idempotency keys"] = (
                "idempotency keys have used up their memory: publishes with new keys are refused"
                f"{largest()['memory']}; {cure}, or shorten the rules' window"
            )
        return found
