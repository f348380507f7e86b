"""Drains a node before it stops, by transferring its shard leaderships so that clients do not wait for an election.

1. The node announces that it has been asked to stop. From then on, other nodes do not transfer shards to it.
2. The node marks itself `away` in the replicated membership, provided that a quorum of voters remains. If two nodes are
   asked to stop at the same time, one proceeds and the other waits until the first is back. Both also wait for any
   other node that is down. A node does not wait if waiting cannot help, such as when all other nodes are stopping or
   unreachable.
3. The node transfers its shards one at a time. Writes that arrive during a transfer wait at the node that received
   them, and are then sent to the new leader.

The node then continues to serve while its clients move to other nodes. Clients discover the remaining nodes through
`ClientAddresses`. The runtime limits the total duration of the drain.

After the node has restarted and has been ready for READY_S, it clears its `away` mark, and its shards are transferred
back.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from riverbus import limits
from riverbus.core.cluster.changes import Changed, Edit
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reachability import PeerReachability
from riverbus.core.consensus.shard import Settings, Shard
from riverbus.core.model.membership import Membership, NodeFacts, Refusal, name_of
from riverbus.core.ports.interfaces import NodeAddress, Topology
from riverbus.messages import BusError
from riverbus.messages.peer import Stage

READY_S = 5.0  # a node that has just started may fail again
_ADVERTISED_TICKS = round(limits.ADVERTISED_SILENT_S / limits.TICK_S)
_EVERYWHERE = ("", "0.0.0.0", "::")  # a node can listen on these, but no client can connect to them


@dataclass(eq=False)
class Drain:
    """Hands over this node's shards before it stops, and takes it out of `away` when it is back."""

    _members: Members
    _shards: Sequence[Shard]
    _maintenance: Maintenance
    _change_members: Callable[[Edit, Changed], None]
    _unready: Callable[[], list[str]]  # gives the reasons why the node is not ready

    def __post_init__(self) -> None:
        self._successors = self._maintenance.successors
        self._on_done: Callable[[], None] | None = None
        self._ready_since: float | None = None  # tracked only while this node is `away`
        self._is_changing = False  # a change of the membership is under way
        self._obstacle = ""
        self._asked_at = 0.0
        self.is_asked = False  # this node was asked to stop
        self.has_begun = False  # no other node has to come back first

    def begin(self, now: float, on_done: Callable[[], None]) -> None:
        """Announces that this node was asked to stop. `on_done` is called once, when it leads nothing any more."""
        self._on_done = on_done
        self._asked_at = now
        self.is_asked = True
        self._maintenance.on_leave()

    @property
    def staying(self) -> list[int]:
        """The other nodes that can take shards and clients."""
        return self._successors.at(Stage.SERVES)

    def unready(self) -> list[str]:
        return ["leaving"] if self.has_begun else []

    def warnings(self) -> dict[str, str]:
        return {"the stop": self._obstacle} if self._obstacle and not self.has_begun else {}

    def on_tick(self, now: float) -> None:
        if self._is_changing:
            return
        if not self.is_asked:
            self._maybe_come_back(now)
        elif not self.has_begun:
            self._maybe_leave()

    def _maybe_come_back(self, now: float) -> None:
        """Proposes to clear this node's `away` mark in the membership, once it has been ready for READY_S."""
        if self._members.node not in self._members.membership.away or self._unready():
            self._ready_since = None
        elif self._ready_since is None:
            self._ready_since = now
        elif now - self._ready_since >= READY_S:
            self._change(lambda membership: membership.come_back(self._members.node))

    def _maybe_leave(self) -> None:
        """Proposes to mark this stopping node `away` in the membership, if a majority of the voters stays.

        If it is useless to wait for such a majority, the handover of its shards begins without the mark.
        """
        voters = self._members.voters
        away = self._members.membership.away
        others = [peer for peer in voters if peer != self._members.node]
        ready = [peer for peer in others if self._successors.is_ready_for(peer, READY_S)]
        # They have answered since: one that hangs seems healthy for some seconds.
        staying = [peer for peer in ready if peer not in away and self._successors.has_heard(peer, self._asked_at)]
        if self._is_useless_to_wait():
            self.has_begun = True
        elif 2 * len(staying) > len(voters) or self._members.node not in voters:
            self._change(lambda membership: membership.leave(self._members.node))
        else:
            missing = ", ".join(f"node {name_of(peer)}" for peer in others if peer not in staying)
            self._obstacle = (
                f"shutdown is delayed, because there is no majority without this node: waiting for {missing}"
            )

    def _is_useless_to_wait(self) -> bool:
        """True if all other nodes are stopping or out of reach, or there are at most two voters."""
        return len(self._members.voters) <= 2 or not (self.staying or self._successors.at(Stage.STARTS))

    def _change(self, edit: Edit) -> None:
        self._is_changing = True
        self._change_members(edit, self._on_changed)

    def _on_changed(self, outcome: Membership | Refusal | BusError) -> None:
        self._is_changing = False
        if not isinstance(outcome, Membership):
            self._obstacle = f"shutdown is delayed: {outcome}"
        elif self._members.node in outcome.away:
            self.has_begun = True

    def on_turn(self) -> None:
        """Transfers the leadership of this stopping node's next shard, and calls `on_done` when that is all over.

        Call it in each turn, once this node `has_begun`.
        """
        is_over = self._has_handed_over() or self._is_useless_to_wait()  # but a shard may come back, if its leader dies
        if is_over and self._on_done is not None:
            on_done, self._on_done = self._on_done, None
            on_done()

    def _has_handed_over(self) -> bool:
        """True if other nodes lead all shards. Otherwise it begins the next transfer, if none is under way."""
        for shard in self._shards:
            replica = shard.replica
            if replica.is_transferring or not replica.leader:
                return False
            if replica.is_leader:
                if (peer := self._successors.best(shard)) is not None:
                    replica.transfer(peer)
                return False
        return True


