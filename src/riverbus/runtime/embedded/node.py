"""A node inside a program. It runs the engine that every node runs, for clients in the same process.

Its data is in memory, or in a directory that a later run can open again. `riverbus serve` can open the directory too,
with the same number of shards. Only a node with a directory starts threads, which write its files.

A program has no configuration file to reload, and it manages its own log and garbage collector. So this node has no
`reload`, logs no warnings, and does not use collector.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from riverbus import limits
from riverbus._native import Log
from riverbus.core.consensus.members import Members
from riverbus.core.ports.interfaces import Links, SnapshotFile, Snapshots
from riverbus.messages.peer import PeerMessage
from riverbus.runtime.clients.server import ClientConnection, ClientServer
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.units import Address
from riverbus.runtime.driver import Driver
from riverbus.runtime.embedded.transport import MemoryTransport, join


class NoLinks:
    """Implements `Links` of core/ports/interfaces.py for a node without peers."""

    def send(self, peer: int, message: PeerMessage) -> None:
        raise AssertionError("a bug in Riverbus: a cluster of one node sends to a peer")

    def flush(self) -> None:
        return None

    def is_up(self, peer: int) -> bool:
        return False

    def backlog_bytes(self, peer: int) -> int:
        return 0


@dataclass(eq=False)
class MemorySnapshotFile:
    """Implements `SnapshotFile` of core/ports/interfaces.py."""

    keep: Callable[[list[bytes]], None] | None  # gets the slices at the commit. None: nobody will read them
    slices: list[bytes] = field(default_factory=list)
    backlog_bytes: int = 0

    def write(self, framed_slice: bytes) -> None:
        if self.keep is not None:
            self.slices.append(framed_slice)

    def commit(self, done: Callable[[str | None], None]) -> None:
        if self.keep is not None:
            self.keep(self.slices)
        asyncio.get_running_loop().call_soon(done, None)

    def abort(self) -> None:
        self.slices = []


class ForgottenSnapshots:
    """Implements `Snapshots` of core/ports/interfaces.py for a node that never restarts and has no peers.

    It keeps no file. The log in memory can be cut because a snapshot was taken.
    """

    def __init__(self) -> None:
        self.files: dict[tuple[int, int], list[bytes]] = {}  # by shard and index, if a subclass keeps them

    def create(self, shard: int, index: int) -> SnapshotFile:
        return MemorySnapshotFile(None)

    def indexes(self, shard: int) -> list[int]:
        return sorted(index for number, index in self.files if number == shard)

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        if (shard, index) not in self.files:
            raise FileNotFoundError(f"snapshot {index} of shard {shard} was not kept")
        return iter(list(self.files[shard, index]))

    def delete(self, shard: int, index: int) -> None:
        self.files.pop((shard, index), None)

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> None:
        done("there are no peers")


class Membership(NamedTuple):
    """The surroundings of one of several nodes in a process. The log outlives the node."""

    members: Members
    log: Log
    links: Links
    snapshots: Snapshots


class EmbeddedNode(Driver):
    """A node inside a program, for clients in the same process.

    Call `start`, then `connect` any number of protocols, and `close` at the end.
    """

    def __init__(self, config: Config, data: Path | None, membership: Membership | None = None) -> None:
        assert data is None or membership is None, "an embedded node with peers must be in memory, got a data directory"
        super().__init__(config, data)
        self._membership = membership
        self._abort_web: Callable[[], None] | None = None
        self._end_reason = "the embedded bus was closed"
        self._starting: asyncio.Future[None] | None = None

    async def start(self) -> None:
        """Starts the node, and returns when it can commit.

        Raises IdentityError, LogError, OSError if its directory can't be used.
        """
        try:
            self.open()
            self.campaign()
            self._starting = self.loop.create_future()
            await self._starting
        except BaseException:
            await self.close()
            raise

    def _lease_clock(self) -> Callable[[], float]:
        """Returns the loop's clock, which may be virtual. All nodes of an embedded cluster share it."""
        return self.loop.time

    def open(self) -> None:
        """Start the engine. `start` calls this, but a cluster opens all its nodes before one campaigns."""
        number = self.config.node.id
        if self._membership is not None:
            self._open_engine(*self._membership)
        elif self.data is not None:
            _, log, snapshots = self._open_directory(self.data, (number,))
            self._open_engine(Members.founding(number, (number,)), log, NoLinks(), snapshots)
        else:
            log = Log.in_memory(0)
            self._opened.callback(log.close)
            self._open_engine(Members.founding(number, (number,)), log, NoLinks(), ForgottenSnapshots())

    def _new_connection(self, clients: ClientServer) -> ClientConnection:
        return EmbeddedConnection(clients, self.take, self.is_serving)

    def _end_turn(self) -> None:
        super()._end_turn()
        if self._starting is not None and self.engine is not None and self.is_serving():
            shards, rules = self.engine.shards, self.engine.maintenance.agreement.own_rules
            if all(s.replica.has_committed_in_term and s.replica.machine.rules.is_configured_as(rules) for s in shards):
                self._starting.set_result(None)
                self._starting = None

    def abort(self) -> None:
        super().abort()
        if self._abort_web is not None:
            self._abort_web()

    def fail(self, error: BaseException) -> None:
        super().fail(error)
        self._end_reason = f"the embedded bus failed: {type(error).__name__}: {error}"
        if self._starting is not None:
            self._starting.set_exception(error)
            self._starting = None

    # --- clients ------------------------------------------------------------------------------------------------------

    def is_serving(self) -> bool:
        """True if the node runs, and has applied enough of its log to take clients (core/cluster/level_gate.py)."""
        return self.engine is not None and self.engine.membership.level_gate.is_open

    def connect(self, protocol: asyncio.Protocol) -> None:
        """Connect a client's protocol with a session of this node. Raises ConnectionError if it takes no clients."""
        if self.clients is None or not self.is_serving():
            raise ConnectionError("; ".join(self.unready()))
        join(self.loop, protocol, self.clients.new_connection())

    async def listen(self, port: int) -> int:
        """Also accept clients on a port of loopback, and return the port. If it was 0, the system chooses one."""
        assert self.clients is not None
        return (await self.clients.listen(Address("127.0.0.1", port))).port

    async def listen_http(self, port: int) -> int:
        """Serve the apps on a port of loopback, and return the port. Call it at most once."""
        from riverbus.runtime.embedded.web import EmbeddedWebServer  # most embedded nodes need not load it

        assert self.engine is not None
        http = self.config.http
        server = EmbeddedWebServer(
            self.engine, self.turn, self._sessions_max(), http.proxies, compresses=http.compression
        )
        self._abort_web = server.abort
        self._opened.push_async_callback(server.close)
        server.configure(self.config.apps)
        return (await server.start(Address("127.0.0.1", port), None, is_shared=False)).port

    # --- what a test asks ---------------------------------------------------------------------------------------------

    def unready(self) -> list[str]:
        """Returns the reasons why the node can't take writes now, or an empty list."""
        return [self._end_reason] if self.engine is None else self.engine.unready()

    def leader(self, channel: bytes) -> int:
        """The node that leads the channel's shard in the eyes of this one, or 0."""
        engine = self.engine
        return 0 if engine is None else engine.shards[engine.shard_of(channel)].replica.leader

    def subscribers(self) -> list[EmbeddedConnection]:
        sessions = [] if self.engine is None else self.engine.registry.by_id.values()
        return [each.output for each in sessions if each.is_subscriber and isinstance(each.output, EmbeddedConnection)]


