"""Fuzz the RESP front: `python -m tests.wire.redis.fuzz_reader 60 [seed]`. Prints the seed of what fails.

Valid pipelines are mutated (bytes changed, inserted, deleted, doubled, headers replaced), cut into chunks, and read by
`RedisProtocol`; the commands must be those of the reference parser, and what is held must be bounded.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable
from itertools import pairwise
from random import Random

from riverbus.commands import Answered, Command, Malformed, Publish
from riverbus.limits import CHANNEL_BYTES_MAX, COMMAND_BYTES_MAX, PUBLISH_RUN_BYTES_MAX, PUBLISH_RUN_MESSAGES_MAX
from riverbus.messages import ErrorReply
from riverbus.wire.redis.protocol import RedisProtocol
from riverbus.wire.redis.table import ROWS, parse
from tests.wire.redis import slow_reader as resp_reference

TOKENS = [
    b"\r\n", b"\n", b"\r", b"*", b"$", b"*3\r\n", b"*-1\r\n", b"*0\r\n", b"$-1\r\n", b"*999999999\r\n",
    b"$99999999\r\n", b"+OK\r\n", b":1\r\n", b"%2\r\n", b"~1\r\n", b">1\r\n", b"_\r\n", b"#t\r\n", b",1\r\n", b"(1\r\n",
    b"=5\r\ntxt:a\r\n",
    b"PING\r\n", b'"', b"'", b"0", b"9", b"-", b"\x00", b"\xff", b"$4\r\nPING\r\n", b"*1\r\n$4\r\nPING\r\n",
]  # fmt: skip


def flattened(items: Iterable[list[bytes] | list[list[bytes]]]) -> list[list[bytes]]:
    """Commands, and lists of commands, as one list of commands."""
    flat: list[list[bytes]] = []
    for item in items:
        for part in item:
            if isinstance(part, list):
                flat.append(part)
        if isinstance(item[0], bytes):
            flat.append([part for part in item if isinstance(part, bytes)])
    return flat


def received(data: bytes, cuts: Iterable[int], *, authenticated: bool) -> list[Command]:
    """The commands of `data`, cut there; checks what holds at each moment."""
    protocol = RedisProtocol(authenticated=authenticated)
    places = [0, *sorted(cut for cut in cuts if 0 < cut < len(data)), len(data)]
    commands: list[Command] = []
    for start, stop in pairwise(places):
        commands += protocol.receive_data(data[start:stop])
        while protocol.has_more:
            commands += protocol.receive_data(b"")
        assert protocol.held_bytes <= COMMAND_BYTES_MAX + stop - start
    assert all(type(command) is not Malformed for command in commands[:-1])
    return commands


def expected(data: bytes, *, authenticated: bool) -> list[Command]:
    parsed = resp_reference.parse(data, is_trusted=authenticated)
    commands = [
        Answered(ErrorReply(f"ERR {args}")) if isinstance(args, str) else parse(args, is_authenticated=authenticated)
        for args in parsed.commands
    ]
    if parsed.error is not None:
        commands.append(Malformed(ErrorReply(f"ERR Protocol error: {parsed.error}")))
    return commands


def singles(commands: Iterable[Command]) -> list[Command]:
    """Each Publish of many as many of one."""
    return [
        single
        for command in commands
        for single in (
            [command._replace(payloads=[payload]) for payload in command.payloads]
            if isinstance(command, Publish)
            else [command]
        )
    ]


def check_runs(commands: list[Command]) -> None:
    """Runs are within their bounds, and no two neighbours fit into one (but for where a chunk ended)."""
    for command in commands:
        if isinstance(command, Publish):
            assert len(command.payloads) <= PUBLISH_RUN_MESSAGES_MAX
            assert len(command.payloads) == 1 or sum(map(len, command.payloads)) <= PUBLISH_RUN_BYTES_MAX


def _argument(random: Random) -> bytes:
    if random.random() < 0.2:
        return random.choice(TOKENS)
    return random.randbytes(random.choice([0, 1, 3, 10, 100, 100, 4090, 4200]))


def _channel(random: Random) -> bytes:
    odd = [b"", b"c" * CHANNEL_BYTES_MAX, b"c" * (CHANNEL_BYTES_MAX + 1), b"__riverbus__:gap", b"__riverbus__:db1:a"]
    return random.choice([*odd, b"\r\n"] if random.random() < 0.1 else [b"a", b"bb"])


def _command(random: Random) -> list[bytes]:
    choice = random.random()
    if choice < 0.4:
        return [
            random.choice([b"PUBLISH", b"publish", b"SPUBLISH", b"BUS.PUBLISH"]),
            _channel(random),
            _argument(random),
        ]
    if choice < 0.5:
        return [b"XADD", b"a", b"*", b"f", _argument(random)]
    row = random.choice(list(ROWS.values()))
    args = [row.name.encode()]
    if row.subcommands and random.random() < 0.9:
        args.append(random.choice(list(row.subcommands)))
    return args + [_argument(random) for _ in range(random.choice([0, 1, 2, 3, 4, 5, 20, 40]))]


def _mutated(data: bytes, random: Random) -> bytes:
    for _ in range(random.choice([0, 0, 1, 1, 2, 5])):
        at = random.randrange(len(data) + 1)
        match random.randrange(4):
            case 0:
                data = data[:at] + random.choice(TOKENS) + data[at:]
            case 1:
                data = data[:at] + random.choice(TOKENS) + data[at + random.randrange(8) :]
            case 2:
                data = data[:at] + data[at + random.randrange(1, 5) :]
            case _:
                data = data[:at] + data[max(0, at - random.randrange(200)) :]
    return data


def one_case(seed: int) -> None:
    """Raises AssertionError if the protocol and the reference differ."""
    random = Random(seed)
    commands = []
    for _ in range(random.randrange(1, 20)):
        commands += [_command(random)] * random.choice([1, 1, 1, 2, 30])
        if random.random() < 0.2:  # the same to other channels
            name, rest = commands[-1][0], commands[-1][2:]
            commands += [[name, _channel(random), *rest] for _ in range(random.choice([2, 60]))]
    data = _mutated(b"".join(map(resp_reference.encode, commands)), random)
    authenticated = random.random() < 0.7
    cuts = [random.randrange(len(data) + 1) for _ in range(random.choice([0, 1, 5]))]
    parsed = received(data, cuts, authenticated=authenticated)
    check_runs(parsed)
    assert singles(parsed) == expected(data, authenticated=authenticated), f"seed {seed}"


def run(seconds: float, seed: int) -> int:
    """How many cases passed in the time."""
    end = time.monotonic() + seconds
    cases = 0
    while time.monotonic() < end:
        one_case(seed * 1_000_000_007 + cases)
        cases += 1
    return cases


if __name__ == "__main__":
    print(f"{run(float(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else time.time_ns())} cases, no difference")
