"""RESP requests: framing, limits, hostile bytes; and a comparison with a parser that is obviously right."""

from __future__ import annotations

import sys
import tracemalloc

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from riverbus.commands import Answered, Auth, Malformed, Ping, Publish, Reset, Subscribe
from riverbus.limits import (
    COMMAND_ARGS_MAX,
    COMMAND_BYTES_MAX,
    DISCARDED_ARGS_MAX,
    DISCARDED_BYTES_MAX,
    INLINE_BYTES_MAX,
    MIB,
    VALUE_BYTES_MAX,
)
from riverbus.messages import ErrorReply
from riverbus.wire.redis.protocol import ProtocolError, RedisProtocol, split_line
from tests.wire.redis import fuzz_reader as fuzz_resp
from tests.wire.redis import slow_reader as resp_reference
from tests.wire.redis.slow_reader import encode

PING = encode([b"PING"])


def receive(data: bytes, *, authenticated: bool = True) -> list[object]:
    return list(RedisProtocol(authenticated=authenticated).receive_data(data))


def error_of(data: bytes, *, authenticated: bool = True) -> str:
    """The text of the Malformed that ends `data`, alike whether it comes at once or byte by byte."""
    (*_, last) = receive(data, authenticated=authenticated)
    protocol = RedisProtocol(authenticated=authenticated)
    trickled = [command for byte in data for command in protocol.receive_data(bytes((byte,)))]
    assert trickled[-1] == last
    assert isinstance(last, Malformed)
    assert isinstance(last.reply, ErrorReply)
    return last.reply.text.removeprefix("ERR Protocol error: ")


# --- what Redis says, byte for byte (each compared by hand with redis-server 7.0.15) ----------------------------------


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"*x\r\n", "invalid multibulk length"),
        (b"*03\r\n", "invalid multibulk length"),
        (b"*+3\r\n", "invalid multibulk length"),
        (b"*\r\n", "invalid multibulk length"),
        (b"*1.5\r\n", "invalid multibulk length"),
        (b"*2147483648\r\n", "invalid multibulk length"),
        (b"*18446744073709551617\r\n", "invalid multibulk length"),
        (b"*1\r\n$18446744073709551617\r\n", "invalid bulk length"),
        (b"*1\r\n$-0\r\n", "invalid bulk length"),
        (b"*99999999999999999999999999\r\n", "invalid multibulk length"),
        (b"*1\r\n+PING\r\n", "expected '$', got '+'"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*1\r\n*1\r\n$4\r\nPING\r\n", "expected '$', got '*'"),
        (b"*2\r\n$4\r\nPING\r\n,1.5\r\n", "expected '$', got ','"),
        (b"*2\r\n$4\r\nPING\r\n_\r\n", "expected '$', got '_'"),
        (b"*1\r\n%1\r\n", "expected '$', got '%'"),
        (b"*1\r\n\r\n", "expected '$', got ' '"),
        (b"*1\r\n$x\r\n", "invalid bulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$04\r\nPING\r\n", "invalid bulk length"),
        (b"*1\r\n$\r\n", "invalid bulk length"),
        (b"*1\r\n$999999999999\r\n", "invalid bulk length"),
        (b"*" + b"1" * 70, "too big mbulk count string"),
        (b"*1\r\n$" + b"1" * 70, "too big bulk count string"),
        (b"a" * (INLINE_BYTES_MAX + 1), "too big inline request"),
        (b"PING 'a\r\n", "unbalanced quotes in request"),
        (b'PING "a"b\r\n', "unbalanced quotes in request"),
        (b"POST / HTTP/1.1\r\n", "this port speaks RESP, not HTTP"),
        (b"Host: example.com\r\n", "this port speaks RESP, not HTTP"),
        (b"*1\r\n$4\r\nPINGxx", "expected CRLF after a bulk string"),
    ],
)
def test_broken_framing_gets_redis_words(data: bytes, text: str) -> None:
    assert error_of(data) == text


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"*11\r\n", "unauthenticated multibulk length"),
        (b"*1\r\n$16385\r\n", "unauthenticated bulk length"),
    ],
)
def test_strangers_have_small_limits(data: bytes, text: str) -> None:
    assert error_of(data, authenticated=False) == text
    assert receive(data) == []


