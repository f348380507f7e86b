"""Which nodes form a quorum, which membership is in force, and which node leads a shard when all is well."""

from __future__ import annotations

import msgspec
import pytest

from riverbus.core.consensus.members import Electorate, Members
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


@pytest.mark.parametrize(
    ("halves", "peers", "is_quorum", "blocks_elections"),
    [
        (((1, 2, 3),), {1, 2}, True, True),
        (((1, 2, 3),), {1, 9}, False, False),
        (((1, 2, 3, 4),), {1, 2}, False, False),
        (((1, 2, 3), (3, 4, 5)), {1, 2, 3}, False, True),
        (((1, 2, 3), (3, 4, 5)), {1, 3, 4}, True, True),
    ],
)
def test_a_quorum_is_a_majority_of_the_voters_in_each_half(halves, peers, is_quorum, blocks_elections) -> None:
    electorate = Electorate(halves, learners=(9,))
    assert electorate.is_majority(peers) == is_quorum
    assert electorate.held(dict.fromkeys(peers, 10)) == (10 if is_quorum else 0)
    assert electorate.is_blocked_by(peers) == blocks_elections


def test_a_node_never_returns_to_an_older_membership() -> None:
    newer = msgspec.structs.replace(PINNED, version=PINNED.version + 1)
    members = Members(1, newer)
    assert not members.follow(PINNED)
    assert members.membership is newer
