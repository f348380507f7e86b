"""Counts a node's Python calls under the loads of the benchmarks. `python -m tests.runtime.call_counts` stores them.

A whole node runs in this process, and its clients know only its ports. They send in rounds: all send, and the node runs
until all is answered. The clock is virtual and the disk takes no time, so every round has the same turns. A round lasts
a few hundredths of a tick, and the median round counts. That leaves out the ticks, and what only the first round does.
"""

from __future__ import annotations

import asyncio
import json
import re
import select
import shlex
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import FrameType
from unittest.mock import patch

from benchmarks import application_loads as loads
from benchmarks.pages import pusher_request
from benchmarks.peers import PASSWORD, RIGHTS, USER
from riverbus import limits
from riverbus.client.connection import encode_command
from riverbus.core.turn.base import CoreBase
from riverbus.runtime.config.config import load
from riverbus.runtime.node import Node
from tests.kit import virtual_time
from tests.kit.ports import free_ports
from tests.kit.virtual_time import advance

BUDGETS = Path(__file__).with_name("call_budgets.json")
CLIENTS = 50
ROUNDS = 9
_STEP_S = 0.001  # a virtual sleep ends only when the node has nothing left to do
_STEPS_MAX = 5_000

_PAYLOAD = re.escape(loads.PAYLOAD)
_MESSAGE = rf"\*3\r\n\$7\r\nmessage\r\n.*{_PAYLOAD}\r\n"
_ENTRY = rf"\*1\r\n.*\r\n(\d+-\d+)\r\n.*{_PAYLOAD}\r\n"
_ID = r"\$\d+\r\n\d+-\d+\r\n"
_OK, _ONE = r"\+OK\r\n", r":1\r\n"
_QUEUE_KEYS = "q:id q:meta q:wait q:active q:done q:events"
_QUEUE_SCRIPT = """
local id = redis.call('INCR', KEYS[1])
redis.call('HSET', 'q:' .. id, 'name', ARGV[1], 'data', '{}')
redis.call('HEXISTS', KEYS[2], 'paused')
redis.call('LPUSH', KEYS[3], id)
redis.call('RPOPLPUSH', KEYS[3], KEYS[4])
redis.call('HGETALL', 'q:' .. id)
redis.call('LREM', KEYS[4], -1, id)
redis.call('ZADD', KEYS[5], id, id)
redis.call('ZCARD', KEYS[5])
return redis.call('XADD', KEYS[6], 'MAXLEN', '~', 10000, '*', 'event', 'completed', 'job', id)
"""


class Clients:
    """Connections that act together. In their commands, NAME stands for a name of each one's own."""

    def __init__(self, sockets: list[socket.socket]) -> None:
        self.sockets = sockets

    def send(self, *commands: str, ids: Sequence[str] = ()) -> None:
        """With `ids`, each client's commands end with its id."""
        for number, each in enumerate(self.sockets):
            lines = ([*shlex.split(loads.named(command, number)), *ids[number : number + 1]] for command in commands)
            each.sendall(b"".join(encode_command(*map(str.encode, words)) for words in lines))

    async def expect(self, pattern: str) -> list[re.Match[str]]:
        """Runs the node until each client has received this, and nothing else."""
        received = dict.fromkeys(self.sockets, "")
        for _ in range(_STEPS_MAX):
            await advance(_STEP_S)
            for each in self.sockets:
                with suppress(BlockingIOError):
                    received[each] += each.recv(65536).decode()
            matches = [match for text in received.values() if (match := re.fullmatch(pattern, text, re.DOTALL))]
            if len(matches) == len(received):
                return matches
        raise AssertionError(f"expected {pattern}, received {set(received.values())}")

    async def ask(self, command: str, pattern: str, ids: Sequence[str] = ()) -> list[re.Match[str]]:
        self.send(command, ids=ids)
        return await self.expect(pattern)


class Ports:
    """The ports of a running node. If it `is_restricted`, Redis clients log in as the user of the benchmarks."""

    def __init__(self, opened: ExitStack, is_restricted: bool) -> None:
        self.resp, self.http, self.peer = free_ports(3)
        self._opened = opened
        self.is_restricted = is_restricted

    async def connect(self, port: int, count: int = CLIENTS) -> Clients:
        clients = Clients([self._opened.enter_context(socket.socket()) for _ in range(count)])
        for each in clients.sockets:
            each.connect(("127.0.0.1", port))
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            each.setblocking(False)
        await advance(_STEP_S)
        if self.is_restricted:
            await clients.ask(f"AUTH {USER} {PASSWORD}", _OK)
        return clients


