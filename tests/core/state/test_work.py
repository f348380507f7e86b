"""The work of a write is estimated from the stored data that it copies."""

import pytest

from riverbus.commands import ListPush, XAdd, XGroupCreate, XReadGroup, ZAdd
from riverbus.commands.fields import encode_fields
from riverbus.core.state.keys.estimate import Estimate
from riverbus.limits import COPIED_BYTES_OF_WRITE
from riverbus.messages import ID_MIN
from riverbus.wire.redis.table import command_of
from tests.core.fakes import words_of


def test_a_consumer_of_new_entries_is_charged_for_those_that_are_there(shard):
    shard.do(XGroupCreate(b"s", b"g", ID_MIN, mkstream=True))
    shard.do(XAdd(b"s", encode_fields([b"f", bytes(2 * COPIED_BYTES_OF_WRITE)]), None))
    estimate = Estimate(lambda _: shard.machine.keyspace, is_cautious=True)
    estimate.add([XReadGroup(b"g", b"c", (b"s",), (None,), 100)])
    assert estimate.stored_work == 2


@pytest.mark.parametrize("line", ["LREM l 0 x", "LINSERT l BEFORE x y", "LTRIM l 0 5000", "ZREMRANGEBYRANK z 0 5000"])
def test_a_replica_that_catches_up_counts_the_stored_data_that_an_entry_has_visited(shard, line):
    elements = tuple(b"%d" % number for number in range(10_000))
    shard.do(ListPush(b"l", elements, "rpush"))
    shard.do(ZAdd(b"z", tuple((1.0, each) for each in elements), 0, "zadd"))
    shard.do(command := command_of(words_of(line)))
    assert shard.applied.work > 30, command
