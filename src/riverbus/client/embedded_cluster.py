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
from riverbus.runtime.config.apps import apps_of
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
    """`async with EmbeddedCluster() as cluster: async with cluster.connect() as bus: ...`

    `settings` has the keys of a configuration file, such as {"history": {"count": 100}}. By default there is one shard,
    so one node leads all channels.
    """

    def __init__(self, nodes: int = NODES_DEFAULT, settings: Mapping[str, Any] | None = None) -> None:
        """Raises ConfigError for bad settings, and ValueError."""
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
        """Returns when every node can commit. Calls that need the cluster start it themselves.

        Raises RuntimeError if the cluster runs on another event loop.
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
        """Idempotent. Closes the buses that `connect` gave."""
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
        """A bus that connects to this node first, and to the others when the node fails."""
        bus = Bus(ClusterDialer(self, node), deadline)
        self._buses.append(bus)
        return bus

    async def listen(self) -> str:
        """A URL of all nodes, on loopback, for redis-py or riverbus.connect()."""
        await self.start()
        cluster = self.running
        _listening.add(self)
        ports = [await cluster.listen(number) for number in cluster.numbers if number in cluster.nodes]
        return "redis://" + ",".join(f"127.0.0.1:{port}" for port in ports)

    async def listen_http(self, node: int = 1) -> str:
        """The URL of a node's web port, on loopback: for WebSockets, event streams, HTTP streams and the HTTP API.

        It serves the apps of the settings, or else the built-in app. A node keeps its port when it restarts.
        """
        await self.start()
        cluster = self.running
        if node not in cluster.nodes:
            raise ValueError(f"node must be one of the running nodes {sorted(cluster.nodes)}, got {node!r}")
        _listening.add(self)
        return f"http://127.0.0.1:{await cluster.listen_http(node)}"

    def _first_app(self) -> App:
        return apps_of(self._configs[0].app)[0]

    # --- faults -------------------------------------------------------------------------------------------------------

    def leader(self, channel: str | bytes = b"") -> int:
        """The number of the node that leads the channel, or 0. Raises RuntimeError before the start."""
        return self.running.leader(name_to_bytes(channel))

    async def failover(self, channel: str | bytes = b"") -> int:
        """Kill the node that leads the channel, wait for a new leader, start the node again, and return its number.

        The node's connections end, and commands in flight on them have an unknown outcome. The new leader is there
        after 0.2 s.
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
        """Its connections end and its port closes. The others elect a new leader if they are a majority."""
        await self.start()
        await self.running.kill(node)

    async def restart(self, node: int) -> None:
        """Start a killed node again, with what it had on its disk. If a majority runs, wait until it can serve."""
        cluster = self.running
        await cluster.restart(node)
        if len(cluster.nodes) * 2 > len(cluster.numbers):
            await cluster.wait_ready([node])

    @asynccontextmanager
    async def partition(self, *nodes: int) -> AsyncIterator[tuple[int, ...]]:
        """Cut these nodes off from the others while the context lasts. By default the leader alone is cut off.

        Clients stay connected to all nodes. The smaller side answers writes with -UNKNOWN or -CLUSTERDOWN within a
        second. Then a bus of `connect` tries another node, and a plain Redis client raises the error. When the context
        ends, every node can commit again.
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
        """While the context lasts, present subscribers receive nothing, as if they did not read their sockets.

        When it ends, they receive what the channels still retain, and a gap if some messages are gone. A client whose
        heartbeat has no answer for 3 s, its reply time-out, makes a new connection instead.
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