@asynccontextmanager
async def _running_nodes(count: int = 1, is_restricted: bool = False) -> AsyncIterator[list[Ports]]:
    """Runs a cluster. The first node leads."""
    loop, began_ns = asyncio.get_running_loop(), time.time_ns()
    with ExitStack() as opened:
        opened.enter_context(patch.object(time, "time_ns", lambda: began_ns + round(loop.time() * 1e9)))
        opened.enter_context(patch.object(limits, "WEB_TURN_S", 60.0))  # real time, which would cut turns by chance
        directory = Path(opened.enter_context(tempfile.TemporaryDirectory()))
        cluster = {number: Ports(opened, is_restricted) for number in range(1, count + 1)}
        nodes = [_node_of(cluster, number, directory) for number in cluster]
        virtual_time.wait_for_threads(partial(_busy_logs, nodes))
        try:
            await asyncio.gather(*(node.start() for node in nodes))
            await _wait_for_leader(nodes)
            yield list(cluster.values())
        finally:
            for node in nodes:
                await node.close()


def _node_of(cluster: dict[int, Ports], number: int, directory: Path) -> Node:
    ports = cluster[number]
    listeners = {"resp": ports.resp, "http": ports.http, "admin": 0, "peer": ports.peer}
    flags = {name: {"listen": f"127.0.0.1:{port}"} for name, port in listeners.items()}
    flags["node"] = {"id": number, "data": str(directory / str(number))}
    flags["user"] = [{"name": USER, "password": PASSWORD, "rules": RIGHTS}] if ports.is_restricted else []
    if len(cluster) > 1:
        secret = directory / "secret"
        secret.write_text("s" * 64)
        secret.chmod(0o600)
        members = ",".join(f"{member}=127.0.0.1:{its.peer}" for member, its in cluster.items())
        flags["node"] |= {"cluster": members, "secret_file": str(secret)}
    return Node(load(flags=flags, environ={}, for_development=True))


async def _wait_for_leader(nodes: list[Node]) -> None:
    for _ in range(_STEPS_MAX):
        if nodes[0].engine.leads(0) and not any(node.unready() for node in nodes):
            return
        await advance(limits.TICK_S)
    raise AssertionError("the first node does not lead a ready cluster")


def _busy_logs(nodes: list[Node]) -> list[int]:
    engines = [node.engine for node in nodes if node.engine is not None]
    return [engine.log.fileno() for engine in engines if engine.batches.flushed > engine.batches.completed]


# --- loads: each connects its clients, and returns a round of CLIENTS messages ----------------------------------------

Round = Callable[[], Awaitable[object]]


async def _subscribers(ports: Ports, count: int = CLIENTS) -> Clients:
    readers = await ports.connect(ports.resp, count)
    await readers.ask(f"SUBSCRIBE {loads.NAME}", r"\*3\r\n.*:1\r\n")
    return readers


async def _rooms(ports: Ports) -> Round:
    readers, writers = await _subscribers(ports), await ports.connect(ports.resp)

    async def publish() -> None:
        await writers.ask(*loads.ROOMS.commands, _ONE)
        await readers.expect(_MESSAGE)

    return publish


async def _tokens(ports: Ports) -> Round:
    readers, writers = await ports.connect(ports.resp), await ports.connect(ports.resp)
    ids = ["0-0"] * CLIENTS

    async def add() -> None:
        await readers.ask(f"XREAD BLOCK 0 STREAMS {loads.NAME}", "", ids)
        writers.send(*loads.TOKENS.commands)
        await writers.expect(_ID + _ONE)
        ids[:] = [entry[1] for entry in await readers.expect(_ENTRY)]

    return add


async def _set(ports: Ports) -> Round:
    return partial((await ports.connect(ports.resp)).ask, *loads.SET.commands, _OK)


async def _get(ports: Ports) -> Round:
    clients = await ports.connect(ports.resp)
    await clients.ask(loads.GET.prefill, _OK)
    return partial(clients.ask, *loads.GET.commands, rf"\$\d+\r\n{_PAYLOAD}\r\n")


async def _pipelined_gets(ports: Ports, other: str, its_reply: str) -> Round:
    """One connection's pipeline of GETs, whose second command is another."""
    client = await ports.connect(ports.resp, 1)
    await client.ask(loads.GET.prefill, _OK)
    [get] = loads.GET.commands
    value = rf"\$\d+\r\n{_PAYLOAD}\r\n"

    async def read() -> None:
        client.send(get, other, *[get] * (CLIENTS - 2))
        await client.expect(value + its_reply + value * (CLIENTS - 2))

    return read


