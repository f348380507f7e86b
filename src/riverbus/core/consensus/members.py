"""This node's view of the cluster's members (`Members`), and of the voters in one shard's Raft group (`Electorate`).

The two differ while a shard's group is still being reconfigured to match the membership (core/model/membership.py). All
components of a node share one `Members` object, because a copy would become stale.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import Membership, founded


class Members:
    """The cluster's present membership, as this node knows it.

    `node` is this one, `peers` are all others, and `voters` are those that are meant to vote.
    """

    def __init__(self, node: int, membership: Membership) -> None:
        self.node = node
        self._take(membership)

    @classmethod
    def founding(cls, node: int, voters: Iterable[int]) -> Members:
        """Returns the members of a cluster whose nodes have no disks that could be exchanged."""
        return cls(node, founded({voter: f"{voter:032x}" for voter in voters}, {}, LEVEL))

    def follow(self, membership: Membership) -> bool:
        """Adopts a membership if it is newer, and returns whether it was. A log may lag behind what a node knows."""
        is_news = membership.version > self.membership.version
        if is_news:
            self._take(membership)
        return is_news

    def _take(self, membership: Membership) -> None:
        self.membership = membership
        self.voters = tuple(sorted(membership.voters))
        self.learners = frozenset(member.peer for member in membership.members if member.role == "learner")
        self.peers = tuple(sorted(member.peer for member in membership.members if member.peer != self.node))

    def preferred_leader(self, shard: int) -> int:
        """Returns the node that leads the shard when all is well. Each node is preferred for as many shards."""
        membership = self.membership
        able = [each for each in self.voters if not membership[each].is_drained and each not in membership.away]
        if (pinned := membership.pins.get(shard)) in able:
            return pinned
        return (able or self.voters)[shard % len(able or self.voters)]


class Electorate(NamedTuple):
    """The voters of a shard now. While its members change there may be two halves, and each needs its majority."""

    halves: tuple[tuple[int, ...], ...]
    learners: tuple[int, ...] = ()  # they have the log, and no vote

    @property
    def peers(self) -> set[int]:
        """Returns all that the shard's leader sends its log to, itself included."""
        return {peer for half in self.halves for peer in half}.union(self.learners)

    def held(self, ends: Mapping[int, int]) -> int:
        """Returns the highest index that a majority has. `ends` gives each node's last index, which is 0 by default."""
        return min(sorted((ends.get(peer, 0) for peer in half), reverse=True)[len(half) // 2] for half in self.halves)

    def is_majority(self, peers: Iterable[int]) -> bool:
        some = set(peers)
        return all(2 * len(some.intersection(half)) > len(half) for half in self.halves)

    def is_blocked_by(self, peers: Collection[int]) -> bool:
        """True if these peers are a majority of one half, so that nobody is elected without their votes."""
        return any(2 * sum(peer in peers for peer in half) > len(half) for half in self.halves)
