"""Describes which nodes belong to the cluster, and the role that each node should have.

The membership is a single value in the state of shard 0, and the Raft group of each shard is reconfigured to match it.
No membership is stored until the first change. Before that, the members are the founding nodes.

Each change is a function from one membership to the next, which raises `Refusal` if the change is not possible. Changes
are idempotent, so repeating a command has no further effect.

- A **node** is identified by a number that the operator chooses.
- A node's **disk number** counts the disks that the node had before its current disk.
- A **peer** combines a node number and a disk number. It is the ID that Raft uses, and is never reused. For example,
  the peer of node 3 is displayed as `3` at first, and as `3.1` after the node's disk has been replaced.
- An **invitation** is a member whose `incarnation` is still empty. Shards ignore the invitation until a node with an
  empty disk joins as that member.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Literal

import msgspec

from riverbus.core.model import levels
from riverbus.core.model.levels import OURS, Levels
from riverbus.limits import NODES_MAX

NODE_BITS = 32
FORMER_MAX = 1024  # so many removed members are remembered, so that no peer id is reused
_TEXT_MAX = 300  # characters of an address or a release

TargetRole = Literal["voter", "learner", "gone"]


class Refusal(Exception):
    """The members can't be changed so. The text names the reason, and the right command where there is one."""


class NodeFacts(msgspec.Struct, frozen=True, array_like=True):
    """The facts that a node states about itself. Its `Member` repeats them."""

    address: str = ""  # for other nodes
    client_address: str = ""  # for clients that have to move there
    release: str = ""
    levels: Levels = OURS
    sentinel_address: str = ""  # not in `Member`; older releases skip it

    def for_member(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in self.__struct_fields__ if name in Member.__struct_fields__}


OLDER = NodeFacts(levels=Levels(1, 1))  # the facts of a node that says nothing: its release is older than levels


