"""Leaders bring `limits.stored` into force: they put the budget, and each shard's share of it, into the logs.

A setting holds if most voters have it. If most have none, the budget is fitted to the smallest voter's disk, and never
falls below what is stored (model/budget.py). Otherwise it stays as it is. The sweeper cuts a shard that nears its
share.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from riverbus.commands import StoredShare
from riverbus.core.consensus.agreement import Agreement
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.budget import fitted_budget
from riverbus.core.state.sweeping import claimed_bytes
from riverbus.core.storage.shares import Share, new_limits
from riverbus.limits import MIB


class DiskBudget:
    def __init__(
        self, shards: Sequence[Shard], agreement: Agreement, propose: Callable[[Shard, StoredShare], None]
    ) -> None:
        self._shards = shards
        self._agreement = agreement
        self._propose = propose

    def maybe_begin(self, shard: Shard) -> None:
        """Gives a shard its first share without waiting for other nodes: it has nothing on disk that could be cut."""
        if (own := self._agreement.own_disk) is not None and not shard.store.stored_max:
            budget = self._budget(own.setting or own.fitting, 0)
            self._propose(shard, StoredShare(budget, budget, is_first=True))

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
                self._propose(shard, StoredShare(limit, budget))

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