class EmbeddedConnection(ClientConnection):
    """A client of an embedded node, in the same process or behind a socket."""

    def __init__(self, clients: ClientServer, take: Callable[..., None], is_serving: Callable[[], bool]) -> None:
        """Makes a connection whose input goes through `take`, which is `Driver.take`.

        If a command raises, `take` ends the node, which the program's loop would not do.
        """
        super().__init__(clients)
        self._take = take
        self._is_serving = is_serving
        self._held: list[bytes] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if not self._is_serving():  # a restarted node has its port back at once
            transport.close()

    def data_received(self, data: bytes) -> None:
        self._take(super().data_received, data)

    def acknowledged_bytes(self) -> int:
        if isinstance(self.transport, MemoryTransport):
            return self.transport.delivered_bytes
        return super().acknowledged_bytes()

    # --- a client that does not read, for tests -----------------------------------------------------------------------

    def hold(self) -> None:
        """Send nothing more to the client, as if it did not read its socket and its backlog were full."""
        if self._held is None and self.session is not None:
            self._held, self.direct = [], None
            self._connections = self.session.registry.connections
            self._connections.subscriber_bytes_max = 0
            self.session.on_blocked()

    def release(self) -> None:
        held, self._held = self._held, None
        if held is not None:
            self._connections.subscriber_bytes_max = limits.SUBSCRIBER_BACKLOG_BYTES
            self.direct = None if self.is_ending else self.socket
            self.write(b"".join(held))
            self.resume_writing()

    def write(self, data: bytes) -> None:
        if self._held is None:
            super().write(data)
        else:
            self._held.append(data)

    def resume_writing(self) -> None:
        if self._held is None:
            super().resume_writing()
