"""Keeps a node from voting after a restart, until it has regained the entries that it acknowledged (memory_acks.py).

The node asks on every tick where the leader's log ends (`Recall`). Once its own log reaches that index, in the leader's
term, it takes part in elections again. Until then requests for its vote are dropped, as if the network had lost them.
Source: Viewstamped Replication Revisited (Liskov and Cowling, 2012), section 4.3.

A majority of living nodes must be able to go on. So recovery also ends:

- at once, when a majority of the nodes is recovering: what only they had in memory may be lost whoever leads;
- after COMEBACK_TICKS in any case. That is twice what the other nodes need to elect a leader, if they can.
"""

from __future__ import annotations

from riverbus._native import Log
from riverbus.core.consensus.replica import Replica
from riverbus.core.ports.interfaces import Links
from riverbus.limits import COMEBACK_TICKS
from riverbus.messages.peer import Recall, Recalled

_VOTING = (5, 14, 17)  # eraftpb.MessageType: MsgRequestVote, MsgTimeoutNow, MsgRequestPreVote
_FRESH_TICKS = 3  # a recovering peer says so on every tick, and is counted for so long after the last time


class Recovery:
    """The recovery of one shard. `is_needed`: this node may have been counted before it restarted."""

    def __init__(self, replica: Replica, log: Log, links: Links, is_needed: bool) -> None:
        self.is_under_way = is_needed and replica.electorate.peers != {replica.node}
        self._replica = replica
        self._log = log
        self._links = links
        self._ticks = 0
        self._others: dict[int, int] = {}  # by recovering peer: the tick when it last said so
        self._target: tuple[int, int] | None = None  # the leader's term, and where its log ended

    def admits(self, kind: int) -> bool:
        """May Raft see a message of this type now?"""
        return not self.is_under_way or kind not in _VOTING

    def on_tick(self) -> None:
        if not self.is_under_way:
            return
        self._ticks += 1
        if self._ticks >= COMEBACK_TICKS:
            self.is_under_way = False
            return
        replica = self._replica
        for peer in sorted(replica.electorate.peers - {replica.node}):
            self._links.send(peer, Recall(replica.shard))

    def on_recall(self, peer: int) -> None:
        replica = self._replica
        if replica.is_leader:
            last = self._log.last_index(replica.shard)
            self._links.send(peer, Recalled(replica.shard, replica.term, last))
        elif self.is_under_way:
            if peer not in self._others:
                # The peer must learn now that this node recovers too: that may end before the next tick.
                self._links.send(peer, Recall(replica.shard))
            self._others[peer] = self._ticks
            fresh = [each for each, since in self._others.items() if self._ticks - since <= _FRESH_TICKS]
            if replica.electorate.is_blocked_by((replica.node, *fresh)):
                self.is_under_way = False

    def on_recalled(self, peer: int, answer: Recalled) -> None:
        if peer == self._replica.leader and answer.term == self._replica.term:
            self._target = (answer.term, answer.log_index)

    def on_turn(self) -> None:
        if not self.is_under_way or self._target is None:
            return
        replica = self._replica
        term, index = self._target
        last = self._log.last_index(replica.shard)
        if replica.term == term and last >= index and replica.raft.term_of(last) == term:
            self.is_under_way = False
