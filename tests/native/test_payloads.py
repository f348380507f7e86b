"""The loops over a run's messages give what plain Python gives, and refuse lengths that do not fit their bytes."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import split
from riverbus.commands.fields import encode_fields
from riverbus.core.state.entries import CODEC, DamagedEntry, UnknownEntry
from riverbus.messages import XADD, EntryRun
from riverbus.wire.redis.encoders import Resp2Encoder
from tests.core.state.batches import packed

PAYLOADS = st.lists(st.binary(max_size=20), min_size=1, max_size=12)
SIZES = st.integers(0, 40) | st.sampled_from([2**32, 2**62, 2**64 - 1])


@given(PAYLOADS, st.binary(max_size=9), st.binary(max_size=9), st.integers(0, 13), st.none() | st.integers(0, 13))
def test_split_gives_the_messages_that_are_asked_for(
    payloads: list[bytes], before: bytes, behind: bytes, skip: int, keep: int | None
) -> None:
    data = before + packed(payloads) + behind
    assert split(data, len(before), len(payloads), skip, keep) == payloads[skip:][:keep]


@given(PAYLOADS, st.data())
def test_what_is_cut_short_is_refused(payloads: list[bytes], data: st.DataObject) -> None:
    run, fields = packed(payloads), encode_fields(payloads * 2)
    with pytest.raises(ValueError, match="do not fit"):
        split(run[: data.draw(st.integers(0, len(run) - 1))], 0, len(payloads))
    with pytest.raises(ValueError, match="do not fit"):
        Resp2Encoder().encode(EntryRun((1, 0), XADD, [fields, fields[: data.draw(st.integers(0, len(fields) - 1))]]))


@given(st.binary(max_size=60), SIZES, SIZES, SIZES, SIZES)
def test_no_bytes_and_no_numbers_make_them_panic(data: bytes, at: int, count: int, skip: int, keep: int) -> None:
    with suppress(ValueError):
        assert sum(map(len, split(data, at, count, skip, keep))) <= len(data)
    with suppress(ValueError):
        Resp2Encoder().encode(EntryRun((at, count), XADD, [data]))
    with suppress(ValueError, LookupError, DamagedEntry, UnknownEntry):
        assert len(CODEC.decode(b"\1" + data, at, count)) <= count - at