class ClientAddresses:
    """The client addresses of the nodes that serve now, for SENTINEL, CLUSTER and MOVING.

    A node that stops, dies or sends its listeners away is left out at once, and a silent node after
    ADVERTISED_SILENT_S. The order is the same on all nodes: the longest running node is
    first. So clients of Sentinel, which all use the first one, need not move when a node comes back. But
    with `node.lease_reads` the leader of the only shard is first, because it reads without asking another node.

    A learner may be a standby in another region. So only its own clients hear of it, and it is the last in their list.
    """

    def __init__(self, settings: Settings, shards: Sequence[Shard], maintenance: Maintenance, drain: Drain) -> None:
        self._node = settings.node
        self._members = settings.members
        self._shards = shards
        self._agreement = maintenance.agreement
        self._successors = maintenance.successors
        self._drain = drain
        self._known: dict[int, NodeAddress] = {}  # the last address of each peer that has served
        self._last_leader = 0  # it stays first during an election, so that clients move only once

    def now(self, contact: PeerReachability, sends_away: bool, is_cut_off: bool) -> Topology:
        """Returns the nodes that serve now. This node is left out if it stops or cannot deliver, unless it is alone."""
        cannot_deliver = sends_away or is_cut_off
        facts = self._agreement.facts
        serving = self._successors.at(Stage.SERVES)
        others = [it for it in serving if it in facts and contact.silent_ticks.get(it, 0) <= _ADVERTISED_TICKS]
        leaders = [shard.replica.leader for shard in self._shards]
        learners = self._members.learners
        if learners:
            others = [peer for peer in others if peer not in learners or peer in leaders]  # a demoted one may yet lead
        found = [each for peer in others if (each := _address_of(peer, facts[peer])).port]
        self._known |= {each.node: each for each in found}
        fallbacks = self._out_of_reach(contact) if cannot_deliver and not found else []
        if not (self._drain.is_asked or cannot_deliver) or not found:
            found.append(_address_of(self._node, facts[self._node]))
        found.sort(key=self._rank)
        if len(leaders) == 1 and self._shards[0].read_indexes.uses_leases:
            self._last_leader = leaders[0] or self._last_leader
            found.sort(key=lambda each: each.node != self._last_leader)
        voters = self._members.voters
        is_majority = 2 * sum(each.node in voters for each in found) > len(voters)
        sentinels = [
            _reachable(each.node, address, each.host)
            for each in found
            if (address := facts[each.node].sentinel_address)
        ]
        return Topology(self._node, found, leaders, is_majority, sentinels, fallbacks, is_cut_off)

    def _rank(self, address: NodeAddress) -> tuple[bool, int, int]:
        return address.node in self._members.learners, self._agreement.started_ms(address.node), address.node

    def _out_of_reach(self, contact: PeerReachability) -> list[NodeAddress]:
        lost = [voter for voter in self._members.voters if voter in self._known and not contact.is_up(voter)]
        return sorted((self._known[voter] for voter in lost), key=self._rank)


def _address_of(peer: int, facts: NodeFacts) -> NodeAddress:
    """Returns where clients reach a peer. The port is 0 if the peer has not said so."""
    return _reachable(peer, facts.client_address, NodeAddress.of(peer, facts.address).host)


def _reachable(peer: int, address: str, fallback_host: str) -> NodeAddress:
    """Parses an address, and replaces a wildcard host by `fallback_host`."""
    parsed = NodeAddress.of(peer, address)
    return parsed._replace(host=fallback_host) if parsed.host in _EVERYWHERE else parsed
