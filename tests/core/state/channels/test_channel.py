"""One channel: chunks, the head that moves through them, and what a snapshot's copy shares."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import Channel, Run, summarize
from riverbus.core.model.rules import ChannelRule
from riverbus.core.state.channels.channel import check_invariants
from riverbus.core.state.channels.history import pieces_from, read_range
from riverbus.core.state.channels.windows import Window
from riverbus.messages import ID_MAX, SEQ_MAX, MessageId
from tests.core.state.batches import packed

# Nodes of two releases compare the memory that they count, so these never change.
CHUNK_BYTES, CHUNK_FEW, CHUNK_FEW_BYTES, LARGE_LENGTH, CHUNK_LARGE_BYTES = 2048, 4, 16_384, 32_768, 8192
WINDOW = Window(ChannelRule(), 0)


def empty_channel() -> Channel:
    return Channel(0, b"c", WINDOW, WINDOW, 0, (0, 0))


def append(channel: Channel, ms: int, payloads: list[bytes], kind: int = 0) -> int:
    run = Run(b"c", kind, payloads)
    return channel.append((ms, 0), kind, run.count, run.body_bytes, packed(payloads))


def sealed(channel: Channel) -> list[bytes]:
    return [chunk for chunk in channel.chunks or () if chunk is not None]


def test_a_large_run_is_a_chunk_of_its_own_without_a_trailer() -> None:
    channel = empty_channel()
    append(channel, 1, [b"x" * 100] * 256)
    [chunk] = sealed(channel)
    assert channel.tail == b""
    assert chunk.endswith(b"x" * 100)
    assert summarize(chunk) == ((1, 255), 256, 25_600)


def test_small_messages_are_gathered() -> None:
    channel = empty_channel()
    for ms in range(1, 200):
        append(channel, ms, [b"x" * 100])
    assert all(CHUNK_BYTES <= len(chunk) < CHUNK_BYTES + 200 for chunk in sealed(channel))
    check_invariants(channel)


def test_messages_of_some_kilobytes_share_chunks_too() -> None:
    channel = empty_channel()
    for ms in range(1, 50):
        append(channel, ms, [b"x" * 3000])
    assert all(len(chunk) < CHUNK_FEW_BYTES + 3100 for chunk in sealed(channel))
    assert all(summarize(chunk)[1] >= CHUNK_FEW for chunk in sealed(channel))


def test_a_long_channel_has_larger_chunks() -> None:
    channel = empty_channel()
    for ms in range(1, LARGE_LENGTH + 1000):
        append(channel, ms, [b"x"])
    assert len(sealed(channel)[-1]) >= CHUNK_LARGE_BYTES
    check_invariants(channel)


def test_memory_given_back_is_what_was_taken() -> None:
    chance = random.Random(3)
    channel = empty_channel()
    before = held = channel.memory()
    for ms in range(1, 400):
        held += append(channel, ms, [b"x" * chance.choice([0, 1, 90, 5000])] * chance.choice([1, 1, 30]))
        if chance.random() < 0.5:
            held -= channel.drop_messages(chance.randint(0, channel.length), [])
        if chance.random() < 0.3:
            held -= channel.drop_bytes(chance.randint(0, channel.retained_bytes), [])
        if chance.random() < 0.1:
            held -= channel.drop_older(ms - chance.randint(0, 5), [], 100)
        assert held == channel.memory()
        check_invariants(channel)
    assert held - channel.drop_all([]) == before


def test_dropping_by_bytes_stops_at_the_first_message_that_makes_room() -> None:
    channel = empty_channel()
    append(channel, 1, [b"12345", b"", b"123", b""])
    channel.drop_bytes(5, [])
    assert (channel.length, channel.retained_bytes, channel.dropped_id) == (3, 3, MessageId(1, 0))
    channel.drop_bytes(1, [])
    assert (channel.length, channel.retained_bytes, channel.dropped_id) == (1, 0, MessageId(1, 2))


def test_dropped_chunks_are_handed_over_to_be_freed_later() -> None:
    channel = empty_channel()
    for ms in range(1, 300):
        append(channel, ms, [b"x" * 3000])
    chunks = sealed(channel)
    garbage: list[bytes | None] = []
    channel.drop_messages(280, garbage)
    assert garbage == chunks[: len(garbage)]
    assert len(garbage) == 280 // summarize(chunks[0])[1]
    assert channel.chunks is not None
    assert len(channel.chunks) < len(chunks)
    check_invariants(channel)


def test_a_frozen_copy_does_not_change_with_its_channel() -> None:
    channel = empty_channel()
    for ms in range(1, 60):
        append(channel, ms, [b"x" * 200])
    channel.drop_messages(3, [])
    frozen = channel.frozen()
    expected = frozen.length, frozen.retained_bytes, frozen.dropped_id, frozen.last_id, frozen.memory()
    for ms in range(60, 120):
        append(channel, ms, [b"y" * 200])
        channel.drop_messages(1, [])
    check_invariants(frozen)
    assert (frozen.length, frozen.retained_bytes, frozen.dropped_id, frozen.last_id, frozen.memory()) == expected


PARTS = st.integers(0, 9) | st.integers(SEQ_MAX - 9, SEQ_MAX)
FIRSTS = st.sets(st.tuples(PARTS, st.sampled_from([1, 4, SEQ_MAX - 2])), max_size=20)


@given(FIRSTS, st.integers(1, 3), st.sampled_from([0, 300, 20_000]), st.integers(0, 12), PARTS, PARTS)
def test_a_read_finds_all_retained_messages_from_its_id_on(
    firsts: set[tuple[int, int]], count: int, size: int, dropped: int, ms: int, seq: int
) -> None:
    channel, run = empty_channel(), Run(b"c", 0, [bytes(size)] * count)
    for first in sorted(firsts):
        channel.append(first, 0, count, run.body_bytes, packed(run.payloads()))
    channel.drop_messages(dropped, [])
    retained = [(first[0], first[1] + at) for first in sorted(firsts) for at in range(count)][dropped:]
    found = [MessageId(each.ms, each.seq + at) for each in pieces_from(channel, ms, seq) for at in range(each.length)]
    assert found == [id_ for id_ in retained if id_ >= (ms, seq)]
    assert channel.first_id == min(retained, default=(0, 0))


@given(st.integers(0, 400), st.binary(max_size=30), st.booleans(), st.integers(0, 6), PARTS)
def test_no_damage_makes_the_native_code_panic(at: int, junk: bytes, is_sealed: bool, count: int, ms: int) -> None:
    channel = empty_channel()
    for time_ms in range(1, 5):
        append(channel, time_ms, [b"x" * 30] * 2)
    channel.tail = channel.tail[:at] + junk + channel.tail[at + 4 :]
    if is_sealed:
        channel.chunks = [channel.tail]
    acts: list[Callable[[Channel], object]] = [
        lambda each: (read_range(each, -1, (ms, 1), ID_MAX, count, is_sealed), each.first_id, each.key()),
        lambda each: each.drop_messages(count, []),
        lambda each: each.drop_bytes(40 * count, []),
        lambda each: each.drop_older(ms, [], 9),
        lambda each: each.append((9, ms), 0, count, at, junk),
    ]
    for act in acts:
        with suppress(ValueError):
            act(channel.frozen())


def test_a_tail_that_grows_in_place_has_the_same_bytes_and_its_readers_keep_theirs() -> None:
    """Only a channel that retains much appends in place. This one swells and shrinks."""
    dice, channel, payloads = random.Random(5), empty_channel(), []
    copies: list[tuple[Channel, list[bytes]]] = []
    held = channel.memory()
    for ms in range(1, 6000):
        payloads.append(dice.randbytes(dice.choice([0, 1, 100, 100, 100, 700, 2500])))
        before, length = channel.tail, len(channel.tail)
        held += append(channel, ms, payloads[-1:])
        assert (channel.tail or sealed(channel)[-1]).startswith(before)
        assert len(before) == length
        if not ms % 600:
            copies.append((channel.frozen(), payloads[-channel.length :]))
            held -= channel.drop_messages(channel.length - dice.choice([0, 1, 30, 400]), [])
    assert held == channel.memory()
    for copy, expected in copies:
        check_invariants(copy)
        assert [each.body for each in read_range(copy, -1, (0, 0), ID_MAX, None)] == expected
