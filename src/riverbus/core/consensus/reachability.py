"""Tracks which peers this node can reach and whether they form a quorum, and derives how long commands may wait."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Protocol

from riverbus import limits
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.replica import Replica
from riverbus.core.model.membership import name_of
from riverbus.core.ports.interfaces import Links
from riverbus.messages import BusError, NotAccepted

_UNHEARD_TICKS = round(limits.PEER_UNHEARD_S / limits.TICK_S)
_BUSY_PERIODS_MAX = 128


class Reachable(Protocol):
    def is_up(self, peer: int) -> bool: ...


class PeerReachability:
    """The peers that are linked, and were heard lately. A partition closes no link for PEER_SILENCE_S.

    It counts ticks, not seconds: a node that was frozen has heard nothing meanwhile, and its peers are not to blame.
    """

    def __init__(self, links: Links) -> None:
        self._links = links
        self.silent_ticks: dict[int, int] = {}  # by peer; set it to 0 at each sign of life
        self._ticks = 0

    def on_tick(self) -> None:
        self._ticks += 1
        self.silent_ticks = {peer: ticks + 1 for peer, ticks in self.silent_ticks.items()}

    def is_up(self, peer: int) -> bool:
        return self._links.is_up(peer) and self.silent_ticks.get(peer, 0) <= _UNHEARD_TICKS

    def silent_s(self, peers: Iterable[int]) -> dict[int, float]:
        """Returns a lower bound on the silence of these peers, and of former peers that this node has heard from.

        A peer may have been in contact just before this node started.
        """
        ticks = dict.fromkeys(peers, self._ticks) | self.silent_ticks
        return {peer: max(0, count - 1) * limits.TICK_S for peer, count in ticks.items()}


def missing_majority(replicas: Iterable[Replica], members: Members, links: Reachable) -> list[int]:
    """Returns the voters out of reach, if a shard has no majority without them; else an empty list.

    A future voter that has not got the data yet is not missed. A node that has no data itself goes by the membership.
    """
    missing: set[int] = set()
    for replica in replicas:
        for half in replica.electorate.halves if replica.electorate.peers else (members.voters,):
            lost = [voter for voter in half if voter != members.node and not links.is_up(voter)]
            if 2 * len(lost) >= len(half):
                missing.update(lost)
    return sorted(missing)


def margin(replicas: Iterable[Replica], members: Members, links: Links) -> int:
    """Returns how many of the voters in reach would have to fail, so that some shard has no majority."""
    halves = [half for replica in replicas for half in replica.electorate.halves if half] or [members.voters]
    return min(sum(voter == members.node or links.is_up(voter) for voter in half) - len(half) // 2 for half in halves)


def leader_fault(replica: Replica, members: Members, links: Reachable) -> BusError | None:
    """Returns why commands can't go to the shard's leader now; None if they can."""
    leader = replica.leader  # 0 while nobody leads
    if leader == members.node or (leader and links.is_up(leader)):
        return None
    if missing_majority([replica], members, links):
        return NotAccepted("no leader in reach: the cluster has no majority; retry is safe")
    if leader:
        return NotAccepted(f"no link to node {name_of(leader)}, which leads: retry in 1 s, or at another node")
    return NotAccepted("electing a leader: retry in 1 s")


class Deadline:
    """How long a command may wait for its shard. Nodes and gateways decide it alike, once a tick.

    While a majority is in reach, a missing leader is only a pause: commands wait for `wait_s`. A process that is cut
    off fails them after COMMAND_DEADLINE_S instead, so that its clients can go elsewhere.

    A process counts as cut off after `cut_off_s` without a majority. A shorter loss is a link that is made anew.
    """

    def __init__(self, cut_off_s: float) -> None:
        self.wait_s = limits.FAILOVER_WAIT_S
        self.busy_s = 0.0  # a node's busiest shard adds this to `wait_s`: see `BusyTime`
        self.cut_off_s = cut_off_s
        self.is_cut_off = False
        self.too_old = -inf  # a command that was submitted at or before this time has waited long enough
        self.reached_at = -inf  # when it last had a majority
        self._ticked_at, self._woke_at = inf, -inf

    def on_tick(self, now: float, has_majority: bool) -> None:
        """Updates whether this process is cut off, and which commands have waited too long."""
        # A process that has just started, or was frozen, has yet to make its links. Its cluster is not to blame.
        if self.reached_at == -inf:
            self.reached_at = now + limits.RELINK_S - self.cut_off_s
        if now - self._ticked_at > limits.CLOCK_GAP_S:
            self._woke_at = now
        self._ticked_at = now
        if has_majority:
            self.reached_at = now
        if now < self._woke_at + limits.RELINK_S:
            self.is_cut_off, self.too_old = False, -inf
            return
        self.is_cut_off = now - self.reached_at >= self.cut_off_s
        self.too_old = now - (limits.COMMAND_DEADLINE_S if self.is_cut_off else self.wait_s)


class BusyTime:
    """The periods in which a shard has worked on long or large entries. They don't count towards a deadline.

    Several such entries may take far longer than any deadline. Commands behind them wait, as they do in Redis.
    """

    def __init__(self) -> None:
        self._periods: list[tuple[float, float]] = []  # when each began and ended, the oldest first
        self.until = -inf  # the end of the last one

    def on_busy(self, now: float) -> None:
        """Records that a long entry is being applied now, so that this time does not count towards timeouts.

        The busy period lasts a little longer, while the entries behind the long one are applied.
        """
        is_prolonged = self.until >= now
        began = self._periods.pop()[0] if is_prolonged else now - limits.TICK_S
        self.until = now + limits.COMMAND_DEADLINE_S
        self._periods.append((began, self.until))
        del self._periods[:-_BUSY_PERIODS_MAX]

    def extension_s(self, now: float, too_old: float) -> float:
        """Returns the seconds to add to the timeout of commands, for the time spent on applying long entries."""
        extension_s = 0.0
        for began, ended in reversed(self._periods):
            if ended <= too_old - extension_s:
                break
            extension_s += min(ended, now) - began
        return extension_s
