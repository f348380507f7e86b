"""Several nodes inside a program, for tests. They can be killed, and cut off from each other.

The nodes have real engines, so a client sees a failover as in a real cluster.
Their links, logs and snapshots are in memory. A killed node comes back with everything that it had synced.

client/embedded_cluster.py is the interface for programs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import permutations
from random import SystemRandom

from riverbus._native import Log
from riverbus.core.consensus.members import Members
from riverbus.core.ports.interfaces import SnapshotFile
from riverbus.messages.peer import PeerMessage
from riverbus.runtime.config.config import Config
from riverbus.runtime.embedded.node import (
    EmbeddedConnection,
    EmbeddedNode,
    ForgottenSnapshots,
    Membership,
    MemorySnapshotFile,
    NoLinks,
)

READY_S = 15.0  # time for two elections on a busy machine
_REPLAY_S = 1.0  # a restart waits so long for the node to take clients. It may need a majority for that
POLL_S = 0.01


class MemoryLinks(NoLinks):
    """Implements `Links` of core/ports/interfaces.py. Messages of one turn arrive in a later one, in order."""

    def __init__(self, cluster: EmbeddedCluster, node: int) -> None:
        self._cluster = cluster
        self._node = node
        self._gathered: dict[int, list[PeerMessage]] = {}

    def send(self, peer: int, message: PeerMessage) -> None:
        if peer not in self._gathered:
            self._gathered[peer] = []
            self._cluster.loop.call_soon(self._deliver, peer)
        self._gathered[peer].append(message)

    def is_up(self, peer: int) -> bool:
        return self._cluster.is_linked(self._node, peer)

    def _deliver(self, peer: int) -> None:
        messages = self._gathered.pop(peer)
        if self.is_up(peer):
            self._cluster.nodes[peer].on_messages(self._node, messages)


class MemorySnapshots(ForgottenSnapshots):
    """Keeps a node's snapshots in memory, for its restart and for the other nodes."""

    def __init__(self, cluster: EmbeddedCluster, node: int) -> None:
        super().__init__()
        self._cluster = cluster
        self._node = node

    def create(self, shard: int, index: int) -> SnapshotFile:
        return MemorySnapshotFile(lambda slices: self.files.update({(shard, index): slices}))

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> None:
        def finish() -> None:
            slices = self._cluster.snapshots[peer].files.get((shard, index))
            if not self._cluster.is_linked(self._node, peer):
                done("the peer cannot be reached")
            elif slices is None:
                done("not found")
            else:
                self.files[shard, index] = list(slices)
                done(None)

        self._cluster.loop.call_soon(finish)


