"""A commit index reaches the disk on demand, though nothing else is written."""

import pytest

from riverbus import limits


@pytest.mark.parametrize("is_disk_working", [True, False])
def test_persisting_the_commit_indexes_forces_a_batch_and_waits_for_it(make_node, is_disk_working):
    node, outcomes = make_node(), []
    node.settle()
    batches = node.engine.batches
    before = batches.flushed
    batches.flush()
    assert batches.flushed == before

    batches.persist_commit_indexes(outcomes.append)
    batches.flush()
    assert batches.flushed == before + 1
    node.now += limits.LOG_SYNC_POLL_S
    node.fire_timers()
    assert not outcomes

    if is_disk_working:
        node.sync_log()
    node.now += limits.LOG_SYNC_POLL_S if is_disk_working else limits.LOG_SYNC_WAIT_S
    node.fire_timers()
    assert outcomes == [is_disk_working]
