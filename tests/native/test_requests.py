"""The loops over a request's arguments take exactly what is canonical and complete, and stop before all else."""

from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import Ids, resp_bulks, resp_commands
from tests.wire.redis.slow_reader import encode

ARGS = st.lists(st.binary(max_size=12) | st.sampled_from([b"\r\n", b"$1\r\n", b"*1\r\n"]), min_size=1, max_size=5)
SIZES = st.integers(0, 60) | st.sampled_from([2**32, 2**63, 2**64 - 1])
ODD = [b"*0\r\n", b"*01\r\n$1\r\nx\r\n", b"*1\r\n$01\r\nx\r\n", b"*1\r\n$-1\r\n", b"*1\r\n$1\r\nxy\r\n", b"PING\r\n"]
ODD += [b"*1\r\n$%d\r\nx\r\n" % (2**64 + 1), b"*%d\r\n$1\r\nx\r\n" % (2**64 + 1), b"*%d\r\n$1\r\nx\r\n" % 2**63]


@given(st.binary(max_size=5), st.lists(ARGS, max_size=6), st.sampled_from(ODD), SIZES, SIZES, st.integers(0, 12))
def test_commands_are_taken_while_they_fit_the_bounds(
    before: bytes, commands: list[list[bytes]], odd: bytes, window_bytes: int, enough: int, bulk_max: int
) -> None:
    expected: list[list[bytes]] = []
    for args in commands:
        size = sum(len(encode(each)) for each in (*expected, args))
        if size > window_bytes or sum(map(len, expected)) >= enough or max(map(len, args)) > bulk_max:
            break
        expected.append(args)
    data = before + b"".join(map(encode, commands)) + odd + encode([b"PING"])
    end = len(before) + sum(len(encode(args)) for args in expected)
    assert resp_commands(data, len(before), window_bytes, enough, bulk_max) == (expected, end)


@given(ARGS, SIZES, st.data())
def test_bulk_strings_are_taken_while_they_are_complete(args: list[bytes], count: int, draw: st.DataObject) -> None:
    whole = encode(args)
    data = whole[: draw.draw(st.integers(4, len(whole)))]
    expected = [arg for at, arg in enumerate(args[:count], 1) if len(encode(args[:at])) <= len(data)]
    assert resp_bulks(data, 4, count, 12) == (expected, len(encode(expected)))


@given(st.binary(max_size=40), SIZES, SIZES, SIZES)
def test_no_bytes_and_no_numbers_make_them_panic(data: bytes, at: int, first: int, second: int) -> None:
    assert at <= resp_bulks(data, at, first, second)[1] <= max(at, len(data))
    assert at <= resp_commands(data, at, first, second, first)[1] <= max(at, len(data))


@given(st.from_regex(rb"[0-9]{0,22}-?[0-9]{0,22}[ x]?", fullmatch=True) | st.just(b"%d-%d" % (2**64 - 1, 2**64 - 1)))
def test_only_whole_ids_of_64_bits_are_parsed(id_: bytes) -> None:
    parts = re.fullmatch(rb"(0|[1-9][0-9]*)-(0|[1-9][0-9]*)", id_)
    assert (Ids.parse([b"1-1", id_]) is not None) == (parts is not None and max(map(int, parts.groups())) < 2**64)
