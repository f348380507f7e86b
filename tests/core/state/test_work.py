"""The quick estimate of a consumer's usual read is what the general ones add up to."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from riverbus.commands import Del, SetString, Trim, XAck, XAdd, XGroupCreate, XGroupSetId, XReadGroup, XTrim
from riverbus.core.state.operations import Noun
from riverbus.limits import COPIED_BYTES_OF_WRITE
from riverbus.messages import ID_MIN, MessageId
from tests.core.state.shard import START_MS, Shard, body

READS = st.builds(
    XReadGroup,
    group=st.sampled_from([b"g", b"g", b"none"]),
    consumer=st.just(b"c"),
    keys=st.just((b"s",)),
    after=st.sampled_from([(None,), (None,), (None,), (ID_MIN,)]),
    limit=st.sampled_from([None, 1, 2, 100]),
    block_ms=st.none(),
    no_ack=st.booleans(),
    claim_ms=st.sampled_from([None, None, None, 0]),
)
ADDS = st.sampled_from([XAdd(b"s", body(bytes(size)), None) for size in (1, 3000, 20_000)])
OTHERS = st.sampled_from(
    [
        XGroupSetId(b"s", b"g", ID_MIN),
        XAck(b"s", b"g", (MessageId(START_MS, 0), MessageId(START_MS, 1))),
        XTrim(b"s", Trim(maxlen=0)),
        Del((b"s",)),
        SetString(b"s", bytes(9000)),
    ]
)


@given(st.lists(ADDS | READS | OTHERS, max_size=12), READS)
def test_the_work_of_a_usual_read_is_that_of_any_read(before: list[Noun], read: XReadGroup) -> None:
    shard = Shard()
    machine = shard.machine
    for noun in (XGroupCreate(b"s", b"g", ID_MIN, mkstream=True), *before):
        shard.do(noun)
        if (work := machine.read_work(read)) is not None:
            assert work == machine.copied_bytes(read, b"s") // COPIED_BYTES_OF_WRITE
            assert (machine.field_counts(read, b"s"), machine.group_work(read, b"s", 0)) == ([], 0)


def test_a_consumer_of_new_entries_gets_the_quick_estimate(shard: Shard) -> None:
    shard.do(XGroupCreate(b"s", b"g", ID_MIN, mkstream=True))
    shard.do(XAdd(b"s", body(bytes(2 * COPIED_BYTES_OF_WRITE)), None))
    assert shard.machine.read_work(XReadGroup(b"g", b"c", (b"s",), (None,), 100)) == 2
