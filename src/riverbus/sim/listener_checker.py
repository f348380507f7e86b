"""Checks that processes send their listeners away when they must, and only then (core/observe/fitness.py).

P8 has two parts:

- No listener stays on a node that has been cut off from the quorum for LEFT_S, or on one of that node's workers.
- No process sends listeners away without a fault of the network or of a disk, unless the quorum is lost. In particular,
  an election after a crash or a freeze of the leader disconnects nobody.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.sim.gateway import SimGateway
from riverbus.sim.node import SimNode
from riverbus.sim.process import SimProcess

if TYPE_CHECKING:
    from riverbus.sim.cluster import SimCluster

LEFT_S = 4.0
_RECOVERY_S = 5.0  # after a fault, a process may need this long to elect a leader and to catch up
_POLL_S = 0.1


class ListenerChecker:
    def __init__(self, world: SimCluster) -> None:
        self._world = world
        self._excused_at: dict[int, float] = {}  # by process: when it last had a reason to send listeners away
        self._staying: dict[int, dict[object, int]] = {}  # by cut-off process and listener: the polls that found it

    def poll(self) -> None:
        """Checks all processes at intervals. Call it once: it schedules itself."""
        world = self._world
        for server in (*world.nodes, *world.gateways):
            if not server.is_running or self._has_reason(server):
                self._excused_at[server.id] = world.clock.now
            if server.is_running:
                self._check_nobody_stays(server)
                self._check_reason(server)
        world.clock.after(_POLL_S, self.poll)

    def _has_reason(self, server: SimProcess) -> bool:
        world = self._world
        if not world.network.is_fair or world.waits.may_lack_majority(server):
            return True
        if isinstance(server, SimGateway):
            homes = [node for node in world.nodes if server.may_choose(node)]
            has_reason = [not node.is_running or self._has_reason(node) for node in homes]
            return server.may_be_deceived or all(has_reason) or any(it.has_sent_away for it in homes)
        assert isinstance(server, SimNode)
        if server.engine is None or server.engine.maintenance.repair.is_halted or not server.is_serving:
            return True
        is_copying = any(shard.install.is_behind or shard.replica.is_stalled for shard in server.engine.shards)
        has_bad_disk = any(it.disk.is_stuck or it.disk.is_full or it.disk.is_slow for it in world.nodes)
        return is_copying or has_bad_disk or not server.engine.membership.regrouping.is_caught_up

    def _check_reason(self, server: SimProcess) -> None:
        if server.core is None or not server.core.registry.listeners.are_unwanted:
            return
        now = self._world.clock.now
        has_begun = now - server.sent_away_at > 2 * _POLL_S
        server.sent_away_at = now
        if has_begun and now - self._excused_at.get(server.id, 0.0) > _RECOVERY_S:
            self._world.say("P8", server, "it sends its listeners away, although it could deliver")

    def _check_nobody_stays(self, server: SimProcess) -> None:
        """Reports a listener that three successive polls find.

        A newcomer may stay until the next tick, and the tick of a slow clock can span two polls.
        """
        world = self._world
        node = server.parent if isinstance(server, SimGateway) else server
        before = self._staying.pop(server.id, {})
        if node is None or server.core is None:
            return
        if min(world.waits.cut_off_s(node), world.clock.now - max(server.resumed_at, node.resumed_at)) < LEFT_S:
            return
        registry = server.core.registry
        listeners = [it for it in registry.by_id.values() if it.is_subscriber]
        found = [it for it in (*listeners, *registry.web_clients.values()) if not (it.is_closing or it.is_cut_off)]
        polls = self._staying[server.id] = {it: before.get(it, 0) + 1 for it in found}
        if any(count > 2 for count in polls.values()):
            world.say("P8", server, f"a listener is still connected after {LEFT_S:g} s without a quorum")
