"""Checks how long commands wait for a reply, and whether their failures are justified.

- P6: While a node can reach a quorum, no command fails with CLUSTERDOWN or UNKNOWN until it has waited for
  `limits.failover_wait`. The same applies to a gateway that can reach such a node.
- P4: Every command is answered within `limits.failover_wait`. It must be answered much sooner if the cluster is healthy
  (`HealthyPeriods`), or if its node is cut off.

Reachability is taken from the simulated network, not from what the nodes believe. Time that is spent applying long
entries does not count toward `limits.failover_wait`.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from itertools import combinations
from types import SimpleNamespace
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.core.consensus.reachability import missing_majority
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.levels import UPGRADE_IS_UNDER_WAY
from riverbus.sim.checkers import Violation
from riverbus.sim.gateway import SimGateway
from riverbus.sim.node import SimNode
from riverbus.sim.process import SimProcess

if TYPE_CHECKING:
    from riverbus.sim.cluster import SimCluster

_LONG_S = 4.0  # trouble that lasts so long may make a gateway send web clients elsewhere, as it may a node
ANSWER_S = 1.3  # a second, and some for the way to and fro, and for clocks that drift
_SLACK_S = ANSWER_S - limits.COMMAND_DEADLINE_S
_CUT_OFF_S = limits.PEER_UNHEARD_S + limits.CUT_OFF_S + 2 * _SLACK_S
_POLL_S = 0.1
# The other causes of these errors, as docs/reference/differences-from-redis.md lists them.
_NOT_OF_FAILOVERS = (
    "too far behind to see the outcome",
    "disk did not answer in time",
    "lost on its way to the leader",
    "older than the idempotency window",
    "another client came between its shards",
    "or cannot keep up with it",  # a live reader was sent away, which listener_checker.py judges
    UPGRADE_IS_UNDER_WAY,
)


def _has_copy(shard: Shard) -> bool:
    return shard.replica.applied_index > 0 and not shard.install.is_behind


def _needs_snapshot(node: SimNode, leading: Shard) -> bool:
    """True if a node can acknowledge no entry of a shard until it has installed the leader's snapshot."""
    assert node.engine is not None
    number = leading.number
    shard = node.engine.shards[number]
    is_behind_log = shard.keeper.log.last_index(number) + 1 < leading.keeper.log.first_index(number)
    return is_behind_log or shard.install.is_behind


def _waits_for_reserved_key(gateway: SimGateway) -> bool:
    """True if a gateway's home has parked one of its batches.

    Its later writes wait, as docs/reference/scripts.md says.
    """
    if gateway.home is None or gateway.home.engine is None:
        return False
    return any(feed.origin == gateway.origin for feed, _, _ in gateway.home.engine.feeds._parked)


def _is_stalled_by_failed_flush(node: SimNode) -> bool:
    """True if a replica applies nothing because its disk has refused the last flush. That disk is not well."""
    shards = () if node.engine is None else node.engine.shards
    return any(shard.replica.is_stalled and shard.keeper.last_failure for shard in shards)


def _busy_since(node: SimNode, since: float) -> float:
    """Returns for how long the node has been busy. A busy tick counts from the one before, until a deadline after."""
    busy_s = 0.0
    counted_until = -math.inf
    for tick in node.busy_ticks:
        ended = tick + limits.COMMAND_DEADLINE_S
        if ended > since:
            busy_s += ended - max(tick - limits.TICK_S, counted_until)
            counted_until = ended
    return busy_s


