"""Real `riverbus edge` processes in front of a cluster of cluster.py."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from tests.kit.cluster import KEEP_EVERYTHING, READY_S, Cluster, Node, make_cluster, supervised
from tests.kit.ports import free_ports
from tests.runtime.certificates import Authority

SECRET = "a secret of this test's edges"


def secret_file(path: Path, *secrets: str) -> Path:
    path.write_text("".join(f"{secret}\n" for secret in secrets))
    path.chmod(0o600)
    return path


def take_edges(node: Node) -> None:
    """Give a node that is not started yet a port for edges. Its secrets are in `edge-secrets`, beside its log."""
    secrets = secret_file(node.log.with_name("edge-secrets"), SECRET)
    node.environment["RIVERBUS_GATEWAY_LISTEN"] = f"127.0.0.1:{free_ports(1)[0]}"
    node.environment["RIVERBUS_GATEWAY_SECRET_FILE"] = str(secrets)


def home_of(node: Node) -> str:
    return node.environment["RIVERBUS_GATEWAY_LISTEN"]


def new_edge(path: Path, number: int, homes: Sequence[str], *arguments: str, secret: str = SECRET) -> Node:
    """It is not started yet. It has no data, so `data` is the file with its secret."""
    ports = dict(zip(("resp", "http", "admin"), free_ports(3), strict=True))
    file = secret_file(path / f"edge{number}.secret", secret)
    words = [word for name, port in ports.items() for word in (f"--{name}", f"127.0.0.1:{port}")]
    words += ["--homes", ",".join(homes), "--secret-file", str(file), *arguments]
    return Node(number, file, file.with_suffix(".log"), *ports.values(), 0, words, command="edge")


@asynccontextmanager
async def with_edges(
    path: Path, nodes: int = 3, edges: int = 1, shards: int = 1, config: str = KEEP_EVERYTHING, has_tls: bool = False
) -> AsyncIterator[tuple[Cluster, list[Node]]]:
    """A cluster that can commit, and edges that know all its nodes and are ready."""
    cluster = make_cluster(path, nodes, shards, config)
    arguments, tls = [], {}
    if has_tls:
        authority = Authority(path / "tls")
        arguments = ["--homes-ca", str(authority.ca)]
        cert, key = map(str, authority.issue("server"))
        tls = {"RIVERBUS_GATEWAY_TLS_CERT": cert, "RIVERBUS_GATEWAY_TLS_KEY": key}
    for node in cluster.nodes:
        take_edges(node)
        node.environment |= tls
    front = [new_edge(path, 101 + at, [home_of(node) for node in cluster.nodes], *arguments) for at in range(edges)]
    async with supervised(Cluster([*cluster.nodes, *front])):
        yield cluster, front


async def current_home(cluster: Cluster, edge: Node) -> Node:
    await edge.wait_ready()
    return cluster.node((await edge.status())["home"])


class Fronted(Node):
    """With TEST_EDGE=1: a node whose ports for clients are those of an edge, which lives and dies with it."""

    edge: Node

    async def start(self) -> None:
        await super().start()
        await self.edge.kill()
        self.edge.arguments += self.arguments[self.arguments.index("--config") :][:2]  # for [tls], [http] and [limits]
        await self.edge.start()

    async def stop(self, number: int = signal.SIGTERM, timeout_s: float = READY_S) -> int | None:
        await self.edge.stop(number, timeout_s)
        return await super().stop(number, timeout_s)

    def pause(self) -> None:
        super().pause()
        self.edge.pause()

    def resume(self) -> None:
        super().resume()
        self.edge.resume()

    async def wait_ready(self, timeout_s: float = READY_S) -> None:
        await super().wait_ready(timeout_s)
        await self.edge.wait_ready(timeout_s)

    def log_tail(self) -> str:
        return f"{super().log_tail()}\n{self.edge.log_tail()}"


def fronted(plain: Node) -> Node:
    node = Fronted(**vars(plain))
    take_edges(node)
    node.edge = new_edge(node.log.parent, 200 + node.id, [home_of(node)])
    node.resp_port, node.http_port = node.edge.resp_port, node.edge.http_port
    node.environment["RIVERBUS_RESP_ADVERTISE"] = f"127.0.0.1:{node.resp_port}"
    return node
