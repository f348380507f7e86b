"""The crate's reader of the PROXY protocol. The test polls after each piece, so each cut reaches the reader."""

from __future__ import annotations

import asyncio
import socket
from ipaddress import IPv4Address, IPv6Address
from itertools import pairwise
from random import Random

import pytest

from riverbus._native import Sockets
from riverbus.limits import PROXY_HEADER_BYTES_MAX
from tests.kit.proxy_headers import LOCAL, SIGNATURE, framed, tlv, v1, v2

WIDEST = ":".join(["ffff"] * 8)


class Heard(asyncio.Protocol):
    def __init__(self) -> None:
        self.outcomes: list[object] = []
        self.rest = b""
        self.on_header = self.on_invalid_header = self.outcomes.append

    def on_missing_header(self) -> None:
        self.outcomes.append("missing")

    def data_received(self, data: bytes) -> None:
        self.rest += data


def read(*pieces: bytes) -> Heard:
    sockets, heard = Sockets(asyncio.get_running_loop()), Heard()
    ours, theirs = socket.socketpair()
    with theirs:
        client = sockets.adopt(ours.detach())
        client.set_protocol(heard)
        client.expect_header(PROXY_HEADER_BYTES_MAX)
        for piece in pieces:
            theirs.sendall(piece)
            sockets.poll()
        client.abort()
    return heard


def cut(data: bytes, random: Random) -> list[bytes]:
    cuts = random.sample(range(len(data)), min(len(data), random.choice((0, 1, 2, 5, 40))))
    return [data[start:end] for start, end in pairwise([0, *sorted(cuts), len(data)])]


def some_header(random: Random) -> tuple[bytes, tuple[str, int]]:
    host = str(random.choice((IPv4Address(random.getrandbits(32)), IPv6Address(random.getrandbits(128)))))
    port = random.choice((0, 65535, random.getrandbits(16)))
    tlvs = b"".join(
        tlv(random.getrandbits(8), random.randbytes(random.randrange(200))) for _ in range(random.randrange(4))
    )
    return random.choice((v1(host, port), v2(host, port, tlvs))), (host, port)


@pytest.mark.parametrize(
    ("header", "source"),
    [
        (v1("203.0.113.7", 4711), ("203.0.113.7", 4711)),
        (f"PROXY TCP6 {WIDEST} {WIDEST} 65535 65535\r\n".encode(), (WIDEST, 65535)),
        (b"PROXY UNKNOWN\r\n", None),
        (f"PROXY UNKNOWN {WIDEST} {WIDEST} 65535 65535\r\n".encode(), None),
        (b"PROXY UNKNOWN a b c d e f \xff\r\n", None),
        (v2("2001:db8::7", 1), ("2001:db8::7", 1)),
        (v2("10.1.2.3", 2, tlv(0xEA, b"\x01vpce-0123456789abcdef0") + tlv(4, bytes(30))), ("10.1.2.3", 2)),  # AWS
        (v2("10.1.2.3", 3, tlv(0xEE, b"\x01\x07\x00\x00\x00")), ("10.1.2.3", 3)),  # Azure
        (LOCAL, None),
        (v2("10.1.2.3", 4, command=0x20), None),
        (framed(0x20, 0x11, b""), None),
        (framed(0x21, 0x00, b""), None),
        (framed(0x21, 0x12, bytes(range(12))), None),  # UDP
        (framed(0x21, 0x31, bytes(216)), None),  # a Unix socket
    ],
)
async def test_a_header_is_read_wherever_it_is_cut(header: bytes, source: object) -> None:
    data = header + b"PING\r\n"
    for pieces in [[bytes([byte]) for byte in data], *([data[:at], data[at:]] for at in range(len(data)))]:
        heard = read(*pieces)
        assert (heard.outcomes, heard.rest) == ([source], b"PING\r\n"), pieces


@pytest.mark.parametrize("seed", range(3))
async def test_cuts_change_neither_the_source_nor_what_follows(seed: int) -> None:
    random = Random(seed)
    for _ in range(300):
        header, source = some_header(random)
        rest = random.choice((b"", random.randbytes(random.randrange(5000)), some_header(random)[0]))
        heard = read(*cut(header + rest, random))
        assert (heard.outcomes, heard.rest) == ([source], rest), header


@pytest.mark.parametrize("seed", range(3))
async def test_a_damaged_header_has_one_outcome_however_it_is_cut(seed: int) -> None:
    random = Random(seed)
    for _ in range(300):
        data = bytearray(some_header(random)[0])
        at = random.randrange(min(len(data), 60))
        data[at : at + random.randrange(3)] = random.choice((b"", b" ", b"\r", b"\n", random.randbytes(1)))
        data += bytes(PROXY_HEADER_BYTES_MAX)
        [outcome] = read(bytes(data)).outcomes
        assert read(*cut(bytes(data), random)).outcomes == [outcome], data[:120]
        assert not isinstance(outcome, str) or outcome.isprintable()


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"*", "missing"),
        (b"PI", "missing"),
        (b"POST", "missing"),
        (b"\x16", "missing"),
        (b"\r\nGET", "missing"),
        (b"proxy UNKNOWN\r\n", "missing"),
        (b"PROXY UNKNOWN\n", "must end with CR and LF"),
        (b"PROXY UNKNOWN\rx\r\n", "must end with CR and LF"),
        (b"PROXY UNKNOWN " + b"x" * 93, "more than 107 bytes"),
        (b"PROXY UDP4 10.0.0.1 10.0.0.2 1 2\r\n", "invalid protocol"),
        (b"PROXY TCP4 ::1 ::1 1 2\r\n", "invalid IP address for the source"),
        (b"PROXY TCP4 010.0.0.1 10.0.0.2 1 2\r\n", "invalid IP address for the source"),
        (b"PROXY TCP4 10.0.0.1 10.0.0.2 65536 2\r\n", "invalid TCP port for the source"),
        (b"PROXY TCP4 10.0.0.1 10.0.0.2 1\r\n", "invalid TCP port for the destination"),
        (b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2 3\r\n", r"must end in '\r\n'"),
        (framed(0x31, 0x11, bytes(12)), "version"),
        (framed(0x22, 0x11, bytes(12)), "Invalid command"),
        (framed(0x21, 0x41, bytes(12)), "Invalid Address Family"),
        (framed(0x21, 0x21, bytes(12)), "cannot store the 36 bytes"),
        (SIGNATURE + b"\x21\x11\xff\xff", "more than 4096 bytes"),
    ],
)
async def test_a_bad_beginning_is_refused_without_waiting_for_more(data: bytes, words: str) -> None:
    [outcome] = read(data).outcomes
    assert words in outcome


async def test_the_limit_of_the_size_is_exact() -> None:
    room = PROXY_HEADER_BYTES_MAX - len(v2("10.0.0.1", 1, tlv(4, b"")))
    assert read(v2("10.0.0.1", 1, tlv(4, bytes(room)))).outcomes == [("10.0.0.1", 1)]
    assert read(v2("10.0.0.1", 1, tlv(4, bytes(room + 1)))).outcomes == ["it has more than 4096 bytes"]
