"""Where clients reach the nodes that serve now, as every node tells them by SENTINEL, CLUSTER and MOVING.

A node that stops or dies is left out at once. The order is the same on all nodes: the longest running node is first. So
clients of Sentinel, which all use the first one, need not move when a node comes back.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.core.cluster.drain import Drain
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.consensus.shard import Settings, Shard
from riverbus.core.model.membership import NodeFacts
from riverbus.core.ports.interfaces import NodeAddress, Topology
from riverbus.messages.peer import Stage

_EVERYWHERE = ("", "0.0.0.0", "::")  # where a node can listen, and nobody can connect to


class ClientAddresses:
    def __init__(self, settings: Settings, shards: Sequence[Shard], maintenance: Maintenance, drain: Drain) -> None:
        self._node = settings.node
        self._members = settings.members
        self._shards = shards
        self._agreement = maintenance.agreement
        self._successors = maintenance.successors
        self._drain = drain

    def now(self) -> Topology:
        """The nodes that serve now. This node is one of them, unless it stops and another one is there."""
        facts, heard = self._agreement.facts, self._successors.has_heard
        others = [peer for peer in self._successors.at(Stage.SERVES) if peer in facts and heard(peer, 0.0)]
        found = [place for peer in others if (place := _place_of(peer, facts[peer])).port]
        if not self._drain.is_asked or not found:
            found.append(_place_of(self._node, facts[self._node]))
        found.sort(key=lambda place: (self._agreement.started_ms(place.node), place.node))
        voters = self._members.voters
        is_majority = 2 * sum(place.node in voters for place in found) > len(voters)
        sentinels = [
            _reachable(place.node, address, place.host)
            for place in found
            if (address := facts[place.node].sentinel_address)
        ]
        return Topology(self._node, found, [shard.replica.leader for shard in self._shards], is_majority, sentinels)


def _place_of(peer: int, facts: NodeFacts) -> NodeAddress:
    """A node of an older release does not say where clients reach it: then the port is 0."""
    return _reachable(peer, facts.client_address, NodeAddress.of(peer, facts.address).host)


def _reachable(peer: int, address: str, fallback_host: str) -> NodeAddress:
    place = NodeAddress.of(peer, address)
    return place._replace(host=fallback_host) if place.host in _EVERYWHERE else place
