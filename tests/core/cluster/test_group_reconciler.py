"""The safety rules for bringing a Raft group in line with the membership."""

from unittest.mock import Mock

import pytest

from riverbus.core.cluster.group_reconciler import GroupReconciler
from riverbus.core.consensus.members import Electorate, Members
from riverbus.messages import NotAccepted

MEMBERS = Members.founding(1, (1, 2, 3))


@pytest.mark.parametrize(("error", "proposals"), [(None, 1), (NotAccepted("no quorum"), 0)])
def test_a_leader_changes_its_group_only_after_a_read_index_has_confirmed_the_membership(error, proposals):
    status = {"node": 1, "term": 7, "last": 9, "voters": [1, 2], "learners": [], "voters_outgoing": [], "progress": {}}
    status |= {"has_committed_in_term": True, "has_pending_conf": False, "transferee": None}
    raft, await_read_index = Mock(status=lambda: status), Mock()
    shard = Mock(number=0, replica=Mock(raft=raft, electorate=Electorate(((1, 2),)), relied_on={1, 2}))
    GroupReconciler(MEMBERS, [shard], Mock(), await_read_index, is_caught_up=True).on_tick(0.0, 0, 0)
    raft.propose_conf.assert_not_called()
    _, done = await_read_index.call_args.args
    done(error)
    assert raft.propose_conf.call_count == proposals


@pytest.mark.parametrize(
    ("second_shard", "completed", "has_all"), [((1, 2, 3), 9, True), ((1, 2, 3), 8, False), ((), 9, False)]
)
def test_a_joining_node_has_all_shards_only_when_every_shard_is_on_disk(second_shard, completed, has_all):
    shards = [
        Mock(replica=Mock(is_leader=False, electorate=Electorate((voters,)), relied_on=set()))
        for voters in ((1, 2, 3), second_shard)
    ]
    reconciler = GroupReconciler(MEMBERS, shards, Mock(), Mock(), is_caught_up=False)
    for second in range(5):
        reconciler.on_tick(second, 9, completed)
    assert reconciler.has_all_shards == has_all
