"""Real `riverbus serve` processes on loopback: started, killed, paused, wiped, and never left behind.

`running(tmp_path)` gives a `Cluster` that can commit. Everything waits by asking the node itself, with a deadline. When
a test fails, the end of each node's log is printed with it.

TEST_WORKERS=2 gives every node two workers, unless its test chooses. TEST_EDGE=1 puts an edge in front of each node.
TEST_TLS=1 turns TLS on for clients (tunnels.py).
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from http.client import HTTPResponse, IncompleteRead
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import riverbus
from tests.kit import deadlines, processes
from tests.kit.launcher import launch
from tests.kit.ports import free_ports
from tests.kit.processes import POLL_S
from tests.kit.programs import need_linux
from tests.kit.tunnels import put_behind_tunnels
from tests.kit.waiting import pace, until

READY_S = 30.0
DRAFT_ERROR = "a command has failed with an internal error"
LOG_TAIL_BYTES = 6000

KEEP_EVERYTHING = """
[[channel]]
match = "*"
history = { count = 10000000, age = "24h", bytes = "2GiB" }
"""


@dataclass
class Node:
    id: int
    data: Path
    log: Path
    resp_port: int
    http_port: int
    admin_port: int
    peer_port: int
    arguments: list[str] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=dict)  # beside the tests' own
    program: tuple[str, ...] = ("riverbus.cli",)
    python: str = sys.executable  # another release has an environment of its own
    process: asyncio.subprocess.Process | None = None
    is_paused: bool = False
    command: str = "serve"
    is_fresh: bool = False  # in an interpreter of its own, as a test of memory needs
    is_dev: bool = True  # as under `riverbus dev`, which has the built-in app

    async def start(self) -> None:
        assert self.process is None, "a node is started once until it is killed"
        with self.log.open("ab") as log:
            self.process = await launch(
                *(self.python, "-m", *self.program, self.command),
                *self.arguments,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=processes.environment() | (processes.AS_DEV_NODE if self.is_dev else {}) | self.environment,
                is_fresh=self.is_fresh,
            )

    async def kill(self) -> None:
        """SIGKILL, and wait for the end."""
        await self.stop(signal.SIGKILL)

    async def stop(self, number: int = signal.SIGTERM, timeout_s: float = READY_S) -> int | None:
        process, self.process = self.process, None
        self.is_paused = False
        if process is None:
            return None
        if process.returncode is None:
            process.send_signal(number)
        async with asyncio.timeout(deadlines.deadline(timeout_s)):
            return await process.wait()

    def pause(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)
        self.is_paused = False

    async def wait_says(self, words: str, after: int = 0) -> None:
        """Until these words are in its log, behind so many characters."""
        await until(lambda: words in self.log_text()[after:], lambda: f"node {self.id} says so\n{self.log_tail()}")

    async def wait_exit(self, timeout_s: float = READY_S) -> int:
        """The exit code of a process that should end by itself."""
        assert self.process is not None
        async with asyncio.timeout(deadlines.deadline(timeout_s)):
            code = await self.process.wait()
        self.process = None
        return code

    def put_data_at(self, path: Path) -> None:
        self.arguments[self.arguments.index("--data") + 1] = str(path)
        self.data = path

    def wipe(self) -> None:
        assert self.process is None, "only a dead node's disk is lost"
        shutil.rmtree(self.data)

    async def get(self, path: str) -> tuple[int, bytes]:
        """An admin endpoint's status and body. Raises OSError when the node does not answer."""
        async with asyncio.timeout(deadlines.deadline(processes.ADMIN_ANSWER_S)):
            reader, writer = await asyncio.open_connection("127.0.0.1", self.admin_port)
            try:
                writer.write(b"GET %b HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n" % path.encode())
                answer = await reader.read()
            finally:
                writer.close()
        return parse_response(answer)

    async def is_ready(self) -> bool:
        return await asyncio.to_thread(processes.is_ready, self.admin_port)

    async def status(self) -> dict[str, Any]:
        """Raises OSError or TimeoutError when the node does not answer."""
        code, body = await self.get("/status")
        assert code == 200, body
        found: dict[str, Any] = json.loads(body)
        return found

    async def wait_ready(self, timeout_s: float = READY_S) -> None:
        give_up_at = time.monotonic() + deadlines.deadline(timeout_s)
        while await asyncio.to_thread(
            processes.is_starting, self.admin_port, self.process and self.process.returncode, self.log_tail, give_up_at
        ):
            await pace(POLL_S)

    def log_text(self) -> str:
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def log_tail(self) -> str:
        return f"--- log of node {self.id} ---\n{self.log_text()[-LOG_TAIL_BYTES:]}"

    def workers(self) -> dict[int, int]:
        """The id of each worker's latest process, by its number."""
        lines = [json.loads(line) for line in re.findall(r".*a worker starts.*\n", self.log_text())]
        return {line["worker"]: line["process"] for line in lines}

    def rss_bytes(self) -> int:
        assert self.process is not None
        need_linux()
        for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) * 1024
        raise AssertionError("no VmRSS")

    def descriptors(self) -> int:
        assert self.process is not None
        need_linux()
        return len(list(Path(f"/proc/{self.process.pid}/fd").iterdir()))