class HealthyPeriods:
    """Knows since when a node or a gateway could have served its clients: the ground truth for "a leader is back".

    A node has calm while every shard has the same leader with a majority, the network and all disks are well, no
    process is paused, and the nodes that run are linked. Nodes may be dead. A new node also needs its copy of every
    shard, and so does one that is too far behind for the log. A gateway needs a node that can be its home. Its route
    must carry the traffic, and a home that vanished without a word must have been silent for long enough. Whether the
    gateway has a home does not matter: one that fails to move has no excuse.

    A voter does not count towards the majority while it needs a snapshot.
    """

    def __init__(self, world: SimCluster) -> None:
        self._world = world
        self._terms: list[int] | None = None
        self._disturbed_at = 0.0
        self._calm_at: dict[int, float] = {}  # by process: the last poll that found calm
        self._troubled_at: dict[int, float] = {}  # by process: the last poll that found trouble
        self._long_troubled_at: dict[int, float] = {}

    def disturb(self) -> None:
        """Notes that a fault has struck, because it may be over before the next poll."""
        self._disturbed_at = self._world.clock.now

    def lasted_s(self, server: SimProcess) -> float:
        """Returns for how long a node or a gateway has had calm, or 0 if it has none now."""
        if not self._has_calm(server) or self._terms_if_well() != self._terms:
            return 0.0
        return self._world.clock.now - max(self._disturbed_at, self._troubled_at.get(server.id, 0.0) + _POLL_S)

    def since_calm_s(self, server: SimProcess) -> float:
        return self._world.clock.now - self._calm_at.get(server.id, 0.0)

    def since_long_trouble_s(self, gateway: SimGateway) -> float:
        return self._world.clock.now - self._long_troubled_at.get(gateway.id, -1e9)

    def poll(self) -> None:
        """Notes at intervals which nodes and gateways have calm. Call it once: it schedules itself."""
        now, terms = self._world.clock.now, self._terms_if_well()
        is_well, self._terms = terms is not None and terms == self._terms, terms
        for server in (*self._world.nodes, *self._world.gateways):
            if is_well and self._has_calm(server):
                self._calm_at[server.id] = now
                continue
            self._troubled_at[server.id] = now
            if now - self._calm_at.get(server.id, 0.0) >= _LONG_S:
                self._long_troubled_at[server.id] = now
        self._world.clock.after(_POLL_S, self.poll)

    def _has_calm(self, server: SimProcess) -> bool:
        if isinstance(server, SimNode):
            return server.is_running and server.engine is not None and all(map(_has_copy, server.engine.shards))
        assert isinstance(server, SimGateway)
        if self._world.swarm.has_slow_scripts and _waits_for_reserved_key(server):
            return False
        is_hindered = server.troubles or server.may_be_deceived or self._world.clock.now <= server.lags_until
        return server.is_running and server.can_have_home and not is_hindered

    def _terms_if_well(self) -> list[int] | None:
        if not self._world.network.is_fair:
            return None
        alive = [node for node in self._world.fit_nodes() if node.is_alive]
        for node in alive:
            disk = node.disk
            if not node.is_serving or disk.is_stuck or disk.is_full or disk.is_slow:
                return None
            if _is_stalled_by_failed_flush(node):
                return None
        if not all(self._world.network.is_up(one.id, other.id) for one, other in combinations(alive, 2)):
            return None
        terms = []
        for shard in range(self._world.swarm.shards):
            leader = self._world.leader_of(shard, self._world.nodes)
            if leader is None or leader.engine is None:
                return None
            leading = leader.engine.shards[shard]
            acknowledging = {node.id for node in alive if not _needs_snapshot(node, leading)}
            if not leading.replica.electorate.is_majority(acknowledging):
                return None
            terms.append(leading.replica.term)
        return terms


