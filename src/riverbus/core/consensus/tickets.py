"""The number under which a batch travels to its leader, and under which the leader answers.

A ticket has the low bits of the batch's sequence number, and the number of the gateway's feed at the forwarding node,
or 0 for that node's own batch. Nodes of release 0.2 and before forward their own batches without a ticket.
"""

from __future__ import annotations

from riverbus.core.model.levels import CHECKED_WRITES
from riverbus.messages.peer import CheckedForward, Forward

TICKET = 1 << 62
IS_FIRST = 1 << 61  # the sender waits for no earlier batch
FEED_NUMBERS, SEQ_MASK = 1 << 28, (1 << 32) - 1


def ticket_of(feed: int, seq: int, is_first: bool) -> int:
    return TICKET | IS_FIRST * is_first | feed << 32 | seq & SEQ_MASK


def feed_of(ticket: int) -> int:
    """0 for a batch of a node."""
    return (ticket >> 32) % FEED_NUMBERS if ticket & TICKET else 0


def for_level(forward: CheckedForward, level: int) -> Forward | CheckedForward:
    """The frame that a peer at this level can read."""
    return forward if level >= CHECKED_WRITES else Forward(forward.shard, forward.term, forward.seq, forward.batch)
