"""The present members of the cluster, as far as this node knows them, and the voters of a shard.

The two differ while a shard's Raft group is on its way to what the roster says (core/model/membership.py). All parts of
a node ask the one `Members`; none keeps a copy, which would grow old.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import Membership, founded


class Members:
    """`node` is this one, `peers` are all others, and `voters` are those that are meant to vote."""

    def __init__(self, node: int, membership: Membership) -> None:
        self.node = node
        self._take(membership)

    @classmethod
    def founding(cls, node: int, voters: Iterable[int]) -> Members:
        """The members of a cluster whose nodes have no disks that could be exchanged."""
        return cls(node, founded({voter: f"{voter:032x}" for voter in voters}, {}, LEVEL))

    def follow(self, membership: Membership) -> bool:
        """Takes a roster if it is newer, and says so. A starting node may know more than its log; a peer, even more."""
        is_news = membership.version > self.membership.version
        if is_news:
            self._take(membership)
        return is_news

    def _take(self, membership: Membership) -> None:
        self.membership = membership
        self.voters = tuple(sorted(membership.voters))
        self.peers = tuple(sorted(member.peer for member in membership.members if member.peer != self.node))

    def preferred_leader(self, shard: int) -> int:
        """The node that leads the shard when all is well. Each node is preferred for as many shards."""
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
        """All that the shard's leader sends its log to, itself included."""
        return {peer for half in self.halves for peer in half}.union(self.learners)

    def held(self, places: Mapping[int, int]) -> int:
        """Up to where a majority has the log.

        `places` says it for each node; a node that is missing there has nothing.
        """
        return min(sorted((places.get(peer, 0) for peer in half), reverse=True)[len(half) // 2] for half in self.halves)

    def is_majority(self, peers: Iterable[int]) -> bool:
        some = set(peers)
        return all(2 * len(some.intersection(half)) > len(half) for half in self.halves)

    def is_blocked_by(self, peers: Collection[int]) -> bool:
        """Would nobody be elected without the votes of these peers?"""
        return any(2 * sum(peer in peers for peer in half) > len(half) for half in self.halves)