class WaitChecker:
    def __init__(self, world: SimCluster) -> None:
        self.answer_s = ANSWER_S  # the bound while the cluster is well
        self.longest_wait_s = 0.0
        self._world = world
        self._wait_s = world.swarm.wait_s
        self._doubted_at: dict[int, float] = {}  # by process: when it last may have lacked a majority
        self._cut_off_at: dict[int, float] = {}  # by node that surely lacks one now: since when
        self._heard_at: dict[tuple[int, int], float] = {}  # by node and peer

    @property
    def is_strict(self) -> bool:
        """True while the bound is that of a cluster in which no link or leader changes."""
        return self.answer_s < ANSWER_S

    def expect_failovers(self) -> None:
        """Applies the usual bounds from now on, because nodes come or go."""
        self.answer_s = ANSWER_S

    def poll(self) -> None:
        """Notes at intervals which nodes and gateways reach a majority. Call it once: it schedules itself."""
        now, network, sound = self._world.clock.now, self._world.network, []
        for node in self._world.nodes:
            if node.is_running and _has_majority(node, network.is_sound):
                sound.append(node)
            else:
                self._doubted_at[node.id] = now
            self._heard_at |= {(node.id, it.id): now for it in self._world.nodes if network.may_hear(node.id, it.id)}
            if node in sound or not node.is_running or _has_majority(node, self._has_heard_lately):
                self._cut_off_at.pop(node.id, None)
            else:
                self._cut_off_at.setdefault(node.id, now - limits.PEER_UNHEARD_S)
        for gateway in self._world.gateways:
            if gateway.troubles or not gateway.is_running or not any(map(gateway.may_choose, sound)):
                self._doubted_at[gateway.id] = now
        self._world.clock.after(_POLL_S, self.poll)

    def may_lack_majority(self, server: SimProcess) -> bool:
        return self._world.clock.now - self._doubted_at.get(server.id, -math.inf) < 2 * _POLL_S

    def had_majority(self, server: SimProcess, since: float) -> bool:
        """True if the server has had a majority in reach since then, and for long enough before to know it."""
        noticed_s = limits.EDGE_CUT_OFF_S if isinstance(server, SimGateway) else _SLACK_S
        return self._doubted_at.get(server.id, -math.inf) < since - noticed_s

    def cut_off_s(self, node: SimProcess) -> float:
        """Returns for how long a node has certainly been without a majority."""
        return self._world.clock.now - self._cut_off_at.get(node.id, self._world.clock.now)

    def _has_heard_lately(self, node: int, peer: int) -> bool:
        """True if the node may have heard the peer within about PEER_UNHEARD_S.

        A peer that has just gone and one that has just come back may seem to be a majority.

        A way may also have been open only between two polls.
        """
        before_cut = self._world.network.heard_until.get((peer, node), -math.inf)
        heard_at = max(self._heard_at.get((node, peer), -math.inf), before_cut)
        return self._world.clock.now - heard_at < limits.PEER_UNHEARD_S + _POLL_S / 2

    def on_reply(self, server: SimProcess, invoked: float, reply: object) -> None:
        """Checks that no command gets CLUSTERDOWN or UNKNOWN before its wait is over, with a majority in reach (P6)."""
        if not isinstance(reply, Exception) or not (error := str(reply)).startswith(("CLUSTERDOWN", "UNKNOWN")):
            return
        waited_s = self._world.clock.now - invoked
        had_majority = self.had_majority(server, invoked)
        if had_majority and waited_s < self._wait_s - _POLL_S and not any(text in error for text in _NOT_OF_FAILOVERS):
            text = f"a command sent at {invoked:.3f} got {error!r} after {waited_s:.2f} s, with a majority in reach"
            self._world.noticed.append(Violation("P6", str(server), text))

    def _busy_s(self, server: SimProcess, invoked: float) -> float:
        """Returns by how much the work on long entries may have prolonged a command's wait (see `BusyTime`).

        A gateway takes that from the last pulse of a home, which looks back for one wait.
        """
        if isinstance(server, SimNode):
            return _busy_since(server, invoked)
        return max(_busy_since(node, invoked - self._wait_s) for node in self._world.nodes)

    def _stepping_s(self, invoked: float) -> float:
        """Returns the longest time that a node has since spent on the steps of long entries, which take a turn each."""
        turns = max(sum(at > invoked for at in node.midway_turns) for node in self._world.nodes)
        return turns * self._world.swarm.turn_s

    def on_answered(self, server: SimProcess, invoked: float, blocks_s: float, is_forwarded: bool) -> None:
        """Checks that a command was answered in time (P4), unless its process was paused.

        A command that blocks may take `blocks_s` more.

        A gateway promises it for what it runs itself, and for what it forwards while its home and the link are well.
        """
        if not server.was_prompt(invoked, is_forwarded):
            return
        now = self._world.clock.now
        waited_s = max(0.0, now - invoked - blocks_s)
        self.longest_wait_s = max(self.longest_wait_s, waited_s)
        if waited_s <= self.answer_s:
            return
        if self.is_strict:
            if waited_s <= self.answer_s + self._stepping_s(invoked):
                return
            why = "without any fault"
        elif waited_s > max(self._wait_s, limits.RELINK_S) + _SLACK_S + self._busy_s(server, invoked):
            why = f"though the wait is {self._wait_s:g} s"
        elif (calm_s := self._world.calm.lasted_s(server)) > ANSWER_S:
            why = f"though the cluster has been well for {calm_s:.2f} s"
        elif min(waited_s, now - self._cut_off_at.get(server.id, now)) > _CUT_OFF_S:
            why = "though that is cut off"
        else:
            return
        text = f"a command sent at {invoked:.3f} to {server} was answered after {waited_s:.2f} s, {why}"
        self._world.noticed.append(Violation("P4", "", text))


def _has_majority(node: SimNode, is_linked: Callable[[int, int], bool]) -> bool:
    if (engine := node.engine) is None:
        return False
    links = SimpleNamespace(is_up=partial(is_linked, node.id))
    return not missing_majority([shard.replica for shard in engine.shards], engine.members, links)