class Cluster:
    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes

    @property
    def url(self) -> str:
        return "redis://" + ",".join(f"127.0.0.1:{node.resp_port}" for node in self.nodes)

    def connect(self, deadline: float = 30.0) -> riverbus.Bus:
        return riverbus.connect(self.url, deadline=deadlines.deadline(deadline), wait=True)

    def node(self, node_id: int) -> Node:
        return self.nodes[node_id - 1]

    async def start(self) -> None:
        for node in self.nodes:
            if node.process is None:
                await node.start()

    async def wait_ready(self, timeout_s: float = READY_S) -> None:
        await asyncio.gather(*(node.wait_ready(timeout_s) for node in self.nodes))

    async def statuses(self) -> list[dict[str, Any]]:
        return await asyncio.gather(*(node.status() for node in self.nodes))

    async def busiest_leader(self) -> Node:
        """Returns the node that leads the most shards, as a node that is ready sees it. Waits out an election."""
        leaders: list[int] = []

        async def are_known() -> bool:
            for node in self.nodes:
                if node.process is not None and not node.is_paused and await node.is_ready():
                    leaders[:] = [shard["leader"] for shard in (await node.status())["shards"]]
                    return all(leaders)
            return False

        await until(are_known, "a ready node knows the leader of each shard")
        return self.node(max(sorted(set(leaders)), key=leaders.count))

    async def wait_converged(self, timeout_s: float = READY_S) -> list[dict[str, Any]]:
        """All replicas of each shard at the same entry with the same hash, nothing being written. Their statuses."""
        states = []

        async def converged_statuses() -> list[dict[str, Any]] | None:
            statuses = await self.statuses()
            states[:] = [[(s["shard"], s["applied"], s["hash"]) for s in each["shards"]] for each in statuses]
            return statuses if all(state == states[0] for state in states) else None

        return await until(converged_statuses, lambda: f"the replicas converge: {states}", timeout_s)

    def newcomer(self, node_id: int) -> Node:
        """A node with an empty disk that joins the others. It is not started yet."""
        first = self.nodes[0]
        node = _new_node(first.log.parent, node_id)
        words = [*first.arguments, *node.arguments]
        given = dict(zip(words[::2], words[1::2], strict=True))
        del given["--cluster"]
        given["--join"] = ",".join(f"127.0.0.1:{each.peer_port}" for each in self.nodes)
        node.arguments = [word for option in given.items() for word in option]
        self.nodes.append(node)
        return node

    async def close(self) -> None:
        for node in self.nodes:
            await node.kill()


def _new_node(path: Path, node_id: int) -> Node:
    data = path / f"node{node_id}"
    ports = dict(zip(("resp", "http", "admin", "peer"), free_ports(4), strict=True))
    arguments = [*processes.serve_arguments(data, ports), "--node-id", str(node_id)]
    node = Node(node_id, data, data.with_suffix(".log"), *ports.values(), arguments)
    if os.environ.get("TEST_EDGE") == "1":  # every node's clients connect to an edge in front of it
        from tests.kit.edges import fronted  # that module builds on this one

        node = fronted(node)
    if os.environ.get("TEST_TLS") == "1":
        put_behind_tunnels(node)
    return node


def make_cluster(
    path: Path, count: int = 3, shards: int = 1, config: str = KEEP_EVERYTHING, workers: int | None = None
) -> Cluster:
    """Directories, ports and arguments of a cluster whose processes are not started yet."""
    secret = path / "secret"
    secret.write_text("a secret of this test only\n")
    secret.chmod(0o600)
    config_file = path / "riverbus.toml"
    config_file.write_text(config)
    nodes = [_new_node(path, node_id) for node_id in range(1, count + 1)]
    members = ",".join(f"{node.id}=127.0.0.1:{node.peer_port}" for node in nodes)
    for node in nodes:
        node.arguments += ["--cluster", members, "--secret-file", str(secret)]
        node.arguments += ["--shards", str(shards), "--config", str(config_file)]
        node.arguments += [] if workers is None else ["--workers", str(workers)]
    return Cluster(nodes)


@asynccontextmanager
async def supervised(cluster: Cluster) -> AsyncIterator[Cluster]:
    """Started and able to commit; its logs printed when the block fails; killed at its end."""
    try:
        await cluster.start()
        await cluster.wait_ready()
        yield cluster
        for node in cluster.nodes:
            assert DRAFT_ERROR not in node.log_text(), f"node {node.id} has survived an internal error"
    except BaseException:
        for node in cluster.nodes:
            print(node.log_tail())
        raise
    finally:
        await cluster.close()


@asynccontextmanager
async def running(
    path: Path, count: int = 3, shards: int = 1, config: str = KEEP_EVERYTHING, workers: int | None = None
) -> AsyncIterator[Cluster]:
    async with supervised(make_cluster(path, count, shards, config, workers)) as cluster:
        yield cluster


async def operate(asked: Node, *words: str, code: int = 0) -> str:
    """What a `riverbus` command prints that changes the cluster through this node's socket."""
    process = await launch(
        *(*processes.PROGRAM, *words, "--data", str(asked.data)),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    said, problems = await process.communicate()
    assert process.returncode == code, (words, said.decode(), problems.decode())
    return said.decode() if code == 0 else problems.decode()


def parse_response(answer: bytes) -> tuple[int, bytes]:
    """Status and body. Raises ConnectionError if it is cut short: a node may be killed between head and body."""
    if b"\r\n\r\n" not in answer:
        raise ConnectionError("no answer")
    response = HTTPResponse(SimpleNamespace(makefile=lambda _: BytesIO(answer)))
    try:
        response.begin()
        return response.status, response.read()
    except IncompleteRead as error:
        raise ConnectionError("the answer was cut short") from error
