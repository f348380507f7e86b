"""The work of a write is estimated from the stored data that it copies."""

from riverbus.commands import XAdd, XGroupCreate, XReadGroup
from riverbus.commands.fields import encode_fields
from riverbus.core.state.keys.estimate import Estimate
from riverbus.limits import COPIED_BYTES_OF_WRITE
from riverbus.messages import ID_MIN


def test_a_consumer_of_new_entries_is_charged_for_those_that_are_there(shard):
    shard.do(XGroupCreate(b"s", b"g", ID_MIN, mkstream=True))
    shard.do(XAdd(b"s", encode_fields([b"f", bytes(2 * COPIED_BYTES_OF_WRITE)]), None))
    estimate = Estimate(lambda _: shard.machine.keyspace, is_cautious=True)
    estimate.add([XReadGroup(b"g", b"c", (b"s",), (None,), 100)])
    assert estimate.stored_work == 2
