"""What a node reports about its shards: the fields that `riverbus status` shows, and the reasons that /readyz gives."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from riverbus._native import LEADER, Log
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reach import missing_majority
from riverbus.core.consensus.shard import Settings, Shard
from riverbus.core.ports import Links
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.roster import name_of
from riverbus.core.state.rules import Rules
from riverbus.core.upkeep import Upkeep

_ROLES = {0: "follower", 1: "candidate", 2: "leader", 3: "pre-candidate"}
_LAG_ENTRIES_MAX = 10_000  # committed and not yet applied here: with more a node is not ready


class Reporting(Protocol):
    """The engine, as its status needs it."""

    settings: Settings
    members: Members
    links: Links
    log: Log
    shards: list[Shard]
    registry: Registry
    clocks: Clocks
    upkeep: Upkeep
    bad_messages: int
    last_bad_message: str | None
    disk: DiskWatch

    def unready(self) -> list[str]: ...

    def warnings(self) -> dict[str, str]: ...


def node_status(engine: Reporting) -> dict[str, object]:
    """All that `riverbus status` and /status show."""
    peers = engine.members.peers
    return {
        "node": engine.settings.node,
        "nodes": 1 + len(peers),
        "voters": list(engine.members.voters),
        "peers_up": [peer for peer in peers if engine.links.is_up(peer)],
        "shards": [shard_status(shard) for shard in engine.shards],
        "sessions": engine.registry.status(),
        "log": engine.log.statistics(),
        "log_stalled": engine.log.stalled(),
        "bad_messages": engine.bad_messages,
        "last_bad_message": engine.last_bad_message,
        "disk_full": engine.disk.is_full,
        "ready": not engine.unready(),
        "clock_ahead_ms": engine.clocks.ahead_ms(engine.settings.node),
        "time_ahead_ms": engine.clocks.time_ahead_ms(),
        "erased_on_disk": bool(engine.upkeep.cleaning.waiting),
        "history_cut": engine.upkeep.retention.cut,
        "warnings": list(engine.warnings().values()),
    }


def shard_status(shard: Shard) -> dict[str, object]:
    """One shard as this node sees it. `hash` is of the state at `applied`: equal on all replicas at equal indexes."""
    replica = shard.replica
    raft = replica.raft.status()
    return {
        "shard": shard.number,
        "role": _ROLES.get(replica.role, str(replica.role)),
        "leader": replica.leader,
        "term": replica.term,
        "commit": raft["commit"],
        "applied": replica.applied_index,
        "first": raft["first"],
        "last": raft["last"],
        "snapshot": shard.keeper.last_index,
        "snapshots_taken": shard.keeper.taken,
        "snapshots_failed": shard.keeper.failed + shard.install.failed,
        "snapshots_installed": shard.install.installed,
        "snapshot_failure": shard.keeper.last_failure or shard.install.last_failure,
        "hash": replica.running_hash.hex(),
        "channels": replica.machine.channel_count,
        "messages": replica.machine.retained_messages,
        "bytes": replica.machine.retained_bytes,
        "pending_bytes": shard.route.pending_bytes,
        "unknown_outcomes": shard.route.unknown_outcomes,
    }


def snapshot_warnings(shards: Sequence[Shard]) -> dict[str, str]:
    """A warning, by subject, if this node can't write snapshots."""
    failures = [shard.keeper.last_failure for shard in shards if shard.keeper.last_failure]
    if not failures:
        return {}
    reason = failures[0].rpartition(": ")[2]  # before it stands the snapshot's number, which changes with each try
    return {"snapshots": f"snapshots can't be written, so the log grows: {reason}"}


def unready_reasons(
    settings: Settings, shards: Sequence[Shard], links: Links, rules: Rules | None, is_budget_fitted: bool = False
) -> list[str]:
    """Why this node cannot serve writes now; empty when it can. `rules`: those that shards should have, if any."""
    reasons: list[str] = []
    if missing := missing_majority([s.replica for s in shards], settings.members, links):
        reasons.append(f"no majority: nodes {_names(missing)} are out of reach")
    leaderless = [s.number for s in shards if not s.replica.leader]
    if leaderless:
        reasons.append(f"no leader in contact for shards {leaderless}")
    uncommitted = [s.number for s in shards if s.replica.leader and not s.replica.has_committed_in_term]
    if uncommitted:
        reasons.append(f"nothing committed yet in the current term of shards {uncommitted}")
    unlinked = sorted(
        {
            s.replica.leader
            for s in shards
            if s.replica.leader not in (0, settings.node) and not links.is_up(s.replica.leader)
        }
    )
    if unlinked:
        reasons.append(f"no link to leading nodes {_names(unlinked)}")
    leading = {shard.number: shard.replica.machine.rules for shard in shards if shard.replica.is_leader}
    if rules is not None and is_budget_fitted:  # it may move at any time
        leading = {number: held.with_memory(rules.shard_bytes_max) for number, held in leading.items()}
    ruleless = [number for number, held in leading.items() if rules is not None and not held.is_configured_as(rules)]
    if ruleless:
        reasons.append(f"the channel rules of shards {ruleless} are not agreed yet")
    installing = [s.number for s in shards if s.install.is_under_way]
    if installing:
        reasons.append(f"receiving a snapshot of shards {installing}")
    returning = [s.number for s in shards if s.recovery.is_under_way]
    if returning:
        reasons.append(f"may have forgotten what it had in memory, and asks the leaders of shards {returning}")
    lagging = [s.number for s in shards if _lag(s) > _LAG_ENTRIES_MAX]
    if lagging:
        reasons.append(f"catching up in shards {lagging}")
    return reasons


def _names(peers: Sequence[int]) -> str:
    return f"[{', '.join(map(name_of, peers))}]"


def _lag(shard: Shard) -> int:
    commit = shard.replica.raft.status()["commit"]
    assert isinstance(commit, int)
    return commit - shard.replica.applied_index


assert LEADER == 2, "the names of roles above are in the order of raft-rs' StateRole"
