"""Divides a budget, of memory or of disk, among the shards of a node.

Replicas must drop and refuse the same messages. So the state of each shard has a limit of its own, which only entries
change. Each leader sees from its own replicas what all shards hold, and moves the limits of the shards that it leads:

- While the budget has room, a shard may grow into all of it.
- Once the budget is passed, the largest shards shrink to one common level. So a shard always keeps an equal part.

New messages may pass the budget until the next tick. Keys and streams are never dropped: history makes room for them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from riverbus.commands import StoredShare
from riverbus.core.consensus.agreement import Agreement
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.budget import fitted_budget
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state.sweeping import claimed_bytes
from riverbus.limits import MIB


class Share(NamedTuple):
    used: int
    kept: int  # the part of `used` that can't be dropped
    limit: int


def fair_level(shards: Sequence[tuple[int, int]], room: int) -> int:
    """The highest limit with which all shards fit into `room`. `shards`: what each holds, and what it can't drop."""
    return bisect_right(range(room + 1), room, key=lambda level: sum(max(k, min(u, level)) for u, k in shards)) - 1


def new_limits(shares: Sequence[Share], led: Sequence[int], budget: int, margin: int = 0) -> dict[int, int]:
    """The limits to propose, by the number of the shard.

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
    """Leaders bring `limits.stored` into force: they put the budget, and each shard's share of it, into the logs.

    A setting holds if most voters have it. If most have none, the budget is fitted to the smallest voter's disk, and
    never falls below what is stored (model/budget.py). Otherwise it stays as it is. The sweeper cuts a shard that nears
    its share.
    """

    def __init__(self, shards: Sequence[Shard], agreement: Agreement) -> None:
        self._shards = shards
        self._agreement = agreement

    def maybe_begin(self, shard: Shard) -> None:
        """Gives a shard its first share without waiting for other nodes: it has nothing on disk that could be cut."""
        if (own := self._agreement.own_disk) is not None and not shard.store.stored_max:
            budget = self._budget(own.setting or own.fitting, 0)
            shard.propose(StoredShare(budget, budget, is_first=True))

    def on_tick(self) -> None:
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
        """That of most voters, which may be 0."""
        disks = self._agreement.disks
        votes = Counter(disk.setting for disk in disks if disk is not None)
        return next((setting for setting, count in votes.items() if 2 * count > len(disks)), None)

    def _budget(self, current: int, needed: int | None) -> int:
        if (setting := self._setting()) != 0:
            return setting or current
        return fitted_budget(current, needed, [None if it is None else it.fitting for it in self._agreement.disks])

    def _needed(self) -> int | None:
        """The lowest budget that drops nothing: BUS.ACK begins to at 7/8. None while a replica is catching up."""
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
            f"{fitting / MIB:.0f} MiB: enlarge that disk and reload, set limits.stored above what is stored, or "
            "delete what you no longer need"
        }
