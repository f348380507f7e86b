"""`Ids` is what a tuple of ids is: in Python, and in the log."""

import re

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import Ids
from riverbus.messages import MessageId

NUMBERS = st.builds(lambda bits, less: max(0, min(2**bits - less, 2**64 - 1)), st.integers(0, 64), st.integers(0, 2))
IDS = st.lists(st.builds(MessageId, NUMBERS, NUMBERS), max_size=40).map(tuple)


@given(IDS, st.slices(40))
def test_it_stands_for_a_tuple(plain: tuple[MessageId, ...], some: slice) -> None:
    ids = Ids.parse([each.to_bytes() for each in plain])
    assert ids is not None
    assert (tuple(ids), hash(ids), repr(ids), tuple(ids[some])) == (plain, hash(plain), repr(plain), plain[some])
    assert tuple(ids[at] for at in range(-len(ids), len(ids))) == plain * 2
    for beyond in (len(ids), -len(ids) - 1):
        with pytest.raises(IndexError):
            ids[beyond]
    assert ids.packed() == msgspec.msgpack.encode(plain)
    assert Ids.unpack(ids.packed()) == ids


@given(IDS, st.integers(0, 20), st.binary(max_size=6), st.integers(0, 3))
def test_damaged_bytes_are_judged_as_msgspec_does(plain: tuple[MessageId, ...], at: int, junk: bytes, cut: int) -> None:
    packed = msgspec.msgpack.encode(plain)
    packed = packed[:at] + junk + packed[at + cut :]
    if (ids := Ids.unpack(packed)) is not None:
        assert tuple(ids) == msgspec.msgpack.decode(packed, type=tuple[MessageId, ...])
    assert Ids.unpack(b"\xdd\xff\xff\xff\xff" + packed) is None


@given(st.from_regex(rb"[0-9]{0,22}-?[0-9]{0,22}[ x]?", fullmatch=True) | st.just(b"%d-%d" % (2**64 - 1, 2**64 - 1)))
def test_only_whole_ids_of_64_bits_are_parsed(id_: bytes) -> None:
    parts = re.fullmatch(rb"(0|[1-9][0-9]*)-(0|[1-9][0-9]*)", id_)
    assert (Ids.parse([b"1-1", id_]) is not None) == (parts is not None and max(map(int, parts.groups())) < 2**64)
