"""The loads of zones.py: callers that share a connection, and the visitors of a site. native/callers.c plays them."""

from __future__ import annotations

import hashlib
import json
import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Literal, NamedTuple

from benchmarks.application_loads import CLIENTS, NAME, Result, Run, fill, named, result_of
from benchmarks.harness import BenchmarkError, Budget, child, free_ports, scratch_directory, wait_until
from benchmarks.load import Interactive, command_of, talking_to
from benchmarks.peers import TREE, Cluster, resp_call
from riverbus.client.connection import encode_command

CALLERS = 64
NAMES = 1_000
STEADY_WRITES = 1_000  # a second
SITE_RATE = 400  # requests a second
SITE_USERS = 200
_SITE_WARMUP_SECONDS = 1.0  # beyond the usual warm-up, for the compiler of Node.js
_SERIAL = "#########"
_VALUE = NAME.ljust(100, "x")  # it holds its key's number, so a reply to the wrong caller shows
_VALUE_REPLY = f"${len(_VALUE)} {_VALUE}"
_WINDOW_MS = 3_600_000  # no counter expires during a run
_LIMITER = """
local hits = redis.call('INCR', KEYS[1])
if hits == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return {hits, redis.call('PTTL', KEYS[1])}
"""
_LIMITER_SHA = hashlib.sha1(_LIMITER.encode(), usedforsecurity=False).hexdigest()

Kind = Literal["read", "write", "barrier"]


class Request(NamedTuple):
    """What a caller sends at once, and what must come back. A `?` in the reply stands for a number."""

    kind: Kind
    sent: str
    reply: str


def request(kind: Kind, *commands: str, reply: str) -> Request:
    """Returns a request of Redis commands. Spaces separate the lines of `reply`."""
    encoded = [encode_command(*map(str.encode, shlex.split(command))) for command in commands]
    lines = [f"{line}\r\n" for line in reply.split()]
    return Request(kind, b"".join(encoded).decode(), "".join(lines))


@dataclass(frozen=True, slots=True)
class Mix:
    """Callers at the first server, each of which draws one request after the other."""

    requests: tuple[Request, ...]
    prefill: str = ""  # a command that is sent for each NAME beforehand
    script: str = ""  # is loaded beforehand
    callers: int = CALLERS
    connections: int = 1
    rate: int = 0  # requests a second; 0: each caller asks again at once
    patience_seconds: float = 30

    @contextmanager
    def __call__(self, servers: list[Cluster], budget: Budget) -> Iterator[Run]:
        with self.connected(servers[0], budget) as generator:
            yield lambda seconds: result_of(generator.do(seconds))

    @contextmanager
    def connected(self, server: Cluster, budget: Budget) -> Iterator[Interactive]:
        """Prepares the server, and starts the generator."""
        names = budget.scaled(NAMES)
        if self.prefill:
            fill(server, (named(self.prefill, number) for number in range(names)))
        if self.script:
            resp_call(server.leader, "SCRIPT", "LOAD", self.script)
        command = command_of(
            "callers",
            port=server.leader,
            http=int(server.protocol == "http"),
            callers=self.callers,
            connections=self.connections,
            names=names,
            rate=self.rate,
            patience=self.patience_seconds,
        )
        for each in self.requests:
            command += [f"{each.kind}={each.sent}", f"reply={each.reply}"]
        with talking_to(command) as generator:
            yield generator

    def with_waitaof(self) -> Mix:
        """Returns the mix with batches that wait for the fsync of Valkey's primary and of a replica, if they write."""
        barrier = request("barrier", "WAIT 1 0", "WAITAOF 1 1 0", reply=":? *2 :1 :?")  # 0: neither times out
        return replace(self, requests=(*self.requests, barrier))


