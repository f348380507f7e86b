"""Which node leads a shard when all is well."""

from __future__ import annotations

import pytest

from riverbus.core.consensus.members import Members
from riverbus.core.model.membership import Membership

PINNED = Members.founding(1, (1, 2, 3)).membership.pin(0, 3)


@pytest.mark.parametrize(
    ("membership", "leader"),
    [
        (PINNED, 3),
        (PINNED.drain(3, True), 1),
        (PINNED.leave(3), 1),
        (PINNED.turn(3, "learner"), 1),
        (PINNED.drain(3, True).drain(3, False), 3),
        (PINNED.pin(0, None), 1),
    ],
)
def test_who_was_given_a_shard_leads_it_while_it_may_lead(membership: Membership, leader: int) -> None:
    assert Members(1, membership).preferred_leader(0) == leader
