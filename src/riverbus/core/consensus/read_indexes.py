"""Obtains read indexes for a shard's read barriers (barriers.py), from the leader's lease or from a Raft round.

A follower with `node.lease_reads` enabled sends the leader an `AskReadIndex` message instead of Raft's own request,
because the Rust extension would start a round of messages for Raft's request. If the leader has no lease, it starts
that round on the follower's behalf, so the follower never has to ask twice.

A strict request always goes through Raft, and therefore makes no assumptions about clocks.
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
from riverbus.messages.peer import AskReadIndex, ReadIndexAnswer

_PEERS_CONTEXT = Struct("<8sQ")  # of a round for a follower: its own context, and its id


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
        applied_index = partial(getattr, self._replica, "applied_index")  # cheaper than a lambda
        self.barriers = Barriers(self._ask, applied_index, self._origin)

    @property
    def needs_no_round(self) -> bool:
        """True if the lease would answer the barriers' next request."""
        if not self.uses_leases or self.barriers.has_strict_reads:
            return False
        return self._lease.is_held and not self._has_entries_in_memory()

    def on_request(self, peer: int, request: AskReadIndex) -> None:
        """Answers a follower from the lease, or begins a round for it. It asks again if this node does not lead."""
        replica = self._replica
        replica.advance()  # the messages before this one may have changed the role
        if not replica.is_leader:
            return
        index = self._maybe_leased_index()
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
        if is_strict or not self.uses_leases or not replica.leader:
            replica.raft.read_index(context)
        elif not replica.is_leader:
            self._links.send(replica.leader, AskReadIndex(replica.shard, context))
        elif (index := self._maybe_leased_index()) is not None:
            self.barriers.on_ready(context, index)
        else:
            replica.raft.read_index(context)

    def _maybe_leased_index(self) -> int | None:
        """Renews this leader's lease, and returns its read index. None if the read needs a round."""
        if not self.uses_leases or self._replica.is_alone:
            return None
        self._lease.renew()
        if self._has_entries_in_memory():
            return None
        index = self._lease.maybe_index()
        if index is not None:
            self._counters.lease_reads += 1
        return index

    def _has_entries_in_memory(self) -> bool:
        """True if entries of durability `memory` may wait for delayed flushes, which only a round hurries."""
        if not self._memory_acks.is_on:
            return False
        _, _, commit, last, _ = self._replica.raft.hard_state()
        return last > commit

    def _answer(self, peer: int, context: bytes, index: int) -> None:
        replica = self._replica
        self._links.send(peer, ReadIndexAnswer(replica.shard, replica.term, context, index))
