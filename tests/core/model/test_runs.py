from itertools import chain
from random import Random

import pytest

from riverbus.core.model.runs import NumberRuns, runs_of


def test_numbers_are_split_at_their_gaps():
    assert runs_of([0, 1, 2, 5, 7, 8]) == [range(3), range(5, 6), range(7, 9)]
    assert runs_of([]) == []


@pytest.mark.parametrize("seed", range(20))
def test_runs_behave_like_a_set(seed):
    random, runs, model, stop = Random(seed), NumberRuns(), set(), 0
    for _ in range(500):
        start = stop + random.choice([0, 0, 1, 5])
        stop = start + random.randint(1, 9)
        runs.add(range(start, stop))
        model.update(range(start, stop))
        removed = runs_of(sorted(random.sample(sorted(model), min(len(model), random.choice([0, 1, 3, 15])))))
        for run in removed:
            runs.remove(run)
        model.difference_update(chain(*removed))
        assert (runs.first() if runs else None) == min(model, default=None)
