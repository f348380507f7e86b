"""A reply has the same bytes however it is cut into chunks."""

from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from riverbus.commands import Pairs
from riverbus.core.sessions import long_replies
from riverbus.messages import PUBLISH, Entries, EntryRun, MessageId
from tests.core.fakes import RESP2, RESP3

STRINGS = st.binary(max_size=30)
RUNS = st.lists(STRINGS, min_size=1).map(lambda bodies: EntryRun(MessageId(1, 8), PUBLISH, bodies))
REPLIES = st.recursive(
    st.none() | st.integers(0, 99) | STRINGS | st.lists(RUNS).map(lambda runs: Entries(tuple(runs))),
    lambda inner: st.lists(inner) | st.dictionaries(STRINGS, inner) | inner.map(lambda it: Pairs(((b"key", it),))),
    max_leaves=20,
)


@given(REPLIES, st.sampled_from([RESP2, RESP3]), st.integers(1, 100))
def test_chunks_add_up_to_the_whole_reply(reply, encoder, chunk_bytes):
    expected, made = encoder.encode(reply), []

    def encode():
        made.append((yield from long_replies.StreamingEncoder(encoder, 0, lambda _: None).encode(reply)))

    with patch.object(long_replies, "CHUNK_BYTES", chunk_bytes):
        list(encode())
    assert made[0].data == expected
