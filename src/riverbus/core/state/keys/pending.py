"""The pending entries of a consumer group: those that were delivered, but not acknowledged yet. They are in id order.

The classes are native (native/src/pending.rs, decision 33), and _native.pyi describes them. No stored entry is an
object, so a million of them cost the cyclic collector nothing.

XNACK gives an entry back: it has no consumer then, and its time is negative and higher than that of the one before. So
a command that claims idle entries finds these first, in the order in which they were given back.
"""

from riverbus._native import Pending, PendingEntry

__all__ = ["DELIVERIES_MAX", "NOBODY", "PENDING_COST", "Pending", "PendingEntry", "new_pending"]

NOBODY = 2**32 - 1  # the consumer's number of an entry that XNACK gave back
DELIVERIES_MAX = 2**63 - 1  # more are not counted
PENDING_COST = 40  # memory of an entry
BLOCK_ENTRIES = 512  # so few that each snapshot may copy a whole block


def new_pending() -> Pending:
    return Pending(BLOCK_ENTRIES)
