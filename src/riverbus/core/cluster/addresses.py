"""The client addresses of the nodes that serve now, for SENTINEL, CLUSTER and MOVING.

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

_EVERYWHERE = ("", "0.0.0.0", "::")  # a node can listen on these, but no client can connect to them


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
        found = [each for peer in others if (each := _address_of(peer, facts[peer])).port]
        if not self._drain.is_asked or not found:
            found.append(_address_of(self._node, facts[self._node]))
        found.sort(key=lambda each: (self._agreement.started_ms(each.node), each.node))
        voters = self._members.voters
        is_majority = 2 * sum(each.node in voters for each in found) > len(voters)
        sentinels = [
            _reachable(each.node, address, each.host)
            for each in found
            if (address := facts[each.node].sentinel_address)
        ]
        return Topology(self._node, found, [shard.replica.leader for shard in self._shards], is_majority, sentinels)


def _address_of(peer: int, facts: NodeFacts) -> NodeAddress:
    """A node of an older release does not say where clients reach it: then the port is 0."""
    return _reachable(peer, facts.client_address, NodeAddress.of(peer, facts.address).host)


def _reachable(peer: int, address: str, fallback_host: str) -> NodeAddress:
    parsed = NodeAddress.of(peer, address)
    return parsed._replace(host=fallback_host) if parsed.host in _EVERYWHERE else parsed