class EmbeddedCluster:
    """Several nodes in one process, which a test can kill, restart and cut off from each other.

    Call `start` first and `close` last. Nodes are numbered from 1.
    """

    def __init__(self, configs: Sequence[Config]) -> None:
        self.loop = asyncio.get_running_loop()
        self.numbers = tuple(config.node.id for config in configs)
        self.nodes: dict[int, EmbeddedNode] = {}
        self.snapshots = {number: MemorySnapshots(self, number) for number in self.numbers}
        self._configs = dict(zip(self.numbers, configs, strict=True))
        self._logs = {number: Log.in_memory(number) for number in self.numbers}
        self._cut: set[tuple[int, int]] = set()
        self._ports: dict[int, int] = {}
        self._http_ports: dict[int, int] = {}
        self._opening_http = asyncio.Lock()
        self._held: list[EmbeddedConnection] = []

    # --- start and end ------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Starts all nodes, and returns when every node can commit."""
        for number in self.numbers:
            self._open(number)
        for node in self.nodes.values():
            node.campaign()
        await self.wait_ready(self.numbers)

    async def close(self) -> None:
        """Closes all nodes and their logs. Idempotent."""
        nodes, self.nodes = self.nodes, {}
        for node in nodes.values():
            await node.close()
        logs, self._logs = self._logs, {}
        for log in logs.values():
            log.close()

    async def kill(self, number: int) -> None:
        """End the node's connections. Everything that it had not synced is lost."""
        node = self.nodes.pop(number)
        node.abort()
        await node.close()
        log = self._logs[number]
        self._logs[number] = log.crash(SystemRandom().getrandbits(64))
        log.close()
        for other in self.nodes:
            self._report_link(other, number, is_up=False)

    async def restart(self, number: int) -> None:
        """Start a killed node again, with everything that it had synced."""
        self._open(number)
        node = self.nodes[number]
        give_up_at = self.loop.time() + _REPLAY_S
        while not node.is_serving():
            if self.loop.time() > give_up_at:
                break
            await asyncio.sleep(POLL_S)
        if number in self._ports:
            await self.nodes[number].listen(self._ports[number])
        if self._http_ports:
            self._http_ports[number] = await node.listen_http(self._http_ports.get(number, 0))

    async def listen(self, number: int) -> int:
        """A port on loopback for clients with sockets. A node keeps its port when it restarts."""
        if number not in self._ports:
            self._ports[number] = await self.nodes[number].listen(0)
        return self._ports[number]

    async def listen_http(self, number: int) -> int:
        """Returns a running node's web port. All nodes open theirs, since any may have to post an app's webhooks."""
        async with self._opening_http:
            for each in sorted(self.nodes.keys() - self._http_ports.keys()):
                self._http_ports[each] = await self.nodes[each].listen_http(0)
        return self._http_ports[number]

    def _open(self, number: int) -> None:
        members = Members.founding(number, self.numbers)
        membership = Membership(members, self._logs[number], MemoryLinks(self, number), self.snapshots[number])
        node = self.nodes[number] = EmbeddedNode(self._configs[number], None, membership)
        node.open()
        for other in self.numbers:
            if other != number and self.is_linked(number, other):
                self._report_link(other, number, is_up=True)

    # --- the links ----------------------------------------------------------------------------------------------------

    def is_linked(self, one: int, other: int) -> bool:
        return one in self.nodes and other in self.nodes and (one, other) not in self._cut

    def cut_off(self, group: Sequence[int]) -> None:
        """Cut the links between these nodes and the others."""
        for one, other in permutations(self.numbers, 2):
            if (one in group) != (other in group) and (one, other) not in self._cut:
                self._cut.add((one, other))
                self._report_link(one, other, is_up=False)

    def mend(self) -> None:
        cut, self._cut = sorted(self._cut), set()
        for one, other in cut:
            if self.is_linked(one, other):
                self._report_link(one, other, is_up=True)

    def _report_link(self, number: int, peer: int, is_up: bool) -> None:
        if (node := self.nodes.get(number)) is not None:
            (node.on_up if is_up else node.on_down)(peer)

    # --- what is asked ------------------------------------------------------------------------------------------------

    async def wait_ready(self, numbers: Sequence[int]) -> None:
        """Wait until these nodes can commit. Raises TimeoutError with the reasons why they can't."""
        give_up_at = self.loop.time() + READY_S
        while reasons := [f"node {number}: {each}" for number in numbers for each in self.nodes[number].unready()]:
            if self.loop.time() > give_up_at:
                raise TimeoutError(f"the embedded cluster is not ready after {READY_S:g} s: {'; '.join(reasons)}")
            await asyncio.sleep(POLL_S)

    def leader(self, channel: bytes) -> int:
        """The node that leads the channel's shard in the eyes of a majority, or 0."""
        seen = [self.nodes[number].leader(channel) for number in sorted(self.nodes)]
        for leader in seen:
            if leader in self.nodes and seen.count(leader) * 2 > len(self.numbers):
                return leader
        return 0

    # --- subscribers that do not read ---------------------------------------------------------------------------------

    def hold_subscribers(self) -> None:
        """Send nothing more to the present subscribers, as if they did not read their sockets."""
        for number in sorted(self.nodes):
            for connection in self.nodes[number].subscribers():
                connection.hold()
                self._held.append(connection)

    def release_subscribers(self) -> None:
        held, self._held = self._held, []
        for connection in held:
            connection.release()