async def _groups(ports: Ports) -> Round:
    consumers = await ports.connect(ports.resp)
    await consumers.ask(f"XADD jobs * data {loads.PAYLOAD}", _ID)
    await consumers.ask(f"XGROUP CREATE jobs {loads.NAME} 0", _OK)

    async def consume() -> None:
        entries = await consumers.ask(f"XREADGROUP GROUP {loads.NAME} one COUNT 1 BLOCK 1000 STREAMS jobs >", _ENTRY)
        await consumers.ask(f"XACK jobs {loads.NAME}", _ONE, [entry[1] for entry in entries])

    return consume


async def _scripts(ports: Ports) -> Round:
    readers, writers = await _subscribers(ports), await ports.connect(ports.resp)

    async def publish() -> None:
        await writers.ask(*loads.SCRIPTS.commands, _ID)
        await readers.expect(_MESSAGE)

    return publish


async def _queue(ports: Ports) -> Round:
    return partial((await ports.connect(ports.resp)).ask, f'EVAL "{_QUEUE_SCRIPT}" 6 {_QUEUE_KEYS} job', _ID)


async def _multi(ports: Ports, is_in_other_database: bool = False) -> Round:
    clients = await ports.connect(ports.resp)
    if is_in_other_database:
        await clients.ask("SELECT 3", _OK)
        await clients.ask("HELLO 3", "%.*")

    async def transact() -> None:
        clients.send(*loads.MULTI.commands)
        await clients.expect(_OK + r"(\+QUEUED\r\n){4}\*4\r\n(:\d+\r\n){4}")

    return transact


async def _multi_with_read(ports: Ports) -> Round:
    clients = await ports.connect(ports.resp)

    async def transact() -> None:
        clients.send("MULTI", f"INCR {loads.NAME}", f"PTTL {loads.NAME}", "EXEC")
        await clients.expect(_OK + r"(\+QUEUED\r\n){2}\*2\r\n:\d+\r\n:-1\r\n")

    return transact


async def _events(ports: Ports) -> Round:
    backends = await ports.connect(ports.http)

    async def post() -> None:
        for number, each in enumerate(backends.sockets):
            each.sendall(pusher_request(number))
        await backends.expect(r"HTTP/1\.1 200 .*\r\n\r\n\{.*\}")

    return post


def _stream_request(method: str, number: int, query: str = "", body: str = "") -> bytes:
    head = f"{method} /streams/app-key/runs/{number}{query} HTTP/1.1\r\nhost: localhost\r\n"
    head += "authorization: Bearer app-secret\r\ncontent-type: application/json\r\n"
    return f"{head}content-length: {len(body)}\r\n\r\n{body}".encode()


async def _ask_streams(clients: Clients, method: str, pattern: str, query: str = "", body: str = "") -> None:
    for number, each in enumerate(clients.sockets):
        each.sendall(_stream_request(method, number, query, body))
    await clients.expect(pattern)


async def _appends(ports: Ports) -> Round:
    backends = await ports.connect(ports.http)
    await _ask_streams(backends, "PUT", r"HTTP/1\.1 201 .*\r\n\r\n")
    return partial(_ask_streams, backends, "POST", r"HTTP/1\.1 204 .*\r\n\r\n", body=f'[{{"text":"{loads.PAYLOAD}"}}]')


async def _tokens_over_http(ports: Ports) -> Round:
    """The writes of `_tokens`, for readers of event streams."""
    readers, writers = await ports.connect(ports.http), await ports.connect(ports.resp)
    await _ask_streams(readers, "PUT", r"HTTP/1\.1 201 .*\r\n\r\n")
    await _ask_streams(readers, "GET", r"HTTP/1\.1 200 .*upToDate.*\n\n", "?offset=-1&live=sse")

    async def add() -> None:
        for number, each in enumerate(writers.sockets):
            key = b"stream:runs/%d" % number
            added = encode_command(b"XADD", key, b"*", b"data", b'"%b"' % loads.PAYLOAD.encode())
            each.sendall(added + encode_command(b"EXPIRE", key, b"600"))
        await writers.expect(_ID + _ONE)
        await readers.expect(rf'event: data\ndata:\["{_PAYLOAD}"\]\n.*upToDate.*\n\n')

    return add


# --- counting ---------------------------------------------------------------------------------------------------------


