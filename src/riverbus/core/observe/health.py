"""Collects a node's status (model/status.py), warnings and the reasons why it cannot accept writes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from msgspec.structs import replace

from riverbus._native import LEADER, Log
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.cluster.membership_keeper import MembershipKeeper
from riverbus.core.cluster.subscriber_counts import CountWatcher
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reachability import missing_majority
from riverbus.core.consensus.shard import Settings, Shard
from riverbus.core.delivery.reports import Given, ask_gateways
from riverbus.core.loop.steps import Task
from riverbus.core.model.app_usage import STORED
from riverbus.core.model.counters import PUBLISHES, Counters, Totals
from riverbus.core.model.membership import name_of
from riverbus.core.model.receipts import REPORTS_SHARD
from riverbus.core.model.rules import Rules
from riverbus.core.model.status import (
    CacheStatus,
    DataStatus,
    GatewaysStatus,
    OutboxStatus,
    SessionsStatus,
    ShardStatus,
    Status,
    summed,
)
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.observe.fitness import LAG_ENTRIES_MAX, Fitness, lag_of
from riverbus.core.ports.interfaces import Clock, Links
from riverbus.core.pusher.service import PusherService
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.machine import StateMachine
from riverbus.core.storage.stored_by_app import stored_by_app

_ROLES = {0: "follower", 1: "candidate", 2: "leader", 3: "pre-candidate"}
assert LEADER == 2, "the names of roles must be in the order of raft-rs' StateRole"


class BadMessages(Protocol):
    """The messages of other nodes that broke the protocol."""

    bad_messages: int
    last_bad_message: str | None


class StatusSource(Clock, Protocol):
    """The engine, as its status and its readiness need it."""

    settings: Settings
    members: Members
    links: Links
    log: Log
    shards: list[Shard]
    registry: Registry
    pusher: PusherService
    clocks: Clocks
    maintenance: Maintenance
    disk: DiskWatch
    membership: MembershipKeeper
    fitness: Fitness
    count_watcher: CountWatcher
    noticed: dict[str, str]

    @property
    def inbox(self) -> BadMessages: ...


def node_status(engine: StatusSource) -> Status:
    """Returns the status of a node's engine.

    The runtime adds what only it knows, such as the process id. See also `apps_status`.
    """
    peers = engine.members.peers
    reasons = why_unready(engine)
    warnings = node_warnings(engine)
    return Status(
        node=engine.settings.node,
        nodes=1 + len(peers),
        voters=list(engine.members.voters),
        peers_up=[peer for peer in peers if engine.links.is_up(peer)],
        shards=[_shard_status(shard) for shard in engine.shards],
        data=data_status([shard.replica.machine for shard in engine.shards]),
        cache=_cache_status(engine.registry),
        history=engine.maintenance.history.status(),
        sessions=sessions_status(engine.registry),
        gateways=gateways_status(engine.registry),
        log=engine.log.statistics(),
        log_stalled=engine.log.stalled(),
        bad_messages=engine.inbox.bad_messages,
        last_bad_message=engine.inbox.last_bad_message,
        disk_full=engine.disk.is_full,
        why_disk_full=engine.disk.why_full,
        ready=not reasons,
        reasons=reasons,
        clock_ahead_ms=engine.clocks.ahead_ms(engine.settings.node),
        time_ahead_ms=engine.clocks.time_ahead_ms(),
        erased_on_disk=bool(engine.maintenance.cleaning.waiting) or engine.maintenance.history.is_erasing,
        jwks_failing=len(engine.pusher.provider_keys.troubles()),
        history_cut=dict(engine.maintenance.retention.cut),
        writes_refused=dict(engine.maintenance.retention.refused),
        warnings=list(warnings.values()),
        warnings_by_subject=warnings,
    )


def gateway_status(pusher: PusherService, home: int, reasons: list[str]) -> Status:
    registry = pusher.registry
    shortage = registry.client_memory.shortage(registry.backend.time())
    warnings = ({} if shortage is None else {"clients' memory": shortage}) | registry.front_warnings
    return Status(
        is_gateway=True,
        home=home,
        ready=not reasons,
        reasons=reasons,
        warnings=list(warnings.values()),
        warnings_by_subject=warnings,
        sessions=sessions_status(registry),
    )


def sessions_status(registry: Registry) -> SessionsStatus:
    """Returns the statistics of this process's sessions and its workers'. A proxy is counted at its gateway."""
    gateways = registry.gateways
    connected = len(registry.by_id)
    own = replace(
        _counted(registry.counters),
        connected=connected - sum(each.is_proxy for each in registry.by_id.values()) if gateways.linked else connected,
        browsers=len(registry.web_clients),
        rejected=registry.rejected,
        blocked_reads=registry.blocked.count,
        durable=registry.durable.status(),
        subscriptions=registry.fanout.sizes(),
        memory_bytes=registry.client_memory.used_bytes,
        memory_bytes_max=registry.client_memory.budget_bytes,
        held_back=registry.client_memory.held_back_count,
    )
    return own.plus(gateways.sessions(is_worker=True))


def gateways_status(registry: Registry) -> GatewaysStatus:
    gateways = registry.gateways
    status = registry.gateways.status()
    if gateways.at_edges is not None:
        status.at_edges = _counted(gateways.at_edges).plus(gateways.sessions(is_worker=False))
    return status


def apps_status(engine: StatusSource) -> Totals:
    """Returns `Status.apps`, with the traffic of workers and the stored bytes.

    Only a status that is shown gets it: there may be many apps.
    """
    return with_stored(engine, engine.registry.gateways.with_apps(engine.pusher.status()))


def with_stored(engine: StatusSource, apps: Totals) -> Totals:
    """Adds each tenant's stored bytes to its figures, also for removed apps whose data is left. Returns `apps`."""
    for medium, by_app in stored_by_app(engine.shards).items() if apps else ():
        for app_id, size in by_app.items():
            apps.setdefault(engine.registry.counters.apps.shown_as(app_id), {})[STORED + medium] = size
    return apps