_STORE_VALUE = f"SET value:{NAME} {_VALUE}"
_STORE_COUNTER = f"SET counter:{NAME} 0 PX {_WINDOW_MS}"
_STORE_FIELD = f"HSET hash {NAME} {_VALUE}"
_COUNT = (f"INCR counter:{NAME}", f"PTTL counter:{NAME}")
_SLIDE = (
    f"ZREMRANGEBYSCORE window:{NAME} 0 {_SERIAL}",
    f"ZCARD window:{NAME}",
    f"ZADD window:{NAME} {_SERIAL} {_SERIAL}",
    f"EXPIRE window:{NAME} 3600",
)
_SET = request("write", _STORE_VALUE, reply="+OK")
_GET = request("read", f"GET value:{NAME}", reply=_VALUE_REPLY)
_LIMIT = request("write", f"EVALSHA {_LIMITER_SHA} 1 hits:{NAME} {_WINDOW_MS}", reply="*2 :? :?")
_PUBLISH = request("write", f"PUBLISH room {_VALUE}", reply=":0")
_HSET = request("write", _STORE_FIELD, reply=":0")
_HGET = request("read", f"HGET hash {NAME}", reply=_VALUE_REPLY)

SET = Mix((_SET,))
GET = Mix((_GET,), _STORE_VALUE)
LONE_GET = replace(GET, callers=1)
WEB = Mix((_LIMIT, _GET, _SET, _PUBLISH), _STORE_VALUE, _LIMITER)
COUNTER = Mix((request("write", *_COUNT, reply=":? :?"),), _STORE_COUNTER)
MULTI = Mix((request("write", "MULTI", *_COUNT, "EXEC", reply="+OK +QUEUED +QUEUED *2 :? :?"),), _STORE_COUNTER)
# Two connections may draw the same key, and the later serial may come first. So ZCARD is not always 0.
WINDOW = Mix((request("write", *_SLIDE, reply=":? :? :1 :1"),), f"DEL window:{NAME}")
HASH = Mix((_HSET, _HGET), _STORE_FIELD)
_WRITERS = Mix((request("write", f"SET other:{NAME} {_VALUE}", reply="+OK"),), rate=STEADY_WRITES)


@contextmanager
def lone_get_beside_writes(servers: list[Cluster], budget: Budget) -> Iterator[Run]:
    """Runs LONE_GET while another connection sets other keys at a steady rate."""
    with LONE_GET(servers, budget) as read, _WRITERS.connected(servers[0], budget) as writers:

        def run(seconds: float) -> Result:
            writers.begin(seconds)
            result = read(seconds)
            writers.end()
            return result

        yield run


@contextmanager
def site_visitors(servers: list[Cluster], budget: Budget) -> Iterator[Run]:
    """Starts the Express site on the first server, logs its users in, and sends their requests at a fixed rate."""
    users = budget.scaled(SITE_USERS)
    with _site(servers[0]) as site:
        visits = tuple(_log_in(site, f"user-{number:03}") for number in range(users))
        visitors = Mix(visits, callers=users, connections=users, rate=SITE_RATE)
        with visitors([site], budget) as run:
            if not budget.is_quick:
                run(_SITE_WARMUP_SECONDS)
            yield run


@contextmanager
def _site(server: Cluster) -> Iterator[Cluster]:
    installed = CLIENTS / "site"
    if not (installed / "node_modules").exists():
        raise BenchmarkError("the site is not installed: run `make clients`")
    script = shutil.copy(TREE / "tests/programs/site/site.mjs", installed)  # Node.js looks for modules beside the file
    port = free_ports(1)
    given = json.dumps({"port": server.leader, "httpPort": port})
    with scratch_directory() as directory:
        log = directory / "log"
        with child(["node", str(script), given], log) as process:
            wait_until(lambda: "listening" in log.read_text(), "the site", process, log)
            yield Cluster("http", port, [], process.pid)


def _log_in(site: Cluster, user: str) -> Request:
    """Creates the user's session, and returns a request that needs it."""
    with closing(HTTPConnection("127.0.0.1", site.leader, timeout=30)) as link:
        link.request("POST", f"/login?user={user}")
        response = link.getresponse()
        body = response.read()
    if response.status != HTTPStatus.OK:
        raise BenchmarkError(f"refused: {response.status} {body!r}")
    cookie = response.headers["Set-Cookie"].partition(";")[0]
    headers = f"Host: 127.0.0.1\r\nCookie: {cookie}\r\nContent-Length: 0\r\n"
    return Request("write", f"POST /say?user={user}&text={_SERIAL} HTTP/1.1\r\n{headers}\r\n", user)
