"""Other people's clients know three nodes, and find another one by themselves while nodes are killed or frozen.

Each library publishes and subscribes in each of its ways of naming several servers, as docs/use/redis-clients.md has
it: as a client of Redis Sentinel, of Redis Cluster, or with HAProxy between. Its programs (apps/failover.py and its
likes) say what happened on lines of their own, and here the time of each line is taken.

`make test-full` kills one node and then freezes the next Sentinel master, with all clients at once. It revives each
node only when all clients continue without it.
`make failover` is the benchmark: it kills a node every 10 s for a minute, with four clients at a time, and writes the
table of docs/benchmarks/client-failover.md. It also freezes each node in turn, and prints the longest waits.
"""

from __future__ import annotations

import asyncio
import os
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from redis.asyncio import Redis

from tests.clients.test_applications import HERE, INSTALLED, Application, copy_scripts
from tests.kit.cluster import Cluster, Node, running
from tests.kit.haproxy import HAPROXY, haproxy
from tests.kit.launcher import die_with_parent
from tests.kit.plugin import variation
from tests.kit.waiting import keep_up, pace, until

KILLS = 6
PERIOD_S, DOWN_S = 10.0, 4.0
READY_S = 60.0
SILENCE_S_MAX = 8.0
TOGETHER = 4  # clients of the long form: more would wait for the processor
PAGE = HERE.parents[1] / "docs/benchmarks/client-failover.md"
JARS = INSTALLED / "java"


class Way(NamedTuple):
    """`library` in one `mode`."""

    library: str
    mode: str
    command: Sequence[str | Path]
    needs: Path

    @property
    def name(self) -> str:
        return f"{self.library}, {self.mode}"

    @property
    def leaves_frozen_node(self) -> bool:
        """True if docs/use/redis-clients.md says so. The proxy's TCP health check passes at a frozen node."""
        return self.library in (*QUICK, "redis-py-asyncio") and self.mode != "haproxy"


def ways(libraries: str, *command: str | Path, needs: Path, modes: str = "sentinel cluster") -> list[Way]:
    return [Way(library, mode, command, needs) for library in libraries.split() for mode in modes.split()]


PYTHON = HERE / "apps" / "failover.py"
GO = INSTALLED / "go-redis"
PHP = HERE / "php" / "failover.php"
RUST = INSTALLED / "rust" / "release" / "failover"
WAYS = [
    *ways("redis-py redis-py-asyncio", sys.executable, PYTHON, needs=PYTHON),
    *ways("ioredis node-redis", "node", INSTALLED / "node/failover.mjs", needs=INSTALLED / "node/node_modules"),
    *ways("go-redis rueidis", GO, "failover", needs=GO),
    *ways("redis-rs", RUST, needs=RUST, modes="cluster"),  # it wants a Sentinel to be nothing else
    *ways("lettuce jedis", "java", "-cp", f"{JARS}/*:{JARS}/classes", "Failover", needs=JARS / "classes"),
    *ways("phpredis", "php", PHP, needs=Path("/usr/bin/php")),
    *ways("predis", "php", PHP, needs=Path("/usr/share/php/Predis/autoload.php"), modes="sentinel"),
    *ways("redis-rb", "ruby", HERE / "ruby/failover.rb", needs=Path("/usr/share/doc/ruby-redis")),
    *ways("redis-py", sys.executable, PYTHON, needs=HAPROXY, modes="haproxy"),
    *ways("ioredis", "node", INSTALLED / "node/failover.mjs", needs=HAPROXY, modes="haproxy"),
]
QUICK = ("redis-py", "ioredis", "node-redis", "go-redis", "rueidis")  # what starts at once

pytestmark = pytest.mark.needs("node", INSTALLED / "node/node_modules")


@asynccontextmanager
async def proxy(path: Path, cluster: Cluster) -> AsyncIterator[str]:
    """HAProxy in front of the nodes. Its address; none if it is not installed."""
    if not installed(WAYS[-1:]):
        yield ""
        return
    async with haproxy(path, cluster.nodes) as port:
        yield f"127.0.0.1:{port}"


class Client:
    """A way's publisher and subscriber, and what they said."""

    def __init__(self, way: Way) -> None:
        self.way = way
        self.channel = way.name.replace(", ", "-")
        self.sent: set[int] = set()
        self.got: set[int] = set()
        self.errors: list[str] = []
        self.is_subscribed = False
        self.silence_s = {"ok": 0.0, "got": 0.0}
        self._said_at: dict[str, float] = {}

    def hear(self, line: str) -> None:
        word, _, rest = line.partition(" ")
        if word in self.silence_s:
            now = asyncio.get_running_loop().time()
            self.silence_s[word] = max(self.silence_s[word], now - self._said_at.get(word, now))
            self._said_at[word] = now
            (self.sent if word == "ok" else self.got).add(int(rest))
        elif word == "subscribed":
            self.is_subscribed = True
        elif word in ("failed", "torn"):
            self.errors.append(line)

    @property
    def lost(self) -> set[int]:
        return self.sent - self.got

    def row(self) -> str:
        failed = sum(error.startswith("failed") for error in self.errors)
        figures = len(self.sent), failed, len(self.errors) - failed, *self.silence_s.values(), len(self.lost)
        return "| {} | {} | {} | {} | {} | {:.1f} s | {:.1f} s | {} |".format(self.way.library, self.way.mode, *figures)