def test_limits_hold_at_the_header_before_any_body() -> None:
    assert error_of(b"*%d\r\n" % (DISCARDED_ARGS_MAX + 1)) == "invalid multibulk length"
    assert error_of(b"*1\r\n$%d\r\n" % (DISCARDED_BYTES_MAX + 1)) == "invalid bulk length"


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ([b"PUBLISH", b"c", bytes(80_000_000)], f"argument of 80000000 bytes, the limit is {VALUE_BYTES_MAX}"),
        ([b"SET", b"k", bytes(40_000_000), bytes(40_000_000), b"z" * 5000], "argument of 40000000 bytes"),
        ([b"MGET", *[b"x" * 16_000] * 5000], f"command of more than {COMMAND_BYTES_MAX} bytes"),
        ([b"DEL", *[b"k"] * 300_000], f"command of 300001 arguments, the limit is {COMMAND_ARGS_MAX}"),
        ([b"MGET", *[b"k"] * 70_000], "command of 70001 arguments, the limit for 'mget' is 65536"),
    ],
)
def test_a_command_too_large_is_thrown_away_and_refused_and_the_next_one_is_read(
    command: list[bytes], reason: str
) -> None:
    data = PING + encode(command) + PING
    protocol = RedisProtocol(authenticated=True)
    commands: list[object] = []
    for at in range(0, len(data), 999_999):
        commands += protocol.receive_data(data[at : at + 999_999])
        assert protocol.held_bytes <= COMMAND_BYTES_MAX
    first, refused, last = commands
    assert first == last == Ping(None)
    assert isinstance(refused, Answered)
    assert refused.reply.text.startswith(f"ERR {reason}")
    assert protocol.held_bytes == 0


def test_after_malformed_nothing_more_comes() -> None:
    protocol = RedisProtocol(authenticated=True)
    commands = protocol.receive_data(PING + b"*1\r\n+PING\r\n" + PING)
    assert commands == [Ping(None), Malformed(ErrorReply("ERR Protocol error: expected '$', got '+'"))]
    assert protocol.receive_data(PING) == []
    assert protocol.held_bytes == 0


def test_empty_arrays_and_lines_ask_nothing() -> None:
    assert receive(b"*0\r\n*-1\r\n*-5\r\n\r\n\n  \r\n" + PING) == [Ping(None)]


# --- inline -----------------------------------------------------------------------------------------------------------


def test_inline_commands_work_among_arrays() -> None:
    data = b"PING\r\n" + PING + b'ping "a b"\n' + b"  PUBLISH  c 'it\\'s'  \r\n"
    assert receive(data) == [Ping(None), Ping(None), Ping(b"a b"), Publish(b"c", 0, [b"it's"])]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (rb'a "b\x41\n\q\"" c', [b"a", b'bA\nq"', b"c"]),
        (rb"'a\n\'b' ''", [rb"a\n'b", b""]),
        (b'a"b c"', [b"ab c"]),
        (b"a\tb\rc\x0bd", [b"a", b"b", b"c\x0bd"]),
        (b"   ", []),
        (b"\xff\x00", [b"\xff\x00"]),
    ],
)
def test_inline_words(line: bytes, words: list[bytes]) -> None:
    assert split_line(line) == words == resp_reference._words(line)


@given(st.text(alphabet="ab\"'\\ x4\t\x0b\r", max_size=12))
def test_inline_words_as_the_reference_splits_them(text: str) -> None:
    line = text.encode()
    try:
        expected: object = resp_reference._words(line)
    except resp_reference.Refused as error:
        expected = str(error)
    try:
        words: object = split_line(line)
    except ProtocolError as error:
        words = str(error)
    assert words == expected


# --- hostile ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "data",
    [
        b"*65536\r\n",
        b"*999999999\r\n",
        b"*4294967295\r\n" * 9,
        b"*60000\r\n" * 9,
        b"%99999999\r\n",
        b"*1\r\n$16777000\r\n",
        b"*65536\r\n" + b"$0\r\n\r\n" * 9,
    ],
)
def test_a_promise_of_much_costs_nothing(data: bytes) -> None:
    protocol = RedisProtocol(authenticated=True)
    tracemalloc.start()
    protocol.receive_data(data)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 64 * 1024
    assert protocol.held_bytes <= 10 * len(data)


@pytest.mark.timeout(60)
def test_a_trickle_of_single_bytes_is_linear() -> None:
    """Were each byte to copy or scan what is held, this would be 100 GB of work."""
    large = encode([b"PUBLISH", b"c", b"\r\n" * 200_000])
    many = encode([b"SUBSCRIBE", *(b"%d" % number for number in range(20_000))])
    line = b"PING " + b"x" * 60_000 + b"\r\n"
    protocol = RedisProtocol(authenticated=True)
    commands = [command for byte in large + many + line for command in protocol.receive_data(bytes((byte,)))]
    assert [type(command) for command in commands] == [Publish, Subscribe, Ping]
    assert protocol.held_bytes == 0


def test_what_is_held_is_bounded_while_a_command_grows() -> None:
    protocol = RedisProtocol(authenticated=True)
    chunk = encode([b"x" * MIB])[4:]  # one argument
    commands = protocol.receive_data(b"*65536\r\n")
    while not commands:
        commands = protocol.receive_data(chunk)
        assert protocol.held_bytes <= COMMAND_BYTES_MAX
    assert isinstance(commands[0], Malformed)
    assert protocol.held_bytes == 0


