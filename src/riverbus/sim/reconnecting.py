"""What the simulated Redis clients have in common: they connect to some node, and to another one when that fails."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from riverbus.sim.clients import SimConnection
from riverbus.sim.cluster import SimCluster
from riverbus.sim.process import SimProcess

PATIENCE_S = (
    4.0,
    16.0,
)  # without an answer a client goes elsewhere: sooner than redis-py, or after the longest wait


class Reconnecting:
    """Keeps a connection to a running node or gateway."""

    def __init__(self, world: SimCluster, name: str, seeds: Random | None = None) -> None:
        """With `seeds` of its own, it takes nothing from the world's random stream."""
        self.world = world
        self.name = f"{world.era}{name}"
        self.random = Random((seeds or world.random).getrandbits(64))
        self.patience_s = Random(f"{name} of {world.options.seed}").choice(PATIENCE_S)
        self.connection: SimConnection | None = None
        self.connections = 0
        self.is_stopped = False
        world.clock.after(self.random.uniform(0.0, 0.5), self.connect)

    @property
    def node_id(self) -> int:
        return 0 if self.connection is None else self.connection.node.id

    def stop(self) -> None:
        self.is_stopped = True

    @property
    def must_stay(self) -> bool:
        """G1: a running gateway never closes this connection."""
        return False

    def servers(self) -> Sequence[SimProcess]:
        return self.world.servers()

    def connect(self) -> None:
        serving = self.servers()
        if not serving or self.connection is not None:
            self.world.clock.after(0.2, self.connect)
            return
        self.connect_to(self.random.choice(serving))

    def connect_to(self, node: SimProcess) -> None:
        self.connections += 1
        connection: SimConnection

        def on_closed() -> None:
            if self.connection is connection:
                if self.must_stay and not connection.has_lost_its_process:
                    node.on_sent_away(self.name)
                self._leave()

        address = f"{self.name}:{self.connections}"
        connection = SimConnection(self.world.clock, self.random, node, address, self.on_reply, on_closed)
        self.connection = connection
        self.on_connected()

    def send(self, data: bytes) -> None:
        assert self.connection is not None
        self.connection.send(data)

    def leave(self, vanishing: float = 0.0) -> None:
        """Hang up and go to another node. With the probability `vanishing`, the connection is not closed."""
        if self.connection is not None:
            if vanishing and self.random.random() < vanishing:
                self.connection.vanish()
            self.connection.hang_up()
            self._leave()

    def _leave(self) -> None:
        self.connection = None
        self.on_closed()
        self.world.clock.after(self.random.uniform(0.05, 0.5), self.connect)

    def check_reply(
        self, reply: object, invoked: float, blocks_s: float = 0.0, is_forwarded: bool = True, not_before: float = 0.0
    ) -> None:
        """Has the reply judged by wait_checker.py. Until `not_before`, the command may have been held back."""
        if self.connection is not None:
            self.world.waits.on_reply(self.connection.node, invoked, reply)
            self.world.waits.on_answered(self.connection.node, max(invoked, not_before), blocks_s, is_forwarded)

    def _is_unreadable(self, reply: object) -> bool:
        """Only a node with a damaged tree may say so."""
        is_rotten = self.connection is not None and self.connection.node.may_be_unreadable
        return is_rotten and isinstance(reply, Exception) and "can't read its history" in str(reply)

    def on_connected(self) -> None:
        raise AssertionError("each kind of client says what it does first")

    def on_reply(self, reply: object) -> None:
        raise AssertionError("each kind of client knows what it asked")

    def on_closed(self) -> None: ...
