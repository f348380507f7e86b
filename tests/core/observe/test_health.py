"""Why a node can't serve, in the words of operators."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from riverbus.core.consensus.members import Electorate, Members
from riverbus.core.consensus.reachability import leader_fault
from riverbus.core.consensus.shard import Settings
from riverbus.core.model.membership import NodeFacts, peer_of
from riverbus.core.model.rules import Rules
from riverbus.core.observe.health import unready_reasons
from tests.core.delivery.links import FakeLinks


def shard_of(*halves: tuple[int, ...], leader: int) -> Any:
    """A shard with these voters, of which this node has all entries."""
    replica = SimpleNamespace(
        electorate=Electorate(halves),
        leader=leader,
        is_leader=False,
        has_committed_in_term=True,
        applied_index=1,
        prefetcher=SimpleNamespace(halt=""),
        raft=SimpleNamespace(status=lambda: {"commit": 1}),
    )
    idle = SimpleNamespace(is_under_way=False, is_behind=False)
    return SimpleNamespace(number=0, replica=replica, install=idle, recovery=idle)


def reasons(members: Members, links: FakeLinks, *shards: Any) -> list[str]:
    settings = Settings(members=members, shards=1, rules=Rules(), origin=1, seed=1)
    return unready_reasons(settings, shards, links, None)


def test_a_node_with_its_second_disk_is_named_as_operators_know_it() -> None:
    again = peer_of(3, 1)
    membership = Members.founding(1, (1, 2, 3)).membership.replace(3).enter(3, f"{99:032x}", NodeFacts())
    members, links, shard = Members(1, membership), FakeLinks(), shard_of((1, 2, again), leader=again)
    assert reasons(members, links, shard)[0] == "no majority: nodes [2, 3.1] are unreachable"
    links.up.add(2)
    assert "no link to node 3.1, which leads" in str(leader_fault(shard.replica, members, links))


@pytest.mark.parametrize(
    ("halves", "up", "missing"),
    [
        ([(1,)], (), ""),  # nodes 2 to 5 have joined, and have no data yet
        ([(1, 2, 3)], (2,), ""),
        ([(1, 2, 3)], (4, 5), "[2, 3]"),
        ([(1, 2)], (3, 4, 5), "[2]"),
        ([(1, 2, 3), (1, 4, 5)], (2, 3), "[4, 5]"),  # while its members change, each half needs its majority
        ([()], (2, 3), ""),  # this node has no data yet itself: it goes by the membership
        ([()], (2,), "[3, 4, 5]"),
    ],
)
def test_only_who_votes_already_is_missed_for_a_majority(
    halves: list[tuple[int, ...]], up: tuple[int, ...], missing: str
) -> None:
    found = reasons(Members.founding(1, range(1, 6)), FakeLinks(*up), shard_of(*halves, leader=1))
    assert found == ([f"no majority: nodes {missing} are unreachable"] if missing else [])
