"""Collects from a node's parts whether it is ready, whether load balancers should avoid it, and its warnings."""

from __future__ import annotations

from typing import Protocol

from riverbus.core.cluster.drain import Drain
from riverbus.core.cluster.interest import CountWatcher
from riverbus.core.cluster.regrouping import Regrouping
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.observe.health import Reporting, snapshot_warnings, unready_reasons
from riverbus.core.state.streams.stream import mixed_warnings


class Judged(Reporting, Protocol):
    """The engine, as these judgements need it."""

    drain: Drain
    regrouping: Regrouping
    turns: ShardTurns
    count_watcher: CountWatcher
    noticed: dict[str, str]

    def time(self) -> float: ...

    def time_ms(self, shard: int) -> int: ...


def unready(engine: Judged) -> list[str]:
    rules, is_fitted = engine.maintenance.agreement.expected_rules, engine.maintenance.agreement.is_budget_fitted
    reasons = unready_reasons(engine.settings, engine.shards, engine.links, rules, is_fitted)
    return [*engine.drain.unready(), *engine.regrouping.unready(), *engine.disk.unready(), *reasons]


def is_unfit(engine: Judged) -> bool:
    """Unlike `unready`, this ignores elections: they affect all nodes at once, and clients would have none left."""
    is_cut_off = engine.pusher.reach.is_alone or not engine.turns.has_majority
    is_broken = engine.disk.unready() or engine.maintenance.repair.is_halted
    return bool(is_cut_off or engine.drain.unready() or engine.regrouping.unready() or is_broken)


def warnings(engine: Judged) -> dict[str, str]:
    """What an operator should know, though this node serves. Subjects stay the same while words change."""
    shortage = engine.registry.client_memory.shortage(engine.time())
    return {
        **({} if shortage is None else {"clients' memory": shortage}),
        **engine.registry.front_warnings,
        **engine.registry.reads.warnings,
        **engine.maintenance.agreement.warnings(),
        **engine.maintenance.retention.warnings(),
        **engine.maintenance.disk_budget.warnings(),
        **engine.clocks.warnings(),
        **engine.count_watcher.warnings(),
        **engine.drain.warnings(),
        **engine.disk.warnings(),
        **engine.maintenance.history.warnings(),
        **engine.maintenance.repair.warnings(),
        **snapshot_warnings(engine.shards),
        **mixed_warnings((each.replica.machine.keyspace, engine.time_ms(each.number)) for each in engine.shards),
        **engine.noticed,
    }
