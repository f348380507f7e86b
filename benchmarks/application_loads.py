"""The loads of applications.py. A load connects to running servers, and can then be run several times."""

from __future__ import annotations

import http.client
import itertools
import json
import shlex
import shutil
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks import pages, peers
from benchmarks.harness import SUSTAINED, BenchmarkError, Budget
from benchmarks.load import Interactive, Option, Times, consume, interactive, talking_to, times_of
from benchmarks.peers import CHANNEL, DELIVERED, Cluster
from riverbus.client.connection import encode_command
from riverbus.runtime.config.apps import BUILT_IN

GROUPS = 50
GROUP_RATE = 120  # entries of a run for each of its seconds
NAMES = 5_000
MEMBERS = 100  # of a collection
_BATCH = 500  # commands in one pipeline, while a server is filled
# native/traffic.c overwrites the markers in these five with numbers.
_MEMBER = "%%%%%%%"
NAME = f"{CHANNEL}.@@@@"
PAYLOAD = "#########".ljust(200, "x")
JSON_PAYLOAD = '{"text":"#########'.ljust(198, "x") + '"}'
_INBOX = "_INBOX.^^^^"
STREAM_PATH, STREAM_PREFIX = f"/streams/{BUILT_IN.key}/", "stream:"  # before a name, in its URL and in its key
_SCRIPT = """
local id = redis.call('XADD', KEYS[1], 'MAXLEN', '~', 5000, '*', 'data', ARGV[2])
redis.call('EXPIRE', KEYS[1], 600)
redis.call('PUBLISH', ARGV[1], ARGV[2])
return id
"""
# Adds a job, takes the oldest, and finishes it.
_QUEUE_SCRIPT = """
local id = redis.call('INCR', KEYS[1])
redis.call('HSET', KEYS[5] .. id, 'name', 'job', 'data', ARGV[1])
redis.call('LPUSH', KEYS[2], id)
redis.call('XADD', KEYS[4], 'MAXLEN', '~', 10000, '*', 'event', 'waiting', 'job', id)
local taken = redis.call('RPOPLPUSH', KEYS[2], KEYS[3])
local data = redis.call('HGET', KEYS[5] .. taken, 'data')
redis.call('LREM', KEYS[3], -1, taken)
redis.call('DEL', KEYS[5] .. taken)
redis.call('ZADD', KEYS[6], id, id % 100)
redis.call('XADD', KEYS[4], 'MAXLEN', '~', 10000, '*', 'event', 'completed', 'job', taken)
return #data
"""
_QUEUE_KEYS = " ".join(f"{{{CHANNEL}}}:{name}" for name in ("id", "wait", "active", "events", "job:", "completed"))
CLIENTS = Path(__file__).parent.parent / ".venv-clients"  # `make clients`


class Result(NamedTuple):
    messages: int
    rate: float
    times: Times | None = None  # until the reply, if the generator takes them


Run = Callable[[float], Result]  # for about so many seconds. Raises BenchmarkError unless every message arrives
Load = Callable[[list[Cluster], Budget], AbstractContextManager[Run]]


