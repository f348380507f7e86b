"""Counts which entries of a shard a majority has in memory. Publishes of durability `memory` are answered by that.

Before its flush, each follower reports how far its log in memory agrees with the leader's (`Received`).
The leader counts itself and them, and notifies the followers (`Held`): they answer their clients, and apply early
(early.py). A follower that is a majority together with the leader counts for itself, once a `Held` has shown that the
leader may be counted. Without a rule of durability `memory`, a shard sends and counts nothing.

An entry that is counted survives, as long as no majority of the nodes loses its memory at once: any new leader needs
the vote of a node that has the entry, and nodes vote for nobody whose log is behind theirs. A restart would break this,
so a node that has lost entries does not vote (recovery.py). Before a node may be counted, its disk must therefore have
two things: the present term, and a mark that it may have been counted (MARK_KEY).
"""

from __future__ import annotations

from riverbus._native import BadMessage, Log
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.replica import Batches, Replica
from riverbus.core.consensus.route import Route
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import Held, Received

MARK_KEY = b"memory"  # the key of the mark in the log's meta data of the shard
# A follower that counts for itself still gets a `Held` after so many entries: a snapshot may have voided its last one.
_UNREPORTED_MAX = 64


class MemoryAcks:
    """The early acknowledgements of one shard. `is_on`: a rule in force here has durability `memory`."""

    def __init__(
        self,
        replica: Replica,
        route: Route,
        log: Log,
        links: Links,
        batches: Batches,
    ) -> None:
        self.is_on = False
        self.has_turn = False  # `on_turn` has something to do
        self._replica = replica
        self._route = route
        self._log = log
        self._links = links
        self._batches = batches
        self._is_marked = log.get_meta(replica.shard, MARK_KEY) is not None
        self._certain_from = 0  # the log's batch that has the mark and the present term
        self._counted: int | None = None  # up to here this node may have been counted; None: not known yet
        self._term = 0
        self._said: tuple[int, int] = (0, 0)  # as follower: the leader and index of its last `Received`
        self._received: dict[int, int] = {}  # as leader, in this term: by peer
        self.held = 0  # a majority has the entries up to here, as the leader of `_term` has counted
        self._partners_of: tuple[Electorate | None, dict[int, bool]] = None, {}
        self._on_since = 0  # the entry after which `is_on` became true
        self._notified: dict[int, int] = {}  # by peer: the index of its last `Held`

    @property
    def was_counted(self) -> bool:
        """Asked at the start: this node may have been counted with entries that it has lost since."""
        return self._is_marked

    def on_rules(self) -> None:
        """Other rules may be in force."""
        if not self.is_on:
            self._on_since = self._replica.applied_index
            self._notified.clear()
        self.is_on = self._replica.machine.store.has_memory_rules
        if self.is_on and not self._is_marked:
            self._is_marked = True
            self._log.put_meta(self._replica.shard, MARK_KEY, b"1")
            self._certain_from = self._batches.flushed_batch + 1
        self.has_turn = self.is_on or self._is_marked

    def on_received(self, peer: int, term: int, index: int) -> None:
        """A follower has the log up to `index` in memory. Raises BadMessage."""
        replica = self._replica
        if not replica.is_leader or term != replica.term:
            return  # the message is of an earlier term
        if index > self._log.last_index(replica.shard):
            raise BadMessage("has received what was never sent")
        self._begin_term()
        self._received[peer] = max(index, self._received.get(peer, 0))

    def on_link(self, peer: int) -> None:
        """A link is up or down: the node at its other end may have restarted."""
        self._received.pop(peer, None)
        self._notified.pop(peer, None)
        self._said = (0, 0)

    def on_turn(self) -> int | None:
        """The end of a turn: all entries that came in it are in memory. Not called while the node recovers.

        Returns up to where a majority has this log in memory, or None while this node may not be counted.
        """
        replica = self._replica
        last = self._log.last_index(replica.shard)
        if self._counted is None:
            self._counted = last  # the log has again what this node was counted with before it restarted
        if not self.is_on:
            self._maybe_unmark()
            return None
        self._begin_term()
        is_certain = self._batches.completed_batch >= self._certain_from
        if not is_certain or not replica.leader or replica.raft.term_of(last) != replica.term:
            return None
        self._counted = max(last, self._counted)
        if replica.is_leader:
            if self.held < last:
                self._count(last)
            return self.held
        if self._said != (replica.leader, last):
            self._said = (replica.leader, last)
            self._links.send(replica.leader, Received(replica.shard, replica.term, last))
        return last if self.held >= self._on_since and self._partners().get(replica.leader) else min(self.held, last)

    def _partners(self) -> dict[int, bool]:
        """The other replicas, and whether each is a majority together with this one."""
        electorate, node = self._replica.electorate, self._replica.node
        if self._partners_of[0] is not electorate:
            others = sorted(electorate.peers - {node})
            self._partners_of = electorate, {peer: electorate.is_majority((node, peer)) for peer in others}
        return self._partners_of[1]

    def _begin_term(self) -> None:
        if self._term != self._replica.term:
            self._term = self._replica.term
            self._certain_from = max(self._certain_from, self._replica.awaits_batch)
            self._said = (0, 0)
            self._received.clear()
            self._notified.clear()
            self.held = 0

    def _count(self, last: int) -> None:
        """Find up to where a majority has the leader's log, which ends at `last`, and notify those who wait for it."""
        replica = self._replica
        held = replica.electorate.held({**self._received, replica.node: last})
        if held <= self.held:
            return
        self.held = held
        self._route.on_held(replica.term, held)
        for peer, counts in self._partners().items():
            notified = self._notified.get(peer)
            if (
                not counts
                or notified is None
                or notified < max(replica.proposed_for.get(peer, 0), held - _UNREPORTED_MAX)
            ):
                self._notified[peer] = held
                self._links.send(peer, Held(replica.shard, replica.term, held))

    def on_held(self, peer: int, term: int, index: int) -> None:
        """The leader of `term` says that a majority has the entries up to `index`."""
        replica = self._replica
        if peer == replica.leader and term == replica.term:
            self._begin_term()
            self.held = index
            self._route.on_held(term, index)

    def _maybe_unmark(self) -> None:
        """Remove the mark once no rule needs it, and all entries with which this node was counted are committed."""
        if self._is_marked and self._counted is not None and self._replica.applied_index >= self._counted:
            self._is_marked = self.has_turn = False
            self._log.put_meta(self._replica.shard, MARK_KEY, None)
