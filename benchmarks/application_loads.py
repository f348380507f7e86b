"""The loads of applications.py. A load connects to running servers, and can then be run several times."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

from benchmarks import pages, streams_group
from benchmarks.harness import FULL, Budget
from benchmarks.load import Option, consume, interactive
from benchmarks.peers import CHANNEL, DELIVERED, Cluster
from riverbus.client.connection import encode_command

NAMES = 5_000
# native/traffic.c overwrites the markers in these three with numbers.
NAME = f"{CHANNEL}.@@@@"
PAYLOAD = "#########".ljust(200, "x")
_INBOX = "_INBOX.^^^^"
_SCRIPT = """
local id = redis.call('XADD', KEYS[1], 'MAXLEN', '~', 5000, '*', 'data', ARGV[2])
redis.call('EXPIRE', KEYS[1], 600)
redis.call('PUBLISH', ARGV[1], ARGV[2])
return id
"""


class Result(NamedTuple):
    messages: int
    rate: float


Run = Callable[[float], Result]  # for about so many seconds. Raises BenchmarkError unless every message arrives
Load = Callable[[list[Cluster], Budget], AbstractContextManager[Run]]


@dataclass(frozen=True, slots=True)
class Traffic:
    """Writers send `commands` for each message. Writers and readers are spread over all nodes."""

    commands: tuple[str, ...]
    readers: str = ""  # "subscribe" or "xread": how each NAME is read
    writers: int = 51
    pipeline: int = 1
    patience_seconds: float = 30

    @contextmanager
    def __call__(self, servers: list[Cluster], budget: Budget) -> Iterator[Run]:
        protocol = servers[0].protocol
        if protocol == "nats":
            request, source = f"PUB {NAME} {_INBOX} {len(PAYLOAD)}\r\n{PAYLOAD}\r\n", DELIVERED
        else:
            encoded = (encode_command(*map(str.encode, shlex.split(command))) for command in self.commands)
            request, source = b"".join(encoded).decode(), CHANNEL
        readers: dict[str, Option] = {self.readers: f"{source}."} if self.readers else {}
        with interactive(
            "traffic",
            protocol=protocol,
            ports=[port for server in servers for port in server.all],
            request=request,
            replies=len(self.commands),
            payload=PAYLOAD,
            names=budget.scaled(NAMES),
            writers=self.writers,
            pipeline=self.pipeline,
            patience=self.patience_seconds,
            **readers,
        ) as generator:
            yield lambda seconds: _result(generator.do(seconds))


TOKENS = Traffic((f"XADD {NAME} MAXLEN ~ 5000 * data {PAYLOAD}", f"EXPIRE {NAME} 600"), "xread")
SCRIPTS = Traffic((f'EVAL "{_SCRIPT}" 1 history:{{{NAME}}} {NAME} {PAYLOAD}',), "subscribe")
ROOMS = Traffic((f"PUBLISH {NAME} {PAYLOAD}",), "subscribe")
SET = Traffic((f"SET {NAME} {PAYLOAD} EX 60",), writers=50)
SET_PIPELINED = Traffic(SET.commands, writers=50, pipeline=64)
MINID = Traffic((f"XADD {NAME} MINID ~ 1 * data {PAYLOAD}",), writers=50, pipeline=64)


@contextmanager
def groups(servers: list[Cluster], _: Budget) -> Iterator[Run]:
    """The last row of streams_group.py. Each run consumes a new stream, whose length follows from the seconds."""
    port, count, runs = servers[0].leader, streams_group.GROUPS, itertools.count()

    def run(seconds: float) -> Result:
        entries = max(2, round(streams_group.GROUP_ENTRIES * seconds / FULL.seconds))
        where: dict[str, Option] = {"publish_port": port, "consume_ports": [port], "stream": f"{CHANNEL}.{next(runs)}"}
        return Result(entries * count, consume(FULL, entries=entries, groups=count, consumers=count, count=1, **where))

    yield run


@contextmanager
def events(servers: list[Cluster], _: Budget) -> Iterator[Run]:
    """The row `POST /events` of pages.py."""
    with pages.backends_of(servers[0], [server.pages for server in servers]) as backends:
        yield lambda seconds: _result(backends.do("publish", 0, 0, seconds))


def _result(answer: dict[str, Any]) -> Result:
    return Result(answer["sent"], answer["sent"] / answer["seconds"])
