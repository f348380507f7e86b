"""A cluster inside this process, for tests of programs that use Riverbus.

Its nodes are real (runtime/embedded/cluster.py). A test causes faults by name: `failover`, `partition` and
`slow_consumers`. `connect` returns a bus like riverbus.connect(), and `listen` returns a URL for any Redis client.

The cluster starts when it is first used, on the event loop that runs then. It ends with that loop if nobody closed it.
contrib/pytest_plugin.py has a fixture for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from riverbus.client.address import Address
from riverbus.client.bus import Bus
from riverbus.client.connection import Connection, PushHandler
from riverbus.client.embedded import configuration, dial_node
from riverbus.client.lifetime import until_loop_ends
from riverbus.client.values import name_to_bytes
from riverbus.messages.pusher import App
from riverbus.runtime.embedded import cluster as embedded_cluster

NODES_DEFAULT = 3
# Keeps these clusters alive. A program may keep only the URL, and the garbage collector would then close the cluster.
_listening: set[EmbeddedCluster] = set()


class ClusterDialer:
    """Connects to a given node first, and to the next one at each later try."""

    def __init__(self, cluster: EmbeddedCluster, first: int) -> None:
        self._cluster = cluster
        self._next = cluster.numbers.index(first)

    def __str__(self) -> str:
        return "in this process"

    async def dial(self, on_push: PushHandler | None = None) -> Connection:
        await self._cluster.start()
        numbers = self._cluster.numbers
        number = numbers[self._next]
        self._next = (self._next + 1) % len(numbers)
        node = self._cluster.running.nodes.get(number)
        if node is None:
            raise ConnectionError(f"node {number} is dead: restart({number}) starts it again")
        return await dial_node(node, on_push)

    async def close(self) -> None:
        return None


class EmbeddedCluster:
    """A cluster that runs inside this process, so that you can test how your program handles failures.

    Enter `async with EmbeddedCluster() as cluster`, and then `async with cluster.connect() as bus`.

    `settings` accepts the same keys as a configuration file, for example `{"history": {"count": 100}}`. By default, the
    cluster has one shard, so one node is the leader for all channels.
    """

    def __init__(self, nodes: int = NODES_DEFAULT, settings: Mapping[str, Any] | None = None) -> None:
        """Raises `ConfigError` for invalid settings, and `ValueError` if `nodes` is less than 1."""
        if nodes < 1:
            raise ValueError(f"nodes must be at least 1, got {nodes!r}")
        self.numbers = tuple(range(1, nodes + 1))
        self._configs = [configuration(settings, id=number) for number in self.numbers]
        self._cluster: embedded_cluster.EmbeddedCluster | None = None
        self._starting: asyncio.Task[None] | None = None
        self._lifetime: AsyncGenerator[None, None] | None = None
        self._buses: list[Bus] = []

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop on which the cluster runs, or None."""
        return None if self._cluster is None else self._cluster.loop

    async def __aenter__(self) -> EmbeddedCluster:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def start(self) -> None:
        """Start the cluster, and wait until every node can commit writes.

        Calls that need a running cluster start it automatically. Raises `RuntimeError` if the cluster is already
        running on another event loop.
        """
        if self._starting is None:
            self._cluster = embedded_cluster.EmbeddedCluster(self._configs)
            self._lifetime = until_loop_ends(self._end)
            self._starting = self._cluster.loop.create_task(self._cluster.start())
        elif self.loop is not asyncio.get_running_loop():
            raise RuntimeError("the cluster runs on another event loop: connect to the URL of listen() from this one")
        if not self._starting.done() or self._starting.exception() is not None:
            await asyncio.shield(self._starting)

    async def close(self) -> None:
        """Stop the cluster, and close the buses that `connect` returned. This method is idempotent."""
        if self._lifetime is not None:
            await self._lifetime.aclose()

    async def _end(self) -> None:
        _listening.discard(self)
        self._lifetime = None
        starting, self._starting = self._starting, None
        if starting is not None and not starting.done():
            starting.cancel()
            await asyncio.wait([starting])
        buses, self._buses = self._buses, []
        for bus in buses:
            await bus.close()
        cluster, self._cluster = self._cluster, None
        if cluster is not None:
            await cluster.close()

    # --- clients ------------------------------------------------------------------------------------------------------

    def connect(self, node: int = 1, deadline: float = Address.deadline) -> Bus:
        """Return a bus that connects to `node` first, and to another node if that node fails.

        `deadline` is the number of seconds for which a failed call is retried.
        """
        bus = Bus(ClusterDialer(self, node), deadline)
        self._buses.append(bus)
        return bus

    async def listen(self) -> str:
        """Open a loopback port on each running node, and return a URL for redis-py or `riverbus.connect`."""
        await self.start()
        cluster = self.running
        _listening.add(self)
        ports = [await cluster.listen(number) for number in cluster.numbers if number in cluster.nodes]
        return "redis://" + ",".join(f"127.0.0.1:{port}" for port in ports)

    async def listen_http(self, node: int = 1) -> str:
        """Open a node's HTTP port on the loopback interface, and return its URL.

        The port serves WebSockets, server-sent events, HTTP streams and the HTTP API for the apps in `settings`, or for
        the built-in app if `settings` has no app and requires no password. A node keeps the same port when it restarts.

        Raises `ValueError` if the node is not running.
        """
        await self.start()
        cluster = self.running
        if node not in cluster.nodes:
            raise ValueError(f"node must be one of the running nodes {sorted(cluster.nodes)}, got {node!r}")
        _listening.add(self)
        return f"http://127.0.0.1:{await cluster.listen_http(node)}"

    def _first_app(self) -> App:
        if not (apps := self._configs[0].apps):
            raise ValueError("settings that require a password must have an app, because the built-in app is off")
        return apps[0]

    # --- faults -------------------------------------------------------------------------------------------------------

    def leader(self, channel: str | bytes = b"") -> int:
        """Return the number of the node that is the leader for `channel`, or 0 if there is no leader.

        Raises `RuntimeError` if the cluster has not been started.
        """
        return self.running.leader(name_to_bytes(channel))

    async def failover(self, channel: str | bytes = b"") -> int:
        """Kill the leader for `channel`, wait for a new leader, restart the killed node, and return its number.

        The killed node's connections are closed, and the outcome of commands that were in flight on them is unknown.
        Electing the new leader takes 0.2 seconds.

        Raises `RuntimeError` if there is no leader, or if the remaining nodes would not form a quorum.
        """
        await self.start()
        number = self.leader(channel)
        if number == 0:
            raise RuntimeError("no node leads: end the partition, or restart killed nodes, before failover()")
        if (len(self.running.nodes) - 1) * 2 <= len(self.numbers):
            raise RuntimeError("failover() would leave no majority: use at least 3 nodes, and restart killed ones")
        await self.kill(number)
        await self.running.wait_ready(sorted(self.running.nodes))
        await self.restart(number)
        return number

    async def kill(self, node: int) -> None:
        """Kill a node, closing its connections and its port.

        If the remaining nodes form a quorum, they elect a new leader when necessary.
        """
        await self.start()
        await self.running.kill(node)

    async def restart(self, node: int) -> None:
        """Restart a killed node with the data that it had persisted.

        If a quorum of nodes is then running, this method waits until the node can serve clients.
        """
        cluster = self.running
        await cluster.restart(node)
        if len(cluster.nodes) * 2 > len(cluster.numbers):
            await cluster.wait_ready([node])

    @asynccontextmanager
    async def partition(self, *nodes: int) -> AsyncIterator[tuple[int, ...]]:
        """Isolate `nodes` from the rest of the cluster for the duration of an `async with` block.

        By default, only the leader is isolated. Clients stay connected to all nodes.

        Nodes on the minority side answer writes with `-UNKNOWN` or `-CLUSTERDOWN` within a second. A bus from `connect`
        then tries another node, whereas a plain Redis client raises the error. When the block has ended, every node can
        commit writes again.
        """
        await self.start()
        cluster = self.running
        group = nodes or (self.leader(),)
        cluster.cut_off(group)
        try:
            yield group
        finally:
            if self._cluster is cluster:
                cluster.mend()
                await cluster.wait_ready(sorted(cluster.nodes))

    @asynccontextmanager
    async def slow_consumers(self) -> AsyncIterator[None]:
        """Pause delivery to existing subscribers during an `async with` block, as if they had fallen far behind.

        When the block ends, the subscribers receive the messages that are still retained, and a gap if any messages
        were removed. A plain Redis client is disconnected instead of receiving a gap. If a client's heartbeat is
        unanswered for its reply timeout of 3 seconds, the client opens a new connection instead of waiting.
        """
        await self.start()
        self.running.hold_subscribers()
        try:
            yield
        finally:
            if self._cluster is not None:
                self._cluster.release_subscribers()

    @property
    def running(self) -> embedded_cluster.EmbeddedCluster:
        """The nodes. Raises RuntimeError before the start."""
        if self._cluster is None:
            raise RuntimeError("the cluster is not running: await start() first")
        return self._cluster