def outboxes_status(engine: StatusSource) -> dict[str, OutboxStatus]:
    """Returns `Status.outboxes`. Only a status that is shown gets it: there may be many."""
    receipts = engine.shards[REPORTS_SHARD].replica.machine.keyspace.tables.receipts
    now_ms = engine.time_ms(REPORTS_SHARD)
    return {name.decode(errors="replace"): receipt.status_at(now_ms) for name, receipt in receipts.items()}


def report_apps(pusher: PusherService, given: Given) -> Task[Totals]:
    """Returns the traffic of each app, or of the given `app`, here and at all linked gateways."""
    total = pusher.status(given.get("app"))
    if OUTSIDE in total:
        total[OUTSIDE]["connected"] = 0  # a node of 0.9 expects it
    for _origin, _name, apps in (yield from ask_gateways("apps", given, Totals)):
        total = {app: summed(traffic, apps.get(app, {})) for app, traffic in total.items()}
    return total


def _counted(counters: Counters) -> SessionsStatus:
    publishes = counters.acknowledgements
    return SessionsStatus(
        opened=counters.connections_opened,
        published_messages=counters.published_messages,
        delivered_messages=counters.delivered_messages,
        publish_replies=sum(publishes.counts),
        publish_usec=publishes.usec,
        publish_failures=counters.other_publish_failures + sum(counters.failed.get(name, 0) for name in PUBLISHES),
        early_answers=counters.early_answers,
        error_replies=counters.error_replies,
        commands=dict(counters.commands),
        api_answers=dict(counters.api_answers),
        dropped=dict(counters.dropped),
        slow_path_scripts=dict(counters.slow_path_scripts),
        lease_reads=counters.lease_reads,
    )


def _cache_status(registry: Registry) -> CacheStatus:
    counters = registry.counters
    policy = registry.settings.eviction.policy
    return CacheStatus(policy, counters.evicted_keys, counters.keyspace_hits, counters.keyspace_misses)


def data_status(machines: Sequence[StateMachine]) -> DataStatus:
    data = DataStatus(
        sum(each.store.memory_bytes for each in machines), sum(each.rules.shard_bytes_max for each in machines)
    )
    sizes = [each.database_sizes() for each in machines]
    for database in sorted({0}.union(*sizes)):
        keys, expiring = map(sum, zip(*[each.get(database, (0, 0)) for each in sizes], strict=True))
        if keys:
            data.keys[database] = keys, expiring
    return data


def _shard_status(shard: Shard) -> ShardStatus:
    replica = shard.replica
    raft: dict[str, Any] = replica.raft.status()
    return ShardStatus(
        shard=shard.number,
        role=_ROLES.get(replica.role, str(replica.role)),
        leader=replica.leader,
        term=replica.term,
        commit=raft["commit"],
        applied=replica.applied_index,
        first=raft["first"],
        last=raft["last"],
        snapshot=shard.keeper.last_index,
        snapshots_taken=shard.keeper.taken,
        snapshots_failed=shard.keeper.failed + shard.install.failed,
        snapshots_installed=shard.install.installed,
        snapshot_failure=shard.keeper.last_failure or shard.install.last_failure,
        hash=replica.running_hash.hex(),
        channels=replica.machine.store.channels,
        messages=replica.machine.store.messages,
        bytes=replica.machine.store.bytes,
        pending_bytes=shard.route.pending_bytes,
        unknown_outcomes=shard.route.unknown_outcomes,
    )


