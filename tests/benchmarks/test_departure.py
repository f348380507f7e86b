"""A node that held members dies: nobody hears of it if their pages are back, and else of each member once."""

from __future__ import annotations

import pytest

from benchmarks.departure import run

MEMBERS = 400


@pytest.mark.variation
def test_nobody_hears_of_a_dead_node_whose_pages_are_back() -> None:
    figures = run(MEMBERS)
    assert figures["member events meanwhile"] == 0
    assert figures["member events then"] == MEMBERS / 2
