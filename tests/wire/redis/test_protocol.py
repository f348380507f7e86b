"""A client that waits for each reply sends chunks that resemble each other: what was learned of one serves the next.

It must never make a difference: each chunk gives what a connection without a past makes of it.
"""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from riverbus.commands import Command, Publish, Traced
from riverbus.limits import PUBLISH_RUN_BYTES_MAX
from riverbus.wire.redis.protocol import RedisProtocol
from riverbus.wire.redis.table import parse
from tests.wire.redis.fuzz_reader import check_runs
from tests.wire.redis.slow_reader import encode

PAYLOADS = st.one_of(
    st.sampled_from([b"", b"\r\n", b"5\r\nhello", b"x" * 100, b"*1\r\n$4\r\nPING\r\n", b"y" * 5000]),
    st.binary(max_size=20),
)
PUBLISHES = st.builds(
    lambda name, channel, payload: encode([name, channel, payload]),
    st.sampled_from([b"PUBLISH", b"publish", b"SPUBLISH", b"BUS.PUBLISH"]),
    st.sampled_from([b"a", b"b", b"$1"]),
    PAYLOADS,
)
XADDS = st.builds(
    lambda key, options, fields: encode([b"XADD", key, *options.split(), *fields]),
    st.sampled_from([b"a", b"a", b"b", b"__riverbus__:a", b"k" * 16_385]),
    st.shared(st.sampled_from([b"*", b"MAXLEN ~ 5 *", b"MAXLEN 5 7-*", b"IDMPAUTO * *", b"NOMKSTREAM MINID 1 *"])),
    st.lists(PAYLOADS | st.just(b"*"), max_size=4) | st.just([b"f", b"v"]) | st.just([b"f"] * 258),
)
DAMAGED = st.builds(
    lambda chunk, at, byte: chunk[: at % len(chunk)] + bytes([byte]) + chunk[at % len(chunk) + 1 :],
    PUBLISHES | XADDS,
    st.integers(min_value=0),
    st.integers(0, 255),
)
CUT = st.builds(lambda chunk, at: chunk[: at % len(chunk)], PUBLISHES, st.integers(min_value=0))
TWO = st.builds(lambda a, b: a + b, PUBLISHES, st.one_of(PUBLISHES, CUT))


@given(st.lists(st.one_of(PUBLISHES, PUBLISHES, PUBLISHES, XADDS), max_size=6), st.one_of(PUBLISHES, DAMAGED, CUT, TWO))
def test_a_chunk_means_the_same_behind_others(before: list[bytes], chunk: bytes) -> None:
    experienced = RedisProtocol(authenticated=True)
    for one in before:
        commands = experienced.receive_data(one)
        assert commands == RedisProtocol(authenticated=True).receive_data(one)
    fresh = RedisProtocol(authenticated=True)
    assert experienced.receive_data(chunk) == fresh.receive_data(chunk)
    assert experienced.held_bytes == fresh.held_bytes


@given(st.lists(XADDS, max_size=8), st.lists(XADDS | DAMAGED | PUBLISHES, max_size=4))
def test_xadds_with_other_fields_mean_the_same_behind_others(before: list[bytes], commands: list[bytes]) -> None:
    experienced = RedisProtocol(authenticated=True)
    for chunk in (*before, b"".join(commands)):
        assert experienced.receive_data(chunk) == RedisProtocol(authenticated=True).receive_data(chunk)


HEADS = st.sampled_from(
    [
        [b"PUBLISH", b"a"],
        [b"BUS.PUBLISH", b"a"],
        [b"BUS.PUBLISH", b"a", b"x", b"KEY"],  # its last argument is no payload
        [b"SPUBLISH", b"c" * 600],
        [b"XADD", b"a", b"*", b"f"],
        [b"XADD", b"a", b"*", b"", b"\r\n", b"f"],
        [b"XADD", b"a", b"*", b"f", b"v"],  # a field without a value
        [b"XADD", b"a", b"MAXLEN", b"5", b"*", b"f"],
        [b"XADD", b"b", b"MAXLEN", b"5", b"*", b"f", b"v", b"g"],
        [b"XADD", b"a", b"MAXLEN", b"6", b"*", b"f"],
    ]
)
SIZES = st.sampled_from([0, 1, 100, 4096, 4097, PUBLISH_RUN_BYTES_MAX - 13, PUBLISH_RUN_BYTES_MAX + 1])
BURSTS = st.tuples(HEADS, st.lists(SIZES, min_size=1, max_size=4), st.sampled_from([1, 1, 2, 1100]))


@given(st.lists(st.lists(BURSTS, min_size=1, max_size=3), max_size=5))
def test_runs_say_what_their_commands_say_alone(chunks: list[list[tuple[list[bytes], list[int], int]]]) -> None:
    protocol = RedisProtocol(authenticated=True)
    for bursts in chunks:
        commands = [
            [*head, b"x" * size] for head, sizes, times in bursts for size in sizes * (times if sum(sizes) < 999 else 1)
        ]
        parsed = protocol.receive_data(b"".join(map(encode, commands)))
        while protocol.has_more:
            parsed += protocol.receive_data(b"")
        check_runs(parsed)
        singles: list[Command] = []
        for command in parsed:
            singles += (
                [command._replace(payloads=[each]) for each in command.payloads]
                if type(command) is Publish
                else [command]
            )
        assert singles == list(map(parse, commands))


def test_a_monitor_sees_publishes_that_are_like_earlier_ones() -> None:
    protocol, command = RedisProtocol(authenticated=True), [b"PUBLISH", b"c", b"x"]
    protocol.receive_data(encode(command) * 50)
    protocol.is_traced = True
    assert protocol.receive_data(encode(command) * 50) == [Traced(command, Publish(b"c", 0, [b"x"]))] * 50


def test_a_lone_publish_is_read_as_the_one_before() -> None:
    protocol = RedisProtocol(authenticated=True)
    for payload in (b"one", b"two", b"three", b"", b"x" * 70_000):
        assert protocol.receive_data(encode([b"PUBLISH", b"c", payload])) == [Publish(b"c", 0, [payload])]


READS = st.builds(
    lambda consumer, count: [b"XREADGROUP", b"GROUP", b"g", consumer, b"COUNT", count, b"STREAMS", b"s", b">"],
    st.sampled_from([b"ann", b"bob", b"x" * 600]),
    st.sampled_from([b"1", b"2", b"x"]),
)


@given(st.lists(st.tuples(READS | st.just([b"XACK", b"s", b"g", b"1-1"]), st.booleans()), max_size=12))
def test_a_read_that_comes_again_means_the_same(commands: list[tuple[list[bytes], bool]]) -> None:
    protocol = RedisProtocol(authenticated=True)
    for args, is_traced in commands:
        fresh = RedisProtocol(authenticated=True)
        protocol.is_traced = fresh.is_traced = is_traced
        assert protocol.receive_data(encode(args)) == fresh.receive_data(encode(args))


def test_publishes_to_one_channel_are_one_command_however_they_are_written() -> None:
    narrow, wide = [b"XADD", b"s", b"*", b"f", b"v"], [b"xadd", b"s", b"*", b"f", b"v", b"g", b"w"]
    data = encode(narrow) * 2 + b" ".join(wide) + b"\r\n" + encode(narrow) + encode(wide) * 2
    (publish,) = RedisProtocol(authenticated=True).receive_data(data)
    assert publish.payloads == [parse(args).payloads[0] for args in (narrow, narrow, wide, narrow, wide, wide)]
