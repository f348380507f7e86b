"""How many more voters may fail."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from riverbus.core.consensus.members import Electorate, Members
from riverbus.core.consensus.reachability import margin


@pytest.mark.parametrize(
    ("electorates", "in_reach", "expected"),
    [
        ([Electorate(((1, 2, 3),))], {2, 3}, 2),
        ([Electorate(((1, 2, 3),), (4, 5))], {2, 4, 5}, 1),
        ([Electorate(((1, 2, 3, 4, 5),))], {2, 4, 5}, 2),
        ([Electorate(((1, 2, 3, 4, 5), (1, 2, 3)))], {2, 4, 5}, 1),
        ([Electorate(((1, 2, 3, 4, 5),)), Electorate(((1, 2, 3),), (4, 5))], {4, 5}, 0),
        ([Electorate(((),))], {2}, 1),
    ],
    ids=["three", "learners", "five", "joint", "the worst shard", "no data yet"],
)
def test_only_voters_make_the_margin(electorates: list[Electorate], in_reach: set[int], expected: int) -> None:
    replicas: list[Any] = [SimpleNamespace(electorate=each) for each in electorates]
    links: Any = SimpleNamespace(is_up=in_reach.__contains__)
    assert margin(replicas, Members.founding(1, (1, 2, 3)), links) == expected
