"""Obtains read indexes for a shard's read barriers (barriers.py).

Before a leader names a read index, it must know that no successor had been elected when the read began. There are three
ways to know that, and the leader uses the first that applies:

1. The leader and the follower that asks are a quorum, and are in the same term (decision 66).
2. The leader holds a lease (read_lease.py). Only this way depends on clocks, so a strict read never uses it.
3. A quorum answers a round of heartbeats, which Raft sends.

A follower sends the leader a `ReadRequest` instead of Raft's own request, for which Raft would always start a round. If
a round is needed, the leader starts it on the follower's behalf, so the follower never has to ask twice.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from struct import Struct

from riverbus.core.consensus.barriers import Barriers
from riverbus.core.consensus.memory_acks import MemoryAcks
from riverbus.core.consensus.read_lease import ReadLease
from riverbus.core.consensus.replica import Replica
from riverbus.core.model.counters import Counters
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import ReadIndexAnswer, ReadRequest

_PEERS_CONTEXT = Struct("<8sQ")  # of a round for a follower: its own context, and its id
_SELF_COMMIT_VOTERS_MAX = 3  # as in native/src/raft/self_commit.rs


@dataclass(eq=False)
class ReadIndexes:
    """Answers the requests of this node's `barriers`, and as a leader those of its followers."""

    _replica: Replica
    _lease: ReadLease
    _memory_acks: MemoryAcks
    _links: Links
    _counters: Counters
    _origin: int

    def __post_init__(self) -> None:
        self.uses_leases = False  # node.lease_reads
        self.stored_index = 0  # this node's disk has the log up to here
        applied_index = partial(getattr, self._replica, "applied_index")  # cheaper than a lambda
        self.barriers = Barriers(self._ask, applied_index, self._origin)

    @property
    def needs_no_round(self) -> bool:
        """True if this turn's reads need no request, or the lease would answer it."""
        if self.barriers.needs_no_request:
            return True
        if not self.uses_leases or self.barriers.has_strict_reads:
            return False
        return self._lease.is_held and not self._has_entries_in_memory()

    def on_request(self, peer: int, request: ReadRequest) -> None:
        """Answers a follower, or begins a round for it. The follower asks again if this node does not lead."""
        replica = self._replica
        replica.advance()  # the messages before this one may have changed the role
        if not replica.is_leader:
            return
        if request.term == replica.term and replica.electorate.is_majority((replica.node, peer)):
            index = self._maybe_index()
        else:
            index = self._maybe_leased_index() if request.may_use_lease else None
        if index is None:
            replica.raft.read_index(_PEERS_CONTEXT.pack(request.context, peer))
            replica.advance()
        else:
            self._answer(peer, request.context, index)

    def on_answer(self, answer: ReadIndexAnswer) -> None:
        """Gives the leader's index to the barriers. That of an earlier term may be of an entry that is lost."""
        if answer.term == self._replica.term:
            self.barriers.on_ready(answer.context, answer.log_index)

    def on_round(self, context: bytes, index: int) -> None:
        """Passes an index that a majority has confirmed to the node that asked for it."""
        if len(context) == _PEERS_CONTEXT.size:
            peers_context, peer = _PEERS_CONTEXT.unpack(context)
            self._answer(peer, peers_context, index)
        else:
            self.barriers.on_ready(context, index)

    def on_leader(self) -> None:
        """Forgets the lease, and the indexes of entries that the next leader may never commit."""
        self._lease.forget()
        _, _, commit, _, _ = self._replica.raft.hard_state()
        self.barriers.forget_above(commit)

    def _ask(self, context: bytes, is_strict: bool) -> None:
        replica = self._replica
        may_use_lease = self.uses_leases and not is_strict
        if replica.leader and not replica.is_leader:
            self._links.send(replica.leader, ReadRequest(replica.shard, replica.term, context, may_use_lease))
        elif may_use_lease and replica.is_leader and (index := self._maybe_leased_index()) is not None:
            self.barriers.on_ready(context, index)
        else:
            replica.raft.read_index(context)

    def _maybe_leased_index(self) -> int | None:
        """Renews this leader's lease, and returns its read index. None if the read needs a round."""
        if not self.uses_leases or self._replica.is_alone:
            return None
        self._lease.renew()
        index = self._maybe_index() if self._lease.is_held else None
        if index is not None:
            self._counters.lease_reads += 1
        return index

    def _maybe_index(self) -> int | None:
        """Returns an index that covers all that any node has committed, provided that this leader has no successor.

        It includes the entries that followers may have committed by themselves (decision 29), so it may be uncommitted.
        Returns None if the read needs a round.
        """
        replica = self._replica
        term, _, commit, _, _ = replica.raft.hard_state()
        knows_all_commits = replica.has_committed_in_term and term == replica.term
        if not knows_all_commits or self._has_entries_in_memory():
            return None
        may_have_announced = len(replica.electorate.halves[0]) <= _SELF_COMMIT_VOTERS_MAX
        return max(commit, self.stored_index) if may_have_announced else commit

    def _has_entries_in_memory(self) -> bool:
        """True if entries of durability `memory` may wait for delayed flushes, which only a round hurries."""
        if not self._memory_acks.is_on:
            return False
        _, _, commit, last, _ = self._replica.raft.hard_state()
        return last > commit

    def _answer(self, peer: int, context: bytes, index: int) -> None:
        replica = self._replica
        self._links.send(peer, ReadIndexAnswer(replica.shard, replica.term, context, index))
