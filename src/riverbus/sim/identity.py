"""A model of runtime/disk/identity.py: which simulated nodes may be linked, and which one founds the cluster.

A directory draws its incarnation when it is made. It is fresh until it has recorded the incarnations of all members.
The member with the lowest id founds the cluster when it has links to all others and all are fresh. A fresh node adopts
a record that has its own incarnation. So a wiped node is refused for ever, because no record has its new incarnation.
"""

from __future__ import annotations

from random import Random

from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import Membership, founded


class SimIdentity:
    """The identity of one directory. `record` has the incarnations of all members, and is empty while it is fresh.

    `level` is the one that its cluster began with.
    """

    def __init__(self, node: int, random: Random) -> None:
        self.node = node
        self.level = LEVEL
        self.incarnation = random.getrandbits(128)
        self.record: dict[int, int] = {}

    @property
    def is_founded(self) -> bool:
        return bool(self.record)

    def found(self, others: list[SimIdentity]) -> None:
        assert not any(each.is_founded for each in (self, *others)), "a cluster is founded once"
        self.record = {each.node: each.incarnation for each in (self, *others)}


def founders(identity: SimIdentity) -> Membership:
    """The members until somebody changes them."""
    return founded({node: f"{incarnation:032x}" for node, incarnation in identity.record.items()}, {}, identity.level)


def are_members(one: SimIdentity, other: SimIdentity, peers: tuple[int, int], membership: Membership) -> bool:
    """Like `may_link`, once the members have changed: the newer membership that they know has both directories.

    One that was removed still votes until all shards can do without it. Then the simulated operator ends it.
    """
    known = {each.peer: each.incarnation for each in membership.listed}
    if any(known.get(peer) != f"{each.incarnation:032x}" for peer, each in zip(peers, (one, other), strict=True)):
        return False
    for fresh, member in ((one, other), (other, one)):
        if not fresh.is_founded:
            fresh.record = dict(member.record)
    return True


def may_link(one: SimIdentity, other: SimIdentity) -> bool:
    """The decision of both ends of a handshake. A fresh node adopts the other's record if it is in it."""
    for fresh, member in ((one, other), (other, one)):
        if not fresh.is_founded and member.is_founded and member.record[fresh.node] == fresh.incarnation:
            fresh.record = dict(member.record)
    if not one.is_founded and not other.is_founded:
        return True  # strangers, until one of them founds
    return one.record == other.record and one.record.get(other.node) == other.incarnation
