"""Knows since when a node or a gateway could have served its clients: the ground truth for "a leader is back".

A node has calm while every shard has the same leader with a majority, the network and all disks are well, no process is
paused, and the nodes that run are linked. Nodes may be dead. A new node also needs its copy of every shard, and so
does one that is too far behind for the log. A gateway needs a node that can be its home. Its route must carry the
traffic, and a home that vanished without a word must have been silent for long enough. Whether the gateway has a home
does not matter: one that fails to move has no excuse.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import combinations

from riverbus.core.consensus.shard import Shard
from riverbus.core.model.levels import RESENDS
from riverbus.sim.clock import Clock
from riverbus.sim.disk import FAST_S
from riverbus.sim.gateway import SimGateway
from riverbus.sim.network import Network
from riverbus.sim.node import SimNode
from riverbus.sim.process import SimProcess

_POLL_S = 0.1
_LONG_S = 4.0  # trouble that lasts so long may make a gateway send web clients elsewhere, as it may a node


def _has_copy(shard: Shard) -> bool:
    return shard.replica.applied_index > 0 and not shard.install.is_behind


class Calm:
    def __init__(
        self,
        clock: Clock,
        network: Network,
        nodes: Sequence[SimNode],
        gateways: Sequence[SimGateway],
        leaders: Callable[[], list[SimNode | None]],
    ) -> None:
        self._clock = clock
        self._network = network
        self._nodes = nodes
        self._gateways = gateways
        self._leaders = leaders
        self._terms: list[int] | None = None
        self._disturbed_at = 0.0
        self._calm_at: dict[int, float] = {}  # by process: the last poll that found calm
        self._troubled_at: dict[int, float] = {}  # by process: the last poll that found trouble
        self._long_troubled_at: dict[int, float] = {}

    def disturb(self) -> None:
        """A fault has struck. It may be over before the next poll."""
        self._disturbed_at = self._clock.now

    def lasted_s(self, server: SimProcess) -> float:
        """For how long it has had calm."""
        if not self._has_calm(server) or self._terms_if_well() != self._terms:
            return 0.0
        return self._clock.now - max(self._disturbed_at, self._troubled_at.get(server.id, 0.0) + _POLL_S)

    def since_long_trouble_s(self, gateway: SimGateway) -> float:
        return self._clock.now - self._long_troubled_at.get(gateway.id, -1e9)

    def poll(self) -> None:
        """Call it once. It goes on by itself."""
        now, terms = self._clock.now, self._terms_if_well()
        is_well, self._terms = terms is not None and terms == self._terms, terms
        for server in (*self._nodes, *self._gateways):
            if is_well and self._has_calm(server):
                self._calm_at[server.id] = now
                continue
            self._troubled_at[server.id] = now
            if now - self._calm_at.get(server.id, 0.0) >= _LONG_S:
                self._long_troubled_at[server.id] = now
        self._clock.after(_POLL_S, self.poll)

    def _has_calm(self, server: SimProcess) -> bool:
        if isinstance(server, SimNode):
            return server.is_running and server.engine is not None and all(map(_has_copy, server.engine.shards))
        assert isinstance(server, SimGateway)
        is_hindered = server.troubles or server.may_be_deceived or self._clock.now <= server.lags_until
        return server.is_running and server.can_have_home and not is_hindered

    def _terms_if_well(self) -> list[int] | None:
        if not self._network.is_fair:
            return None
        alive = [node for node in self._nodes if node.is_alive and node.lost_because is None]
        for node in alive:
            disk = node.disk
            if not node.is_serving or disk.is_stuck or disk.is_full or disk.sync_s != FAST_S:
                return None
        if not all(self._network.is_up(one.id, other.id) for one, other in combinations(alive, 2)):
            return None
        ids, terms = {node.id for node in alive}, []
        for shard, leader in enumerate(self._leaders()):
            if leader is None or leader.engine is None:
                return None
            replica = leader.engine.shards[shard].replica
            if not replica.electorate.is_majority(ids):
                return None
            if replica.machine.level < RESENDS:  # until an upgrade is finished, a batch is sent only once
                return None
            terms.append(replica.term)
        return terms
