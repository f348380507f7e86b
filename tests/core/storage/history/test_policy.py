"""What the choice of compactions costs over many flushes."""

from __future__ import annotations

from math import inf
from random import Random

import pytest

from riverbus.core.storage.history.compactor import Size, layers_to_merge, segment_to_shrink, segments_to_merge
from riverbus.limits import LAYERS_MAX, SEGMENTS_MAX


@pytest.mark.parametrize(
    ("choose", "flushes", "share", "trees_max", "rewrites_max"),
    [
        (segments_to_merge, 300, 1 / 8, SEGMENTS_MAX, 1.5),
        (segments_to_merge, 5000, 1 / 8, SEGMENTS_MAX, 3.5),
        (layers_to_merge, 300, 1, LAYERS_MAX, 7),
    ],
)
def test_trees_stay_few_and_are_seldom_rewritten(choose, flushes, share, trees_max, rewrites_max):
    dice, sizes, written = Random(1), [], 0
    for _ in range(flushes):
        sizes.append(dice.randint(500, 1500))
        room = max(share * sum(sizes), 32_000)
        if chosen := choose([Size(size, size) for size in sizes], room):
            sizes[chosen] = [merged := sum(sizes[chosen])]
            written += merged
            assert merged <= room
        assert len(sizes) <= trees_max
    assert written / sum(sizes) <= rewrites_max


def test_the_emptiest_segment_that_fits_is_shrunk():
    segments = [Size(100, inf), Size(1000, 200), Size(100, 50), Size(100, 100)]
    assert [segment_to_shrink(segments, room, 1 / 4) for room in (500, 100, 0)] == [slice(1, 2), slice(2, 3), None]
    assert segment_to_shrink(segments, 500, 3 / 4) is None
    assert segment_to_shrink([*segments, Size(1, 0)], 0, 3 / 4) == slice(4, 5)
