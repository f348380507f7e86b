"""All shards of a node share one budget of memory (shares.py). Warnings say what a lack of memory or disk has cost.

Until every node is known to read `MemoryShare`, each shard has its equal part.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from riverbus.commands import MemoryShare
from riverbus.core.consensus.agreement import Agreement
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.timers import Timers
from riverbus.core.model.budget import fitted_budget
from riverbus.core.model.levels import FITTED_BUDGET, LARGEST_FIRST
from riverbus.core.model.rules import Rules
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.store import RANKED_FROM
from riverbus.core.state.machine import StateMachine
from riverbus.core.storage.shares import Share, new_limits
from riverbus.limits import MIB

LACKS = ("memory", "disk")
REASONS = ("count", "bytes", "age", *LACKS)
RECENT_S = 60.0  # a warning stays for so long after the last cut or refusal
_COUNT_S = 0.5
_RANKED_PER_TICK = 8192  # channels, which take some milliseconds
_MARGIN_PARTS = 32


class Retention:
    """Each node has one. `cut` counts the messages dropped since the start, and `refused` the writes, by reason."""

    def __init__(
        self,
        shards: Sequence[Shard],
        timers: Timers,
        agreement: Agreement,
        propose: Callable[[Shard, MemoryShare], None],
    ) -> None:
        self._shards = shards
        self._timers = timers
        self._agreement = agreement
        self._propose = propose
        self.cut = dict.fromkeys(REASONS, 0)
        self.refused = dict.fromkeys(LACKS, 0)
        self._count_at = 0.0
        # By shard: its state, and the state's counts, at the last poll.
        self._seen: dict[int, tuple[StateMachine, tuple[int, ...]]] = {}
        # By lack and shard: when it cut history last, and how many milliseconds the history then reached back.
        self._short: dict[str, dict[int, tuple[float, int]]] = {lack: {} for lack in LACKS}
        self._refused_at = dict.fromkeys(LACKS, -inf)  # when a write to a key or stream was refused last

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
        """The agreed rules, with the budget that the shard should have now."""
        rules, machine, count = self._agreement.rules, shard.replica.machine, len(self._shards)
        if rules is None or not self._agreement.is_budget_fitted:
            return rules
        current = (rules if machine.rules == Rules() else machine.rules).shard_bytes_max  # a new log has none yet
        if machine.level < FITTED_BUDGET:
            return rules.with_memory(max(current, rules.shard_bytes_max))
        budget = fitted_budget(current * count, self._stored(), self._agreement.capacities)
        return rules.with_memory(max(1, budget // count))

    def _stored(self) -> int | None:
        """The lowest budget that drops nothing. None while a replica is catching up."""
        if not all(shard.is_current for shard in self._shards):
            return None
        machines = [shard.replica.machine for shard in self._shards]
        if any(machine.level < FITTED_BUDGET for machine in machines):
            return None  # it may not have applied all that the release before has stored
        in_equal_parts = [machine.store.memory_bytes * len(machines) for machine in machines if not machine.store.share]
        return max([sum(machine.store.memory_bytes for machine in machines), *in_equal_parts])

    def _tend_rankings(self) -> None:
        """A shard can't foresee that others will take its memory. So its ranking is built as the node fills up."""
        machines = [shard.replica.machine for shard in self._shards]
        filled = sum(each.store.memory_bytes for each in machines) / (machines[0].rules.shard_bytes_max * len(machines))
        step = 1 + PARTITIONS * _RANKED_PER_TICK // (1 + sum(each.store.channels for each in machines))
        for machine in machines:
            ranking, is_used = machine.store.ranking, machine.level >= LARGEST_FIRST
            if is_used and filled > RANKED_FROM:
                ranking.cover(len(ranking.heaps) + step)
            elif ranking.heaps and (
                not is_used or max(filled, machine.store.memory_bytes / machine.store.memory_max) < 1 / 2
            ):
                ranking.release(step)

    def _balance(self, led: Sequence[Shard]) -> None:
        if not self._agreement.is_complete:
            led = [shard for shard in led if shard.replica.machine.store.share]  # its log has such entries already
        if not led:
            return
        machines = [shard.replica.machine for shard in self._shards]
        budget = led[0].replica.machine.rules.shard_bytes_max * len(machines)
        shares = [
            Share(machine.store.memory_bytes, machine.store.explicit_bytes, machine.store.memory_max)
            for machine in machines
        ]
        for number, limit in new_limits(shares, [it.number for it in led], budget, budget // _MARGIN_PARTS).items():
            self._propose(self._shards[number], MemoryShare(limit))

    # --- what is cut --------------------------------------------------------------------------------------------------

    def _count(self, shard: Shard) -> None:
        replica = shard.replica
        machine, cut = replica.machine, replica.machine.store.cut
        counts = (cut.count, cut.bytes, cut.age, cut.memory, cut.disk, cut.refused, shard.store.disk_refusals)
        seen = self._seen.get(shard.number)
        self._seen[shard.number] = machine, counts
        if seen is None or seen[0] is not machine or not replica.has_committed_in_term:
            return  # entries that a start replays were counted before the restart
        *dropped, by_memory, by_disk = (now - before for now, before in zip(counts, seen[1], strict=True))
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
        now, found = self._timers.now, {}
        retained = self._shards[0].replica.machine.rules.shard_bytes_max * len(self._shards) / MIB
        cure = f"raise limits.retained, which is {retained:.4g} MiB"
        fitting = min(filter(None, self._agreement.capacities), default=inf) / MIB
        if self._agreement.is_budget_fitted:
            cure += " by the memory of the smallest voter"
            if fitting < min(retained, (self._stored() or 0) / MIB):
                found["stored"] = (
                    f"more is stored than fits the memory of the smallest voter, which has room for {fitting:.4g} "
                    "MiB: give it more memory, or delete what you no longer need"
                )
        if now - self._refused_at["memory"] < RECENT_S:
            found["memory"] = (
                "keys and streams have used up their memory: SET, XADD and other writes that need more are refused; "
                f"{cure}, or delete what you no longer need"
            )
        disk_cure = f"raise limits.stored, which is {self._shards[0].store.stored_budget / MIB:.7g} MiB"
        if now - self._refused_at["disk"] < RECENT_S:
            found["disk budget"] = (
                "history on disk has used up its space: XADD and publishes to channels on disk are refused; "
                f"{disk_cure}, or delete what you no longer need"
            )
        for lack, subject, advice in (("memory", "history", cure), ("disk", "history on disk", disk_cure)):
            if reaches := [reach_ms for at, reach_ms in self._short[lack].values() if now - at < RECENT_S]:
                found[subject] = (
                    f"history is cut for want of {lack}: in some channels it reaches back {min(reaches) / 1000:g} s "
                    f"and no further, whatever their rules say; {advice}"
                )
        return found