@dataclass(frozen=True, slots=True)
class Traffic:
    """Writers send `commands` for each message, or else POST it. Writers and readers are spread over all nodes."""

    commands: tuple[str, ...]
    readers: str = ""  # "subscribe", "xread" or "sse": how each NAME is read
    writers: int = 51
    pipeline: int = 1
    patience_seconds: float = 30
    prefill: str = ""  # a command that is sent for each NAME beforehand
    names: int = NAMES
    over_http: bool = False  # each NAME is a JSON stream, which a PUT creates beforehand
    synced_replicas: int = 0  # the last command is WAITAOF, whose reply must count the primary and so many replicas

    @contextmanager
    def __call__(self, servers: list[Cluster], budget: Budget) -> Iterator[Run]:
        with self.connected(servers, budget) as generator:
            yield lambda seconds: result_of(generator.do(seconds))

    @contextmanager
    def connected(self, servers: list[Cluster], budget: Budget) -> Iterator[Interactive]:
        """Starts native/traffic.c with this load."""
        protocol, names = servers[0].protocol if self.commands else "http", budget.scaled(self.names)
        source = DELIVERED if protocol == "nats" else CHANNEL
        if self.over_http:
            source = (STREAM_PATH if self.readers == "sse" else STREAM_PREFIX) + source
            _create_streams(servers[0], names)
        options: dict[str, Option] = {self.readers: f"{source}."} if self.readers else {}
        if servers[0].ca is not None:
            options |= {"ca": str(servers[0].ca), "user": peers.USER, "password": peers.PASSWORD}
        if self.prefill:
            fill(servers[0], (named(self.prefill, number) for number in range(names)))
        with interactive(
            "traffic",
            protocol=protocol,
            ports=[port for server in servers for port in server.all],
            http_ports=[server.pages for server in servers],
            request=self._request(protocol),
            replies=len(self.commands) or 1,
            payload=JSON_PAYLOAD if self.over_http else PAYLOAD,
            names=names,
            members=MEMBERS,
            writers=self.writers,
            pipeline=self.pipeline,
            synced_replicas=self.synced_replicas,
            patience=self.patience_seconds,
            **options,
        ) as generator:
            yield generator

    def _request(self, protocol: str) -> str:
        if protocol == "nats":
            return f"PUB {NAME} {_INBOX} {len(PAYLOAD)}\r\n{PAYLOAD}\r\n"
        if protocol == "http":
            headers = f"Host: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {len(JSON_PAYLOAD)}\r\n"
            return f"POST {STREAM_PATH}{NAME} HTTP/1.1\r\n{headers}\r\n{JSON_PAYLOAD}"
        return b"".join(encode_command(*map(str.encode, shlex.split(command))) for command in self.commands).decode()


TOKENS = Traffic((f"XADD {NAME} MAXLEN ~ 5000 * data {PAYLOAD}", f"EXPIRE {NAME} 600"), "xread")
HTTP_APPENDS = Traffic((), "sse", names=1_000, over_http=True)
_KEY = STREAM_PREFIX + NAME
TOKENS_TO_HTTP = Traffic(
    (f"XADD {_KEY} MAXLEN ~ 5000 * data '{JSON_PAYLOAD}'", f"EXPIRE {_KEY} 600"), "sse", over_http=True
)
TOKENS_TO_XREAD = replace(TOKENS_TO_HTTP, readers="xread")
SCRIPTS = Traffic((f'EVAL "{_SCRIPT}" 1 history:{{{NAME}}} {NAME} {PAYLOAD}',), "subscribe")
QUEUE = Traffic((f'EVAL "{_QUEUE_SCRIPT}" 6 {_QUEUE_KEYS} {PAYLOAD}',), writers=50)
LONE_QUEUE = Traffic(QUEUE.commands, writers=1)
_ENQUEUE = (f"HSET {NAME} data {PAYLOAD}", f"EXPIRE {NAME} 600", f"SADD {CHANNEL}.queues q", f"RPUSH {CHANNEL}.q 1")
MULTI = Traffic(("MULTI", *_ENQUEUE, "EXEC"), writers=50)
ROOMS = Traffic((f"PUBLISH {NAME} {PAYLOAD}",), "subscribe")
SET = Traffic((f"SET {NAME} {PAYLOAD} EX 60",), writers=50)
SET_PIPELINED = Traffic(SET.commands, writers=50, pipeline=64)
MINID = Traffic((f"XADD {NAME} MINID ~ 1 * data {PAYLOAD}",), writers=50, pipeline=64)
GET = Traffic((f"GET {NAME}",), writers=50, prefill=f"SET {NAME} {PAYLOAD}")
HSET = Traffic((f"HSET {NAME} {_MEMBER} {PAYLOAD}",), writers=50)
ZADD = Traffic((f"ZADD {NAME} {_MEMBER} {PAYLOAD}",), writers=50)
RPUSH = Traffic((f"RPUSH {NAME} {PAYLOAD}",), writers=50)