def snapshot_warnings(shards: Sequence[Shard]) -> dict[str, str]:
    """Returns a warning, by subject, if this node can't write snapshots."""
    failures = [shard.keeper.last_failure for shard in shards if shard.keeper.last_failure]
    if not failures:
        return {}
    _, _, reason = failures[0].rpartition(": ")  # before it stands the snapshot's number, which changes with each try
    return {"snapshots": f"snapshots can't be written, so the log grows: {reason}"}


def unready_reasons(
    settings: Settings, shards: Sequence[Shard], links: Links, rules: Rules | None, is_budget_fitted: bool = False
) -> list[str]:
    """Returns why the shards cannot serve writes now. `rules` are those that they should have, if any."""
    reasons: list[str] = []

    def add(text: str, numbers: list[int]) -> None:
        if numbers:
            reasons.append(text.format(numbers))

    replicas = {shard.number: shard.replica for shard in shards}
    if missing := missing_majority(replicas.values(), settings.members, links):
        reasons.append(f"no majority: nodes {_names(missing)} are unreachable")
    add("no leader in contact for shards {}", [n for n, it in replicas.items() if not it.leader])
    uncommitted = [n for n, it in replicas.items() if it.leader and not it.has_committed_in_term]
    add("nothing committed yet in the current term of shards {}", uncommitted)
    leaders = {it.leader for it in replicas.values()} - {0, settings.node}
    if unlinked := sorted(leader for leader in leaders if not links.is_up(leader)):
        reasons.append(f"no link to leading nodes {_names(unlinked)}")
    if rules is not None:
        add("the channel rules of shards {} are not agreed yet", _led_with_other_rules(shards, rules, is_budget_fitted))
    add("receiving a snapshot of shards {}", [s.number for s in shards if s.install.is_behind])
    reasons += [
        f"shard {s.number} is waiting for a repair: {halt}" for s in shards if (halt := s.replica.prefetcher.halt)
    ]
    returning = [s.number for s in shards if s.recovery.is_under_way]
    add("may have lost entries that were only in memory, and is checking with the leaders of shards {}", returning)
    add("catching up in shards {}", [s.number for s in shards if lag_of(s) > LAG_ENTRIES_MAX])
    return reasons


def _led_with_other_rules(shards: Sequence[Shard], rules: Rules, is_budget_fitted: bool) -> list[int]:
    """Returns the numbers of the shards that this node leads, and that don't have `rules` yet."""
    leading = {shard.number: shard.replica.machine.rules for shard in shards if shard.replica.is_leader}
    if is_budget_fitted:  # it may move at any time
        leading = {number: held.with_memory(rules.shard_bytes_max) for number, held in leading.items()}
    return [number for number, held in leading.items() if not held.is_configured_as(rules)]


def _names(peers: Sequence[int]) -> str:
    return f"[{', '.join(map(name_of, peers))}]"


def why_unready(engine: StatusSource) -> list[str]:
    """Returns all reasons why the node is not ready, or an empty list."""
    rules = engine.maintenance.agreement.expected_rules
    is_fitted = engine.maintenance.agreement.is_budget_fitted
    reasons = unready_reasons(engine.settings, engine.shards, engine.links, rules, is_fitted)
    is_level_a_cause = not reasons or not engine.members.membership.is_served  # else it only follows from the others
    if is_level_a_cause:
        reasons += engine.membership.level_gate.unready()
    if engine.fitness.sends_away and not reasons and not engine.disk.unready():
        reasons.append("this node has not caught up with its cluster, and is not accepting listeners")
    return [
        *engine.membership.drain.unready(),
        *engine.membership.regrouping.unready(),
        *engine.disk.unready(),
        *reasons,
    ]


def is_last_resort(engine: StatusSource) -> bool:
    """True if only a full disk keeps this node from being ready, and no other voter that serves has room.

    Clients should then still come here: they can read, and delete to make room.
    """
    is_full_everywhere = engine.disk.is_full and not engine.fitness.has_healthy_peer
    return is_full_everywhere and why_unready(engine) == engine.disk.unready()


def node_warnings(engine: StatusSource) -> dict[str, str]:
    """Returns what an operator should know, though this node serves. Subjects stay the same while words change."""
    shortage = engine.registry.client_memory.shortage(engine.time())
    return {
        **({} if shortage is None else {"clients' memory": shortage}),
        **engine.registry.front_warnings,
        **engine.pusher.added.warnings,
        **engine.pusher.provider_keys.warnings(),
        **engine.registry.reads.warnings,
        **engine.registry.relay_problems.warnings(engine.time()),
        **engine.maintenance.agreement.warnings(),
        **engine.maintenance.retention.warnings(),
        **engine.maintenance.disk_budget.warnings(),
        **engine.clocks.warnings(),
        **engine.count_watcher.warnings(),
        **engine.membership.drain.warnings(),
        **engine.disk.warnings(),
        **engine.maintenance.history.warnings(),
        **engine.maintenance.repair.warnings(),
        **snapshot_warnings(engine.shards),
        **engine.noticed,
    }
