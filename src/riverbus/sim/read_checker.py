"""Checks read indexes and leader leases from inside the nodes, because clients would expose a bug only by chance.

- L1: When a read index has passed, its node has every entry that any node had applied at the time of the request.
- L2: When a node is elected, no leader from an earlier term still holds a lease, even if that leader is paused.

Leases are short, and the simulated clients read too rarely to keep a lease alive. `read_around` therefore adds reads
around the time of each fault.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Protocol

from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.messages import BusError
from riverbus.sim.clock import Clock
from riverbus.sim.node import SimNode
from riverbus.sim.observer import Observer

_READS_BEFORE, _READS_AFTER = 2, 8  # at each node, around a fault


class Checked(Protocol):
    """The simulated cluster, as this checker needs it."""

    clock: Clock
    nodes: list[SimNode]
    observer: Observer

    def say(self, rule: str, subject: object, text: str) -> None: ...


class ReadChecker:
    def __init__(self, world: Checked) -> None:
        self._world = world
        world.observer.on_elected = self._check_leases

    def read_around(self, at: float) -> None:
        """Schedules reads at all nodes, so that the leaders hold leases at this time, and try to keep them."""
        for step in range(-_READS_BEFORE, _READS_AFTER):
            self._world.clock.at(at + step * limits.READ_LEASE_RENEW_S, partial(self.read_at, self._world.nodes))

    def read_at(self, nodes: Sequence[SimNode]) -> None:
        """Asks these nodes for a read index of each shard. A frozen one gets that when it wakes."""
        for node in nodes:
            if node.engine is not None:
                node.while_running(partial(self._read, node))

    def _read(self, node: SimNode) -> None:
        engine = node.input()
        for shard in range(len(engine.shards)):
            needed = self._world.observer.last_applied(shard)
            engine.await_read_index([shard], partial(self._check_read, engine, shard, needed))

    def _check_read(self, engine: Engine, shard: int, needed: int, error: BusError | None) -> None:
        applied = engine.shards[shard].replica.applied_index
        if error is None and applied < needed:
            text = f"node {engine.settings.node} read at entry {applied}, though {needed} was applied before it began"
            self._world.say("L1", f"shard {shard}", text)

    def _check_leases(self, elected: int, number: int, term: int) -> None:
        for node in self._world.nodes:
            if node.engine is None:
                continue
            shard = node.engine.shards[number]
            if shard.replica.term < term and shard.lease.is_held:
                self._world.say("L2", f"shard {number}", f"node {elected} was elected while {node} held a lease")
