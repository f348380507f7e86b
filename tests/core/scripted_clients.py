"""Clients of a simulated cluster without faults. A client is a generator: it yields lines, and gets their replies."""

from random import Random

from msgspec import UNSET

from riverbus.sim.clients import SimConnection, command
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, World

CALM = {
    "shards": 1,
    "window": Window(),
    "weather": Weather(),
    "snapshot_log_bytes": 10**9,
    "snapshot_log_s": 600.0,
    "has_operator": False,
    "has_upgrade": False,
    "strays": 0,
    "stored_bytes": 0,
    "storage": UNSET,
    "drift": 0.0,
    "turn_s": 0.0001,
    "fault_kinds": ("crash",),
}


def calm_world(nodes, **changes):
    """Returns a world with a leader and one gateway. A sync takes about 5 ms."""
    world = World(Options(1, gateways=(1, 1), changes=CALM | {"nodes": nodes} | changes))
    for node in world.nodes:
        node.disk.sync_s = (0.004, 0.006)
    world.begin()
    world.clock.run_for(2)
    assert world.clock.run_for(15, lambda: world.is_led(world.nodes) and world.gateways[0].takes_clients)
    return world


def processes_of(world):
    """Returns the leader, the followers and the gateway."""
    leader = world.leader_of(0, world.nodes)
    return [leader, *(node for node in world.nodes if node is not leader), *world.gateways]


class ScriptedClient:
    """Runs a generator, which may also yield seconds to sleep. After each EXEC it takes its pool's next connection."""

    def __init__(self, world, process, steps, pool_size=1):
        self.is_done = False
        self._clock, self._steps = world.clock, steps
        self._pool = [
            SimConnection(world.clock, Random(0), process, "client", self._on_reply, lambda: None)
            for _ in range(pool_size)
        ]
        self._go_on(None)

    def _go_on(self, replies):
        try:
            self._asked, self._replies = self._steps.send(replies), []
        except StopIteration:
            self.is_done = True
            return
        if isinstance(self._asked, float):
            self._clock.after(self._asked, lambda: self._go_on(None))
        else:
            self._pool[0].send(b"".join(command(*line.encode().split()) for line in self._asked))

    def _on_reply(self, reply):
        self._replies.append(reply)
        if len(self._replies) == len(self._asked):
            if self._asked[-1] == "EXEC":
                self._pool.append(self._pool.pop(0))
            self._go_on(self._replies)


def run_all(world, clients, seconds):
    assert world.clock.run_for(seconds, lambda: all(client.is_done for client in clients))
    assert not world.observer.violations
