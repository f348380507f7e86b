"""Runs a node's periodic background work, such as balancing leaders, applying channel rules and expiring data.

Leader placement:

- A leader transfers its shard to the shard's preferred node once that node has caught up. It transfers one shard per
  second, so that clients do not notice.
- If the leader's disk is full or its clock is wrong, it transfers the shard to any suitable node. It also transfers the
  shard if another node can reach more of the shard's members (successors.py).

Replicated settings:

- The leader raises the format version (`level`) of the shard's log to match the cluster's (core/model/levels.py).
- Channel rules are replicated state, so that all replicas trim history identically. The leader proposes the rules on
  which a majority of the nodes' configurations agree (consensus/config_agreement.py). It also copies rules that a
  command has set in shard 0 to the other shards.

Expiry and cleanup:

- Messages and keys expire only when a log entry carries a later timestamp. If a shard has no traffic, the leader
  proposes an empty entry to advance the time.
- The presence members of a crashed node are removed after several seconds (dead_processes.py).
- The streams of a crashed writer are ended when its lease expires (expired_leases.py).

Finally, a follower may never report the result of a snapshot transfer, in which case Raft would wait forever. The
leader sends the snapshot again if no report arrives in time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from riverbus import limits
from riverbus.commands import AppsBegin, LevelSet, MarkRestore, RulesCopy
from riverbus.core.cluster.dead_processes import DeadProcessCleanup
from riverbus.core.cluster.expired_leases import LeaseExpiry
from riverbus.core.cluster.successors import SETTLED_S, Successors
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.conf_change import read_group
from riverbus.core.consensus.config_agreement import AskNodes, ConfigAgreement
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.shard import Settings, Shard
from riverbus.core.loop.timers import Timers
from riverbus.core.model.counters import (
    APPS_FULL,
    CURSORS_EVICTED,
    LAPSES_FORGOTTEN,
    REVOCATIONS_FULL,
    WEB_OFFSETS_FULL,
    Counters,
)
from riverbus.core.model.levels import APART_BY_DEFAULT
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import RULES_SHARD, Rules, commanded_to_bytes
from riverbus.core.ports.interfaces import Links
from riverbus.core.storage.history.maintenance import HistoryMaintenance
from riverbus.core.storage.history.repair import Repair, damage_of
from riverbus.core.storage.log_space import ErasureCleanup, LogSpaceReclaimer
from riverbus.core.storage.retention import DiskBudget, Retention
from riverbus.core.storage.sweeper import Sweeper
from riverbus.messages.peer import Health, Stage

_PERIOD_S = 1.0
_LOOK_AHEAD_MS = 2000 * _PERIOD_S  # a shard in which nothing expires so soon rests until the next period
_STALLED_S = 5.0  # a node that waits so long for a flush counts as not writable. Shorter stalls are backpressure
_SNAPSHOT_REPORT_S = 1.0  # then the offer may be lost, and is repeated. A follower that is installing it ignores that


@dataclass(eq=False)
class Maintenance:
    """Runs a node's background work, and reports its health to the other nodes."""

    _settings: Settings
    _shards: Sequence[Shard]
    _links: Links
    _timers: Timers
    _clocks: Clocks
    _disk: DiskWatch
    _latencies: Latencies
    successors: Successors
    _ask: AskNodes
    _unready: Callable[[], list[str]]  # why this node can't serve now
    _counters: Counters
    _requests: RequestBudget
    _gateway_origins: Callable[[], set[int]]  # of the cluster's living gateways

    def __post_init__(self) -> None:
        self._next_at = self._unstalled_at = 0.0
        self.history = HistoryMaintenance(self._shards, self._settings.storage, self._timers, self._disk)
        self.repair = Repair(self._shards, self._settings.members, self._links, self._timers)
        self.cleaning = ErasureCleanup(self._shards, LogSpaceReclaimer(self._shards, self._disk))
        self._health = Health(True, Stage.STARTS, self._settings.origin)  # this node's
        self._has_served = False
        self._leads_since: dict[int, float] = {}  # by shard
        self._leaders: dict[int, int] = {}  # by shard: the last that was known
        self.agreement = ConfigAgreement(
            self._settings, self._ask, self.on_agreement, self._is_restored, self._requests
        )
        self.retention = Retention(self._shards, self._timers, self.agreement)
        self.disk_budget = DiskBudget(self._shards, self.agreement)
        self.sweeper = Sweeper(self._shards, self._settings.storage, self._timers, self._clocks)
        self._departed = DeadProcessCleanup(self._timers)
        self._lapses = defaultdict[int, LeaseExpiry](LeaseExpiry)  # by shard
        self._rules_proposed: dict[int, int] = {}  # by shard: the term in which this leader proposed its rules
        # By shard: its rules and the agreed ones when they last matched. Unchanged objects compare at once, which saves
        # comparing the rules of all apps in each tick.
        self._equal_rules: dict[int, tuple[Rules, Rules]] = {}
        self._evicted: dict[int, dict[str, int]] = {}  # by shard and reason, as last counted
        self._clock_entry_at: dict[int, float] = {}  # by shard
        self._resting: dict[int, int] = {}  # by shard: an applied index at which nothing expires in this period
        self._snapshot_since: dict[tuple[int, int], tuple[int, float]] = {}  # by shard and peer: index, first seen

    def _is_restored(self) -> bool:
        return any(shard.replica.machine.store.restore_gaps.last.ms for shard in self._shards)

    def on_peer_up(self, peer: int) -> None:
        self.agreement.on_peer_up(peer)
        self._links.send(peer, self._health_to_send)

    def on_peer_down(self, peer: int) -> None:
        self.agreement.on_peer_down(peer)
        self.successors.on_peer_down(peer)

    def on_health(self, peer: int, health: Health) -> None:
        if health.stage == Stage.LEAVES and peer not in self.successors.at(Stage.LEAVES):
            self._links.send(peer, self._health_to_send)  # it may leave only if others are well now
        self.successors.on_health(peer, health)

    def on_leave(self) -> None:
        """Notifies the other nodes that this one is about to stop, so that they hand no shard to it."""
        self._say(self._health._replace(stage=Stage.LEAVES))

    @property
    def _health_to_send(self) -> Health:
        return self._health._replace(linked=self.successors.linked)

    def _say(self, health: Health) -> None:
        """Sets this node's health, and sends it to all peers in reach."""
        self._health = health
        message = self._health_to_send
        # This includes removed nodes that still vote.
        voting = {peer for shard in self._shards for peer in shard.replica.electorate.peers}
        for peer in sorted({*self._settings.members.peers, *voting} - {self._settings.node}):
            if self._links.is_up(peer):
                self._links.send(peer, message)

    def on_members(self) -> None:
        """Recomputes the majority's channel rules for a new membership, and proposes them where this node leads.

        If the membership is the first at a served level, the leaders also make their term's first proposals.
        """
        self.agreement.on_members()
        for shard in self._shards:
            self._maybe_begin_term(shard)
        self.on_agreement()

    def on_leader(self, shard: Shard) -> None:
        """Notes that a shard has another leader, or none. If it is this node, makes the term's first proposals."""
        if shard.replica.leader:
            self._note_leader(shard)
        self._maybe_begin_term(shard)

    def _may_propose(self, shard: Shard) -> bool:
        return shard.replica.is_leader and self._settings.members.membership.is_served

    def _maybe_begin_term(self, shard: Shard) -> None:
        """Proposes, once in a term, the level, restore mark, disk share and channel rules that a shard lacks.

        The level is first, so the rest is applied at that level.
        """
        term = shard.replica.term
        if self._may_propose(shard) and self._rules_proposed.get(shard.number) != term:
            self._rules_proposed[shard.number] = term
            self._maybe_raise_level(shard)
            self._maybe_mark_restore(shard)
            self.disk_budget.maybe_begin(shard)
            self._maybe_propose_rules(shard)
            self.retention.on_leader(shard)

    def _note_leader(self, shard: Shard) -> None:
        """Records a shard's leader, and puts a preferred leader that has lost the shard on probation.

        A node that is asked to stop is not the preferred leader any more when it hands over its shards.
        """
        before = self._leaders.get(shard.number)
        self._leaders[shard.number] = shard.replica.leader
        if before == self._settings.members.preferred_leader(shard.number) != shard.replica.leader:
            self.successors.on_lost(before)

    def on_agreement(self) -> None:
        """Proposes the rules that the configurations now agree on, in the shards that this node leads."""
        for shard in self._shards:
            if self._may_propose(shard):
                self._maybe_propose_rules(shard)

    def _maybe_propose_rules(self, shard: Shard) -> None:
        replica = shard.replica
        rules = self.retention.rules_for(shard)
        if rules is None or self._equal_rules.get(shard.number) == (replica.machine.rules, rules):
            return
        if replica.machine.rules.is_configured_as(rules):
            self._equal_rules[shard.number] = replica.machine.rules, rules
        else:
            shard.propose(rules)

    def _maybe_raise_level(self, shard: Shard) -> None:
        """Proposes the membership's level, if the shard is below it."""
        machine = shard.replica.machine
        if machine.level < (level := self._settings.members.membership.level):
            if machine.level < APART_BY_DEFAULT <= level and (rules := self.agreement.still_sharing(machine.rules)):
                shard.propose(rules)
            shard.propose(LevelSet(level))

    def _maybe_mark_restore(self, shard: Shard) -> None:
        if shard.replica.machine.store.restore_gaps.is_due:
            shard.propose(MarkRestore())

    def on_rules(self, shard: Shard) -> None:
        """Copies the rules that a command has set to the other shards, if it is shard 0 whose rules have changed."""
        for other in self._shards if shard.number == RULES_SHARD else ():
            self._maybe_copy_rules(other)

    def _maybe_copy_rules(self, shard: Shard) -> None:
        """Copies to a shard the rules that a command has set in shard 0, in case that command failed halfway."""
        if not self._may_propose(shard):
            return
        source = self._shards[RULES_SHARD].replica.machine.rules
        held = shard.replica.machine.rules
        if source.has_apps and not held.has_apps:
            shard.propose(AppsBegin())
        if held.version < source.version:
            shard.propose(RulesCopy(source.version, commanded_to_bytes(source)))

    def on_tick(self, is_well: bool, is_serving: bool, sends_away: bool) -> None:
        """Does the periodic work. Nothing expires or is trimmed until the node `is_serving` (level_gate.py).

        A node that `sends_away` its listeners reports the stage STARTS again, so that no peer advertises it.
        """
        now = self._timers.now
        if is_serving:
            self._expire_and_trim()
        self.cleaning.on_tick(now)
        self.history.on_tick()
        self.repair.on_tick()
        if not self._next_at or not any(shard.replica.is_stalled for shard in self._shards):
            self._unstalled_at = now
        if self._health.stage == Stage.SERVES and sends_away:
            self._say(self._health._replace(stage=Stage.STARTS))
        elif self._health.stage == Stage.STARTS and not sends_away and (self._has_served or not self._unready()):
            self._has_served = True
            self._say(self._health._replace(stage=Stage.SERVES))
        if self._disk.is_full and self._health.is_writable:  # disks fill together, and a full leader hands over at once
            self._say(self._health._replace(is_writable=False))
        if now >= self._next_at:
            self._next_at = now + _PERIOD_S
            self._poll(is_well)

    def _expire_and_trim(self) -> None:
        """Proposes entries that expire data and keep it within the memory and disk budgets, where this node leads."""
        has_departed = bool(self._departed.ending)
        for shard in self._shards:
            if shard.replica.is_leader:
                if self._resting.get(shard.number) != shard.replica.applied_index:
                    self._maybe_propose_clock(shard)
                if has_departed and shard.replica.has_committed_in_term:
                    self._departed.go_on(shard)
                if shard.replica.machine.keyspace.leases:
                    self._lapses[shard.number].on_tick(shard, self._timers.now)
        self.retention.on_tick()
        self.disk_budget.on_tick()
        self.sweeper.on_tick()
        if self.agreement.is_budget_fitted:
            for shard in self._shards:
                if shard.is_in_charge:
                    self._maybe_propose_rules(shard)

    def _poll(self, is_well: bool) -> None:
        """Reports this node's health and maintains the shards that it leads, once a second."""
        now = self._timers.now
        self._resting.clear()
        is_stalled = now - self._unstalled_at >= _STALLED_S
        is_writable = is_well and not (self._disk.is_full or is_stalled or self.repair.is_halted)
        self.agreement.send_to_silent()
        self._say(self._health._replace(is_writable=is_writable))
        has_moved = self._health.stage == Stage.LEAVES  # then drain.py hands over
        for shard in self._shards:
            self._count_evictions(shard)
            if not shard.replica.is_leader:
                self._leads_since.pop(shard.number, None)
                self._departed.forget(shard)
                continue
            self._leads_since.setdefault(shard.number, now)
            if shard.replica.has_committed_in_term:
                living = {self._settings.origin, *self.successors.origins, *self._gateway_origins()}
                self._departed.poll(shard, living, now)
                self._propose_missing(shard)
            has_moved = has_moved or self._maybe_transfer(shard, is_writable)
            self._maybe_send_snapshot_again(shard)

    def _propose_missing(self, shard: Shard) -> None:
        """Proposes the level, restore mark, disk share and channel rules that a shard still lacks.

        An earlier proposal may have been refused, as too much was waiting.
        """
        if self._may_propose(shard) and not shard.replica.has_submitted:
            self._maybe_raise_level(shard)
            self._maybe_mark_restore(shard)
            self.disk_budget.maybe_begin(shard)
            self._maybe_propose_rules(shard)
            self._maybe_copy_rules(shard)

    def _count_evictions(self, shard: Shard) -> None:
        """Counts what full tables have evicted or refused lately. Only the leader does, so it counts once."""
        space = shard.replica.machine.keyspace
        totals = {  # they begin anew with a snapshot
            CURSORS_EVICTED: space.tables.cursors.dropped,
            LAPSES_FORGOTTEN: space.tables.cursors.forgotten,
            WEB_OFFSETS_FULL: space.tables.web_clients.dropped,
            REVOCATIONS_FULL: space.tables.revocations.refused,
            APPS_FULL: space.tables.apps.refused,
        }
        before = self._evicted.get(shard.number, {})
        self._evicted[shard.number] = totals
        if shard.replica.is_leader:
            for reason, total in totals.items():
                self._counters.dropped[reason] += max(total - before.get(reason, 0), 0)

    def _maybe_propose_clock(self, shard: Shard) -> None:
        """Asks for an empty entry if something in the shard is due to expire."""
        now = self._timers.now
        machine = shard.replica.machine
        expiry_ms = machine.next_expiry_ms
        now_ms = 0 if expiry_ms is None else self._clocks.time_ms(shard.number)
        if expiry_ms is None or expiry_ms > now_ms + _LOOK_AHEAD_MS:
            self._resting[shard.number] = shard.replica.applied_index
            return
        if expiry_ms > now_ms:
            return
        key_ms = machine.keyspace.next_expiry_ms
        is_key_due = key_ms is not None and key_ms <= now_ms  # a client may wait for its event
        has_backlog = expiry_ms <= machine.time_ms  # one entry frees a bounded part of what has expired
        was_long_ago = now - self._clock_entry_at.get(shard.number, 0.0) >= limits.CLOCK_ENTRY_S
        if has_backlog or is_key_due or was_long_ago:
            self._clock_entry_at[shard.number] = now
            shard.replica.want_clock_entry()

    def _maybe_transfer(self, shard: Shard, is_writable: bool) -> bool:
        """Hands the shard to a better or the preferred leader, if one is fit.

        Returns True after a transfer that was not urgent. The next shard then waits for a second.
        """
        if self._timers.now - self._leads_since[shard.number] < SETTLED_S:
            return False
        members = self._settings.members
        successors = self.successors
        may_lead = self._clocks.may_lead
        preferred = members.preferred_leader(shard.number)
        is_copying = self._owes_history(shard)  # a copy begins anew under another leader
        is_urgent = not is_writable or not may_lead(members.node) or (is_copying and bool(damage_of(shard)))
        is_costly = is_copying or self._latencies.are_disks_slow  # writes would pause for three flushes
        reach = {peer: successors.reach(shard, peer) for peer in (members.node, *members.peers)}

        def rank(peer: int) -> tuple[bool, int, bool]:
            return may_lead(peer), reach[peer], peer == preferred

        for peer in sorted(members.peers, key=rank, reverse=True):
            is_better = is_urgent or reach[peer] > successors.reach_lately(shard)
            is_trusted = successors.is_trusted(peer) or members.membership.pins.get(shard.number) == peer
            is_due = peer == preferred and reach[peer] >= reach[members.node] and is_trusted and not is_costly
            # A node whose clock is wrong takes over from one whose disk is full, but from no other.
            is_allowed = may_lead(peer) or not is_writable
            if (is_better or is_due) and is_allowed and successors.is_fit(peer, shard):
                shard.replica.transfer(peer)
                return not is_better
        return False

    def _owes_history(self, shard: Shard) -> bool:
        """True if a peer in reach is behind the log, and so needs the shard's trees."""
        if not shard.store.catalog.archive.layers:
            return False
        first, progress = shard.keeper.log.first_index(shard.number), read_group(shard.replica.raft).progress
        return any(its.matched + 1 < first and self.successors.has_heard(peer, 0.0) for peer, its in progress.items())

    def _maybe_send_snapshot_again(self, shard: Shard) -> None:
        """Has Raft offer a snapshot again to each follower that has not reported on it in time."""
        replica = shard.replica
        now = self._timers.now
        for peer, progress in read_group(replica.raft).progress.items():
            key = (shard.number, peer)
            index = progress.pending_snapshot if progress.state == "snapshot" else 0
            known = self._snapshot_since.get(key)
            if not index:
                self._snapshot_since.pop(key, None)
            elif known is None or known[0] != index:
                self._snapshot_since[key] = (index, now)
            elif now - known[1] >= _SNAPSHOT_REPORT_S:
                del self._snapshot_since[key]
                replica.raft.report(peer, "snapshot_failed")
                replica.advance()
