"""The loops over a run's messages give what plain Python gives, and refuse lengths that do not fit their bytes."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import Run
from riverbus.commands import Publish
from riverbus.commands.fields import encode_fields
from riverbus.core.state.entries import CODEC, DamagedEntry, UnknownEntry, encode_batch
from riverbus.messages import PUBLISH, XADD, EntryRun
from riverbus.wire.redis.encoders import Resp2Encoder

PAYLOADS = st.lists(st.binary(max_size=20), min_size=1, max_size=12)
SIZES = st.integers(0, 40) | st.sampled_from([2**32, 2**62, 2**64 - 1])


@given(PAYLOADS)
def test_a_run_gives_its_messages_back(payloads: list[bytes]) -> None:
    assert Run(b"c", PUBLISH, payloads).payloads() == payloads


@given(PAYLOADS, st.data())
def test_what_is_cut_short_is_refused(payloads: list[bytes], data: st.DataObject) -> None:
    run, fields = encode_batch(1, 1, [Publish(b"c", PUBLISH, payloads)])[24:], encode_fields(payloads * 2)
    with pytest.raises(ValueError, match="not fit"):
        CODEC.decode(run, 0, data.draw(st.integers(1, len(run) - 1)))
    with pytest.raises(ValueError, match="do not fit"):
        Resp2Encoder().encode(EntryRun((1, 0), XADD, [fields, fields[: data.draw(st.integers(0, len(fields) - 1))]]))


@given(st.binary(max_size=60), SIZES, SIZES)
def test_no_bytes_and_no_numbers_make_them_panic(data: bytes, at: int, count: int) -> None:
    with suppress(ValueError):
        Resp2Encoder().encode(EntryRun((at, count), XADD, [data]))
    with suppress(ValueError, LookupError, DamagedEntry, UnknownEntry):
        assert len(CODEC.decode(b"\1" + data, at, count)) <= count - at