def bytes_per_hash(server: Cluster, budget: Budget) -> float:
    """The growth of resident memory for each of many hashes like a presence record."""
    count, before = budget.scaled(200_000), pages.resident_bytes(server.pid)
    record = "HSET user:{0:07} name user-{0:07} room room-{0:07} status online seen 1700000000"
    fill(server, map(record.format, range(count)))
    return max(1, pages.resident_bytes(server.pid) - before) / count


def named(command: str, number: int) -> str:
    """The command for the name with this number."""
    return command.replace(NAME, f"{CHANNEL}.{number:04}")


def fill(server: Cluster, commands: Iterator[str]) -> None:
    with socket.create_connection(("127.0.0.1", server.leader), 30) as link, link.makefile("rb") as replies:
        while some := list(itertools.islice(commands, _BATCH)):
            link.sendall(b"".join(encode_command(*command.encode().split()) for command in some))
            for _ in some:
                if not (reply := replies.readline()).startswith((b":", b"+")):
                    raise BenchmarkError(f"refused: {reply!r}")


def _create_streams(server: Cluster, count: int) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", server.pages, timeout=30)) as link:
        for number in range(count):
            link.request("PUT", named(STREAM_PATH + NAME, number), headers={"Content-Type": "application/json"})
            response = link.getresponse()
            reason = response.read()
            if response.status != http.HTTPStatus.CREATED:
                raise BenchmarkError(f"refused: {response.status} {reason!r}")


@contextmanager
def centrifugo(servers: list[Cluster], budget: Budget) -> Iterator[Run]:
    """Publishes by the HTTP API of a Centrifugo whose engine is the server. It runs a script for each."""
    with (
        peers.centrifugo_with_history(servers[0]) as server,
        pages.centrifugo_backends(server, budget.scaled(pages.CHANNELS), connections=50) as backends,
    ):
        yield lambda seconds: result_of(backends.do("publish", 0, 0, seconds))


@dataclass(frozen=True, slots=True)
class JobQueue:
    """A real library, at the leader: 20 producers, and a worker with a concurrency of 20. A message is a job."""

    name: str
    with_waitaof: bool = False  # BullMQ's scripts wait for the fsync of Valkey's primary and of a replica

    @contextmanager
    def __call__(self, servers: list[Cluster], _: Budget) -> Iterator[Run]:
        installed = CLIENTS / ("asynq" if self.name == "asynq" else "programs/node_modules")
        if not installed.exists():
            raise BenchmarkError(f"{self.name} is not installed: run `make clients`")
        command = [str(installed)]
        if installed.is_dir():  # Node.js looks for modules beside the file
            command = ["node", str(shutil.copy(Path(__file__).parent / "queues/bull_load.mjs", installed.parent))]
        given = json.dumps({"name": self.name, "port": servers[0].leader, "mode": "load", "waitaof": self.with_waitaof})
        with talking_to([*command, given]) as queue:
            yield lambda seconds: result_of(queue.do(seconds))


def at_leader(load: Load) -> Load:
    """Returns the load with all its clients at the first node."""
    return lambda servers, budget: load(servers[:1], budget)


@contextmanager
def groups(servers: list[Cluster], _: Budget) -> Iterator[Run]:
    """Each group has one consumer. Each run consumes a new stream, whose length follows from the seconds."""
    port, count, runs = servers[0].leader, GROUPS, itertools.count()

    def run(seconds: float) -> Result:
        entries = max(2, round(GROUP_RATE * seconds))
        where: dict[str, Option] = {"publish_port": port, "consume_ports": [port], "stream": f"{CHANNEL}.{next(runs)}"}
        return Result(
            entries * count, consume(SUSTAINED, entries=entries, groups=count, consumers=count, count=1, **where)
        )

    yield run


@contextmanager
def events(servers: list[Cluster], _: Budget) -> Iterator[Run]:
    """Backends that post events as fast as they are answered. Nobody is subscribed."""
    with pages.backends_of(servers[0], [server.pages for server in servers]) as backends:
        yield lambda seconds: result_of(backends.do("publish", 0, 0, seconds))


def result_of(answer: dict[str, Any]) -> Result:
    return Result(answer["sent"], answer["sent"] / answer["seconds"], times_of(answer, "reply_us"))