class Member(msgspec.Struct, frozen=True, array_like=True):
    """A node with one particular disk."""

    peer: int
    role: TargetRole = "voter"
    incarnation: str = ""  # 32 hex digits
    address: str = ""
    client_address: str = ""
    is_drained: bool = False
    levels: Levels = Levels(1, 1)
    release: str = ""

    @property
    def is_member(self) -> bool:
        """True if the node has joined the cluster, and is not marked for removal."""
        return self.role != "gone" and bool(self.incarnation)


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """`version` counts its changes. `founders` are incarnations by node: the cluster's id is made of them."""

    version: int = 0
    founders: dict[int, str] = {}
    listed: tuple[Member, ...] = ()
    away: tuple[int, ...] = ()  # peers that are stopping, or have stopped in order
    pins: dict[int, int] = {}  # by shard: the peer that is to lead it
    level: int = 1

    def __getitem__(self, peer: int) -> Member:
        return next(member for member in self.listed if member.peer == peer)

    def member_of(self, node: int) -> Member | None:
        """The node's current member, joined or invited."""
        return next((member for member in self.listed if node_of(member.peer) == node and member.role != "gone"), None)

    @property
    def is_served(self) -> bool:
        """True if this release serves clients at the level in force."""
        return self.level >= levels.SERVED_MIN

    @property
    def members(self) -> tuple[Member, ...]:
        return tuple(member for member in self.listed if member.is_member)

    @property
    def voters(self) -> tuple[int, ...]:
        """The peers that are meant to vote."""
        return tuple(member.peer for member in self.members if member.role == "voter")

    @property
    def roles(self) -> dict[int, Literal["voter", "learner"]]:
        """The role that each peer should have in the Raft group of each shard."""
        return {member.peer: "voter" if member.role == "voter" else "learner" for member in self.members}

    # --- changes that an operator asks for ----------------------------------------------------------------------------

    def invite(self, node: int, role: TargetRole = "voter") -> Membership:
        """Returns a membership that allows this node to join with an empty disk. Raises Refusal."""
        if not 0 < node < 1 << NODE_BITS:
            raise Refusal(f"a node's number must be from 1 to {(1 << NODE_BITS) - 1}, got {node}")
        member = self.member_of(node)
        if member is not None:
            if member.role == role:
                return self
            verb = "promote" if role == "voter" else "demote"
            raise Refusal(f"node {node} is a {member.role} already: `riverbus member {verb} {node}` changes that")
        if sum(member.role != "gone" for member in self.listed) >= NODES_MAX:
            raise Refusal(f"a cluster must have {NODES_MAX} nodes at most: remove one first")
        return self._next(listed=(*self.listed, Member(self._next_peer(node), role)))

    def remove(self, node: int) -> Membership:
        member = self.member_of(node)
        if member is None:
            if any(node_of(each.peer) == node for each in self.listed):
                return self
            raise self._unknown(node)
        self._keep_a_voter(member)
        if not member.incarnation:
            return self._next(listed=tuple(each for each in self.listed if each is not member))
        return self._change(member, role="gone")

    def replace(self, node: int) -> Membership:
        """Returns a membership in which a node that lost its disk is invited again as a new peer. Raises Refusal.

        The new peer has the next disk number, and the old one is marked as gone.
        """
        member = self.member_of(node)
        if member is None:
            raise Refusal(f"{self._unknown(node)}. `riverbus member add {node}` invites a new one")
        if not member.incarnation:
            return self
        self._keep_a_voter(member)
        successor = Member(self._next_peer(node), member.role)
        listed = tuple(msgspec.structs.replace(each, role="gone") if each is member else each for each in self.listed)
        return self._next(listed=_forgetting((*listed, successor)), away=_without(self.away, member.peer))

    def turn(self, node: int, role: TargetRole) -> Membership:
        """Returns a membership with the node promoted to a voter, or demoted to a learner. Raises Refusal."""
        member = self._member(node)
        if member.role == role:
            return self
        if role != "voter":
            self._keep_a_voter(member)
        return self._change(member, role=role)

    def drain(self, node: int, is_drained: bool) -> Membership:
        member = self._member(node)
        others = [each for each in self.members if each.peer != member.peer]
        if is_drained and all(each.is_drained for each in others):
            cure = "end the drain of another node" if others else "add another node"
            raise Refusal(f"node {node} is the last node that can be a leader: {cure} first")
        return self if member.is_drained == is_drained else self._change(member, is_drained=is_drained)

    def pin(self, shard: int, node: int | None) -> Membership:
        """Makes the node the one that should lead the shard. With None, the preferred node leads it."""
        pins = {number: peer for number, peer in self.pins.items() if number != shard}
        if node is not None:
            member = self._member(node)
            if member.role != "voter":
                raise Refusal(f"node {node} does not vote: run `riverbus member promote {node}` first")
            if not member.incarnation:
                raise Refusal(f"node {node} does not vote yet: start it first, with an empty directory")
            if member.is_drained:
                raise Refusal(f"node {node} is drained: run `riverbus drain {node} --end` first")
            pins[shard] = member.peer
        return self if pins == self.pins else self._next(pins=pins)

    # --- changes that nodes make --------------------------------------------------------------------------------------

    def enter(self, node: int, incarnation: str, facts: NodeFacts) -> Membership:
        """Returns a membership that records an invited node as joined, or a member's new address. Raises Refusal."""
        member = self.member_of(node)
        if member is None:
            raise Refusal(uninvited(node))
        if member.incarnation not in ("", incarnation):
            raise Refusal(
                f"node {node} is a member with another disk: if that one is lost, run `riverbus member replace {node}`"
            )
        return self._change(member, incarnation=incarnation, **facts.for_member())

    def correct(self, facts: Mapping[int, NodeFacts]) -> Membership:
        """Updates each member's addresses, release and levels. `facts` is by peer."""
        listed = self._corrected(facts)
        return self if listed == self.listed else self._next(listed=listed)

    def _corrected(self, facts: Mapping[int, NodeFacts]) -> tuple[Member, ...]:
        known = {member.peer: facts[member.peer].for_member() for member in self.members if member.peer in facts}
        return tuple(msgspec.structs.replace(member, **known.get(member.peer, {})) for member in self.listed)

    def obstacles(
        self, level: int, facts: Mapping[int, NodeFacts], without: Collection[int] = (), leaving: Collection[int] = ()
    ) -> list[str]:
        """Returns why a level can't be in force yet. `facts` are those of the members in reach.

        The nodes `without` may be out of reach. If one comes back with an old release, the others refuse it.
        The peers `leaving` were removed, but still belong to a Raft group. One of an old release would stop at the new
        level, and its vote may be needed.
        """
        found = []
        for member in self.members:
            known, name = facts.get(member.peer), f"node {name_of(member.peer)}"
            if known is None and node_of(member.peer) not in without:
                found.append(f"{name} is unreachable")
            elif known is not None and not known.levels.low <= level <= known.levels.high:
                release = f"Riverbus {known.release}" if known.release else "an older release"
                found.append(f"{name} runs {release}")
        if self.is_served:  # below that, no group changes until the level has risen
            found += [f"node {name_of(peer)} is still being removed" for peer in sorted(leaving)]
        return found

    def finalize(
        self, facts: Mapping[int, NodeFacts], without: Collection[int] = (), leaving: Collection[int] = ()
    ) -> Membership:
        """Raises the level to the highest that a member in reach knows, if all can work at it.

        A cluster that is too old to serve takes the highest that all in reach know, if that lets it serve.
        """
        for node in without:
            self._member(node)
        known = [each.levels.high for each in facts.values()]
        ends_outage = not self.is_served and min(known) >= levels.SERVED_MIN
        return self.raise_to(min(known) if ends_outage else max(known), facts, without, leaving)

    def raise_to(
        self, level: int, facts: Mapping[int, NodeFacts], without: Collection[int] = (), leaving: Collection[int] = ()
    ) -> Membership:
        """Puts a level in force, unless a higher one is. Refused while there are `obstacles`."""
        if level <= self.level:
            return self
        if obstacles := self.obstacles(level, facts, without, leaving):
            down = [node_of(member.peer) for member in self.members if member.peer not in facts]
            cure = f". Start it, or add `--without {','.join(map(str, down))}`" if set(down) - set(without) else ""
            raise Refusal(f"level {level} cannot be enabled yet: {'; '.join(obstacles)}{cure}")
        return self._next(listed=self._corrected(facts), level=level)

    def leave(self, peer: int) -> Membership:
        """Returns a membership that marks a stopping peer as away. Raises Refusal if no majority would remain."""
        if peer in self.away:
            return self
        staying = [voter for voter in self.voters if voter != peer and voter not in self.away]
        if peer in self.voters and 2 * len(staying) <= len(self.voters) > 1:
            nodes = ", ".join(name_of(each) for each in self.away)
            raise Refusal(f"without this node there is no majority while nodes {nodes} are down: start them first")
        return self._next(away=(*self.away, peer))

    def come_back(self, peer: int) -> Membership:
        return self._next(away=_without(self.away, peer)) if peer in self.away else self

    # --- parts --------------------------------------------------------------------------------------------------------

    def _next(self, **changes: object) -> Membership:
        changed = msgspec.structs.replace(self, version=self.version + 1, **changes)
        there = {member.peer for member in changed.members}
        pins = {shard: peer for shard, peer in changed.pins.items() if peer in there}
        return msgspec.structs.replace(changed, pins=pins)

    def _change(self, member: Member, **changes: object) -> Membership:
        changed = msgspec.structs.replace(member, **changes)
        if changed == member:
            return self
        return self._next(listed=_forgetting(tuple(changed if each is member else each for each in self.listed)))

    def _member(self, node: int) -> Member:
        member = self.member_of(node)
        if member is None:
            raise self._unknown(node)
        return member

    def _unknown(self, node: int) -> Refusal:
        nodes = ", ".join(map(str, sorted(node_of(member.peer) for member in self.listed if member.role != "gone")))
        return Refusal(f"there is no node {node}: the cluster has {nodes}")

    def _next_peer(self, node: int) -> int:
        disks = [disk_number_of(member.peer) for member in self.listed if node_of(member.peer) == node]
        return peer_of(node, max(disks) + 1 if disks else 0)

    def _keep_a_voter(self, member: Member) -> None:
        if self.voters == (member.peer,):
            node = node_of(member.peer)
            raise Refusal(f"node {node} is the last voter: add another node first, with `riverbus member add`")


