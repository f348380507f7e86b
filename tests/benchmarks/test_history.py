"""The benchmark of history loads, kills and reads all three servers."""

import pytest

from benchmarks import history
from benchmarks.harness import QUICK
from tests.benchmarks.test_quick import missing


@pytest.mark.variation
@pytest.mark.needs("cc", "redis-server")
def test_every_row_is_measured():
    *compared, late = history.measure(QUICK, 1000)
    assert late.ours is not None
    for row in compared:
        assert row.ratio or any(text in row.error for text in missing("nats-server")), row.error


def test_the_loads_are_a_tenth_and_all_of_the_stated_size():
    counts = [sum(len(some) for batch in history._batches(2000, n) for _, some in batch) for n in history.BURSTS]
    sizes = [count * history.PAYLOAD_BYTES * history.STREAMS // 2000 for count in counts]
    assert (sizes[0], sum(sizes)) == (10**9, 10**10)
