"""What a node concludes from the flush times that the others report."""

from types import SimpleNamespace

import pytest

from riverbus.core.consensus.latencies import Latencies
from riverbus.messages.peer import FlushTime


@pytest.mark.parametrize(
    ("in_reach", "slow", "flush_s", "are_most_slow"),
    [({2, 3}, {3}, 0.0, False), ({3}, {3}, 2.0, False), ({2, 3}, {2, 3}, 2.0, True)],
)
def test_one_slow_disk_is_never_taken_for_most_disks(in_reach, slow, flush_s, are_most_slow):
    links = SimpleNamespace(is_up=lambda node: node in in_reach)
    latencies = Latencies(SimpleNamespace(node=1, voters=[1, 2, 3]), links, links)
    for node in slow:
        latencies.on_flush_time(node, FlushTime(2000))
    latencies.on_tick(now=0.0, own_flush_s=0.0)
    assert (latencies.flush_s, latencies.are_most_disks_slow) == (flush_s, are_most_slow)
