"""The benchmark of a commit's turns works."""

from __future__ import annotations

import pytest

from benchmarks import commit
from benchmarks.commit_turns import APPLIES, LOGS, OTHER, SYNCED, Progress, kind_of
from benchmarks.harness import QUICK


@pytest.mark.parametrize(
    ("after", "kind"),
    [(Progress(1, 1, 1), APPLIES), (Progress(0, 1, 1), LOGS), (Progress(0, 0, 1), SYNCED), (Progress(), OTHER)],
)
def test_a_turn_is_named_after_its_most_expensive_step(after, kind):
    assert kind_of(Progress(), after) == kind


@pytest.mark.long
def test_each_node_counts_at_most_one_applying_turn_for_an_entry():
    sample = commit.measure(3, QUICK)
    assert len(sample.counts) == 3
    for counts in sample.counts:
        assert 0 < counts.turns[APPLIES] <= counts.entries