def test_nothing_behind_a_login_is_read_before_it_is_known_how_it_ended() -> None:
    subscribe = encode([b"SUBSCRIBE", *(b"c%d" % number for number in range(20))])
    auth = encode([b"AUTH", b"secret"])
    protocol = RedisProtocol()
    assert [type(command) for command in protocol.receive_data(auth + subscribe[:-5])] == [Auth]
    assert protocol.has_more
    protocol.authenticated = True
    assert protocol.receive_data(b"") == []
    assert [type(command) for command in protocol.receive_data(subscribe[-5:])] == [Subscribe]

    protocol = RedisProtocol()
    protocol.receive_data(auth + subscribe)  # and the password was wrong
    assert [type(command) for command in protocol.receive_data(b"")] == [Malformed]


def test_a_command_that_began_before_a_reset_goes_on_with_a_strangers_limits() -> None:
    protocol = RedisProtocol(authenticated=True)
    subscribe = encode([b"SUBSCRIBE", *(b"c%d" % number for number in range(20))])
    assert [type(command) for command in protocol.receive_data(encode([b"RESET"]) + subscribe[:-5])] == [Reset]
    protocol.authenticated = False
    assert [type(command) for command in protocol.receive_data(subscribe[-5:])] == [Malformed]


# --- properties -------------------------------------------------------------------------------------------------------

arguments = st.one_of(
    st.sampled_from(
        [b"PUBLISH", b"publish", b"SPUBLISH", b"XADD", b"PING", b"SUBSCRIBE", b"ECHO", b"a", b"b", b"*", b""]
    ),
    st.binary(max_size=20),
    st.sampled_from([b"\r\n", b"\r\n*3\r\n$7\r\nPUBLISH\r\n$1\r\na\r\n$", b"$1\r\na\r\n", b"x" * 4095, b"y" * 5000]),
)
publishes = st.tuples(
    st.sampled_from([b"PUBLISH", b"publish", b"SPUBLISH"]), st.sampled_from([b"a", b"b"]), arguments
).map(list)
command_lists = st.lists(
    st.one_of(
        st.lists(arguments, min_size=1, max_size=12),
        st.lists(arguments, min_size=15, max_size=60),
        publishes,
        st.tuples(publishes, st.integers(2, 40)).map(lambda pair: [pair[0]] * pair[1]),
    ),
    max_size=30,
).map(fuzz_resp.flattened)


@pytest.mark.full
@settings(max_examples=300, deadline=None)
@given(command_lists, st.lists(st.integers(0, 20_000), max_size=6))
def test_any_commands_cut_anywhere_are_parsed_alike(commands: list[list[bytes]], cuts: list[int]) -> None:
    data = b"".join(map(encode, commands))
    parsed = fuzz_resp.received(data, cuts, authenticated=True)
    assert fuzz_resp.singles(parsed) == fuzz_resp.expected(data, authenticated=True)
    fuzz_resp.check_runs(parsed)


@pytest.mark.sampled
@pytest.mark.parametrize("head", [[b"PUBLISH", b"c"], [b"XADD", b"s", b"*", b"f"]])
@pytest.mark.parametrize("payload", [b"", b"x", b"0123456789"])
def test_any_wrong_byte_among_publishes_of_one_size_is_noticed(head: list[bytes], payload: bytes) -> None:
    whole = encode([*head, payload]) * 12
    for at in range(len(whole)):
        for wrong in (b"", b"0", b"00", b"\n"):
            data = whole[:at] + wrong + whole[at + 1 :]
            commands = fuzz_resp.received(data, [], authenticated=True)
            assert fuzz_resp.singles(commands) == fuzz_resp.expected(data, authenticated=True)


@settings(max_examples=300, deadline=None)
@given(st.binary(max_size=200), st.lists(st.integers(0, 200), max_size=4), st.booleans())
@example(b"*1\r\n$1\r\n", [], True)
@example(b"*3\r\n$7\r\nPUBLISH\r\n$1\r\na\r\n$1\r\nx", [5], False)
def test_any_bytes_give_what_the_reference_gives(data: bytes, cuts: list[int], authenticated: bool) -> None:
    commands = fuzz_resp.received(data, cuts, authenticated=authenticated)
    assert fuzz_resp.singles(commands) == fuzz_resp.expected(data, authenticated=authenticated)


@pytest.mark.full
def test_fuzzed_input_is_read_as_the_slow_reader_reads_it() -> None:
    for case in range(3000):
        fuzz_resp.one_case(1_000_000_007 + case)


def test_an_error_reply_never_breaks_its_line() -> None:
    for args in ([b"a\r\nb", b"c\r\nd"], [b"CLIENT", b"x\r\ny"], [b"HELLO", b"3", b"a\r\nb"], [b"\xff\x00\r\n"]):
        (command,) = receive(encode(args))
        assert isinstance(command, Answered)
        assert isinstance(command.reply, ErrorReply)
        assert not set(command.reply.text) & set("\r\n")


def test_a_half_read_command_takes_no_more_memory_than_is_counted() -> None:
    protocol, data = RedisProtocol(authenticated=True), b"*60000\r\n" + b"$2\r\nab\r\n" * 50_000
    blocks = sys.getallocatedblocks()
    protocol.receive_data(data)
    assert sys.getallocatedblocks() - blocks < 100, "its arguments are no objects yet"
    assert protocol.held_bytes == len(data)