@contextmanager
def _recording(is_over: Callable[[], bool] = bool) -> Iterator[list[tuple[str, str]]]:
    """The module and name of each Python function that is Riverbus' or that Riverbus calls, until `is_over`.

    Those of asyncio don't count, because a node runs on uvloop.
    """
    calls: list[tuple[str, str]] = []

    def record(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            module, caller = _module_of(frame), _module_of(frame.f_back)
            is_ours = module.startswith("riverbus.") or caller.startswith("riverbus.")
            is_clients = module.startswith("riverbus.client.") or caller.startswith("riverbus.client.")
            if is_ours and not is_clients and not module.startswith(("asyncio", "tests.")) and not is_over():
                calls.append((module, frame.f_code.co_qualname))

    outer = sys.getprofile()
    sys.setprofile(record)
    try:
        yield calls
    finally:
        sys.setprofile(outer)


def _module_of(frame: FrameType | None) -> str:
    return "" if frame is None else frame.f_globals.get("__name__", "")


Counted = tuple[float, list[tuple[str, str]]]  # a count, and the calls of the round that it is from


async def _calls_a_message(prepare: Callable[[Ports], Awaitable[Round]], is_restricted: bool = False) -> Counted:
    rounds = []
    async with _running_nodes(is_restricted=is_restricted) as [ports]:
        play = await prepare(ports)
        for _ in range(ROUNDS):
            with _recording() as calls:
                await play()
            rounds.append(calls)
    calls = _median(rounds)
    return round(len(calls) / CLIENTS, 1), calls


async def _lone_publish() -> Counted:
    """The calls until the publisher can read its reply, and the only subscriber its message."""
    rounds = []
    async with _running_nodes() as [ports]:
        reader, writer = await _subscribers(ports, 1), await ports.connect(ports.resp, 1)
        both = select.poll()
        for each in (*reader.sockets, *writer.sockets):
            both.register(each, select.POLLIN)
        for _ in range(ROUNDS):
            writer.send(*loads.ROOMS.commands)
            with _recording(lambda: len(both.poll(0)) == 2) as calls:
                await advance(limits.COMMIT_WAIT_S)
            assert len(both.poll(0)) == 2, "the count ended before the publish did"
            await writer.expect(_ONE)
            await reader.expect(_MESSAGE)
            rounds.append(calls)
    calls = _median(rounds)
    return len(calls), calls


async def _lone_publish_files() -> Counted:
    _, calls = await _lone_publish()
    return len({module for module, _ in calls if module.startswith("riverbus.")}), calls


async def _entry() -> Counted:
    """The calls of three nodes together, for an entry with one PUBLISH from a client of a follower."""
    rounds = []
    async with _running_nodes(3) as [_, follower, _]:
        writer = await follower.connect(follower.resp, 1)
        for _ in range(3 * ROUNDS):  # each node has its own ticks
            with _recording() as calls:
                await writer.ask(*loads.ROOMS.commands, r":\d\r\n")
            rounds.append(calls)
    calls = _median(rounds)
    return len(calls), calls


async def _entry_turns() -> Counted:
    _, calls = await _entry()
    return calls.count((CoreBase.__module__, CoreBase.end_turn.__qualname__)), calls


def _median(rounds: list[list[tuple[str, str]]]) -> list[tuple[str, str]]:
    length = statistics.median_low(map(len, rounds))
    return next(calls for calls in rounds if len(calls) == length)


COUNTS: dict[str, Callable[[], Awaitable[Counted]]] = {  # they need the loop of virtual_time
    "rooms": partial(_calls_a_message, _rooms),
    "rooms, restricted user": partial(_calls_a_message, _rooms, is_restricted=True),
    "tokens": partial(_calls_a_message, _tokens),
    "tokens, restricted user": partial(_calls_a_message, _tokens, is_restricted=True),
    "SET": partial(_calls_a_message, _set),
    "GET": partial(_calls_a_message, _get),
    "GET behind EXISTS": partial(_calls_a_message, partial(_pipelined_gets, other="EXISTS k", its_reply=r":0\r\n")),
    "GET behind SET": partial(_calls_a_message, partial(_pipelined_gets, other="SET k v", its_reply=_OK)),
    "groups": partial(_calls_a_message, _groups),
    "scripts": partial(_calls_a_message, _scripts),
    "a queue's script": partial(_calls_a_message, _queue),
    "MULTI": partial(_calls_a_message, _multi),
    "MULTI, restricted user, database 3, RESP3": partial(
        _calls_a_message, partial(_multi, is_in_other_database=True), is_restricted=True
    ),
    "MULTI with a read": partial(_calls_a_message, _multi_with_read),
    "POST /events": partial(_calls_a_message, _events),
    "POST /streams": partial(_calls_a_message, _appends),
    "tokens over HTTP": partial(_calls_a_message, _tokens_over_http),
    "lone PUBLISH": _lone_publish,
    "lone PUBLISH, files": _lone_publish_files,
    "an entry, 3 nodes": _entry,
    "an entry, 3 nodes, turns": _entry_turns,
}


def main() -> None:
    budgets = {}
    for name, count in COUNTS.items():
        with asyncio.Runner(loop_factory=virtual_time.Loop) as runner:
            budgets[name], _ = runner.run(count())
    BUDGETS.write_text(json.dumps(budgets, indent=2) + "\n")
    print(BUDGETS.read_text(), end="")


if __name__ == "__main__":
    main()