def founded(founders: Mapping[int, str], addresses: Mapping[int, str], level: int = 1) -> Membership:
    """The membership of a cluster whose members nobody has changed yet.

    Its version is 0 if it began without storing one.
    """
    listed = tuple(Member(node, "voter", founders[node], addresses.get(node, "")) for node in sorted(founders))
    return Membership(int(level >= levels.MEMBERSHIP), dict(founders), listed, level=level)


def _forgetting(listed: tuple[Member, ...]) -> tuple[Member, ...]:
    """Drops the oldest members that are gone, if there are too many."""
    gone = [member for member in listed if member.role == "gone"]
    dropped = gone[: max(len(gone) - FORMER_MAX, 0)]
    return tuple(member for member in listed if member not in dropped) if dropped else listed


def _without(peers: Sequence[int], peer: int) -> tuple[int, ...]:
    return tuple(each for each in peers if each != peer)


def uninvited(node: int) -> str:
    return f"node {node} is not invited: on a member, run `riverbus member add {node}`"


# --- peers ------------------------------------------------------------------------------------------------------------


def peer_of(node: int, disk_number: int) -> int:
    return disk_number << NODE_BITS | node


def node_of(peer: int) -> int:
    return peer & (1 << NODE_BITS) - 1


def disk_number_of(peer: int) -> int:
    return peer >> NODE_BITS


def name_of(peer: int) -> str:
    """A peer's name as people read it: `3`, and after a lost disk `3.1`."""
    return f"{node_of(peer)}.{disk_number_of(peer)}" if disk_number_of(peer) else str(node_of(peer))


# --- bytes ------------------------------------------------------------------------------------------------------------


def fault_of(membership: Membership) -> str | None:
    """Why this release can't work with these members any more, and what to install. None if it can."""
    able = {
        member.release for member in membership.members if member.release and member.levels.high >= membership.level
    }
    return levels.fault_of(membership.level, *(f"Riverbus {release}" for release in sorted(able)[-1:]))


to_bytes = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Membership).decode


def from_bytes(table: bytes) -> Membership:
    """Reads a membership. Raises ValueError if the bytes are not a membership."""
    membership = _decode(table)
    peers = [member.peer for member in membership.listed]
    if len(set(peers)) < len(peers) or not all(node_of(peer) for peer in peers) or not membership.voters:
        raise ValueError("a membership with a peer twice, with node 0, or without voters")
    for member in membership.listed:
        if member.incarnation and len(bytes.fromhex(member.incarnation)) != 16:
            raise ValueError(f"the incarnation {member.incarnation!r}")
        if max(map(len, (member.address, member.client_address, member.release))) > _TEXT_MAX:
            raise ValueError("a text that is too long")
    return membership