@asynccontextmanager
async def talking(way: Way, places: str, **environment: str) -> AsyncIterator[Client]:
    client = Client(way)

    async def run(role: str) -> None:
        process = await asyncio.create_subprocess_exec(
            *(*map(str, way.command), role, way.library, way.mode, places),
            stdout=PIPE,
            env={**os.environ, "CHANNEL": client.channel, **environment},
            preexec_fn=die_with_parent,
        )
        assert process.stdout is not None
        try:
            async for line in process.stdout:
                client.hear(line.decode(errors="replace").rstrip())
            raise AssertionError(f"{way.name} has ended: {client.errors[-3:]}")
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run("subscribe"))]
        await until(lambda: client.is_subscribed, f"{way.name} is subscribed", READY_S)
        tasks.append(group.create_task(run("publish")))
        await until(lambda: len(client.got) > 10, f"{way.name} hears itself", READY_S)
        yield client
        tasks.pop().cancel()
        await asyncio.sleep(0)
        try:
            await until(lambda: not client.lost, "all has come", 5.0)
        except AssertionError:
            pass  # it is in the table
        tasks.pop().cancel()


@asynccontextmanager
async def all_talking(path: Path, chosen: Sequence[Way], shards: int) -> AsyncIterator[tuple[Cluster, list[Client]]]:
    copy_scripts(Application("", ["node"], INSTALLED))
    async with running(path, shards=shards) as cluster, proxy(path, cluster) as balanced, AsyncExitStack() as stack:
        direct = cluster.url.removeprefix("redis://")
        programs = [talking(way, balanced if way.mode == "haproxy" else direct) for way in chosen]
        yield cluster, [await stack.enter_async_context(each) for each in programs]


async def go_on(clients: Sequence[Client]) -> None:
    """Returns when everybody publishes and hears again."""
    before = [(client, len(client.sent), len(client.got)) for client in clients]

    def silent() -> list[str]:
        return [c.way.name for c, sent, got in before if len(c.sent) < sent + 20 or len(c.got) < got + 20]

    try:
        await until(lambda: not silent(), "everybody goes on", READY_S)
    except AssertionError:
        raise AssertionError(f"without the dead node these do not go on: {silent()}") from None


async def sentinel_master(cluster: Cluster) -> Node:
    async with Redis(port=cluster.node(2).resp_port) as client:
        _, port = await client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    return next(node for node in cluster.nodes if node.resp_port == int(port))


async def freeze(node: Node, clients: Sequence[Client]) -> None:
    """Stops a node's process until every client that can leave a silent node has done so."""
    node.pause()
    try:
        await go_on([client for client in clients if client.way.leaves_frozen_node])
    finally:
        node.resume()
    await node.wait_ready()
    await go_on(clients)


def installed(ways: Sequence[Way]) -> list[Way]:
    return [way for way in ways if way.needs.exists()]


@pytest.mark.needs(GO, HAPROXY)
@pytest.mark.timeout(240)
@pytest.mark.parametrize("shards", [1, variation(8)])
async def test_clients_find_another_node(tmp_path: Path, shards: int) -> None:
    async with all_talking(tmp_path, [way for way in WAYS if way.library in QUICK], shards) as (cluster, clients):
        node = cluster.node(1)  # the one that clients of Sentinel use
        await node.kill()
        await go_on(clients)
        await node.start()
        await node.wait_ready()
        await freeze(await sentinel_master(cluster), clients)
    for client in clients:
        print(client.row(), *client.errors[:3], sep="\n    ")
        is_named = client.way.name != "ioredis, cluster"  # which names that connection itself
        assert not (client.lost and is_named), "its subscriber has a durable name"


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("at", range(0, len(WAYS), TOGETHER))
async def test_the_table(at: int, tmp_path: Path) -> None:
    now = asyncio.get_running_loop().time
    async with all_talking(tmp_path, installed(WAYS[at : at + TOGETHER]), shards=8) as (cluster, clients):
        for number in range(KILLS):
            begun, node = now(), cluster.nodes[number % 3]
            await node.kill()
            await keep_up("the outage", DOWN_S)
            await node.start()
            await node.wait_ready()
            await pace(max(0.0, begun + PERIOD_S - now()))
    for client in clients:
        print(
            "\n" + client.row(), *sorted({error.split(" ", 2)[-1][:100] for error in client.errors})[:5], sep="\n    "
        )
        write_row(client)
    for client in clients:
        if client.way.library in QUICK:
            assert max(client.silence_s.values()) < SILENCE_S_MAX, client.row()


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("mode", ["sentinel", "cluster"])
async def test_frozen_nodes(mode: str, tmp_path: Path) -> None:
    """Freezes the first node twice, because clients move the node that last answered to the front of their lists."""
    chosen = [way for way in WAYS if way.leaves_frozen_node and way.mode == mode]
    async with all_talking(tmp_path, chosen, shards=1) as (cluster, clients):
        for number in (1, 2, 3, 1):
            await freeze(cluster.node(number), clients)
    print("", *[client.row() for client in clients], sep="\n")


def write_row(client: Client) -> None:
    """Into the page, in place of the row that this way has there."""
    head = f"| {client.way.library} | {client.way.mode} |"
    lines = [client.row() if line.startswith(head) else line for line in PAGE.read_text().splitlines()]
    assert client.row() in lines, f"{PAGE.name} has no row for {client.way.name}"
    PAGE.write_text("\n".join(lines) + "\n")
