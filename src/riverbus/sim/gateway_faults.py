"""Injects faults into gateways, their upstream nodes (`home`), and the network routes between the two.

These faults are chosen independently of the cluster's faults (faults.py), and occur in addition to them. They are
numbered from `FIRST`, so that their positions do not collide with those of the cluster's faults.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from random import Random

from riverbus.sim.cluster import SimCluster
from riverbus.sim.faults import Faults
from riverbus.sim.gateway import Lane, SimGateway
from riverbus.sim.node import SimNode

FIRST = 10_000


class GatewayFaults(Faults):
    def __init__(self, world: SimCluster, others: Faults) -> None:
        """Makes the faults of gateways, which share the log of the `others`."""
        super().__init__(world)
        self._drawn = FIRST
        self.log, self.struck, self.injected = others.log, others.struck, others.injected
        self._ends: list[Callable[[], None]] = []  # of the routes' faults that last now

    def _plan(self) -> tuple[Random, Sequence[str], float]:
        swarm, random = self._world.swarm, Random(f"faults of gateways of {self._world.options.seed}")
        return random, swarm.gateway_fault_kinds, swarm.gateway_fault_pace_s

    def heal_gateways(self) -> None:
        self._until = 0.0
        while self._ends:
            self._ends.pop()()
        for gateway in self._world.gateways:
            gateway.resume()
            gateway.revive()

    # --- helpers ----------------------------------------------------------------------------------------------------

    def _pick_gateway(self, random: Random) -> SimGateway:
        return random.choice(self._world.gateways)

    def _pick(self, random: Random) -> SimNode:
        return self._home_of(self._pick_gateway(random), random)

    def _home_of(self, gateway: SimGateway, random: Random) -> SimNode:
        any_node = random.choice(gateway.possible_homes)
        return gateway.home or any_node

    def _trouble(self, gateway: SimGateway, lasts: float, mend: Callable[[], None]) -> None:
        def end() -> None:
            gateway.troubles -= 1
            mend()

        def end_in_time() -> None:
            if end in self._ends:
                self._ends.remove(end)
                end()

        gateway.troubles += 1
        self._ends.append(end)
        self._world.clock.after(lasts, end_in_time)

    def _cut_lanes(self, gateway: SimGateway, lanes: Sequence[Lane], lasts: float) -> None:
        def mend() -> None:
            for lane in lanes:
                lane.cuts -= 1

        for lane in lanes:
            lane.cuts += 1
        self._trouble(gateway, lasts, mend)

    # --- gateways and their routes ------------------------------------------------------------------------------------

    def _crash_gateway(self, random: Random) -> str:
        gateway = self._pick_gateway(random)
        return f"crash of {gateway} for {self._power_loss(random, gateway, 0.05, 8.0):.2f} s"

    def _pause_gateway(self, random: Random) -> str:
        return self._pause_process(random, self._pick_gateway(random), 4.0)

    def _cut_feed(self, random: Random) -> str:
        gateway = self._pick_gateway(random)
        home, lasts = self._home_of(gateway, random), random.uniform(0.1, 5.0)
        there, back = gateway.lanes(home)
        way, lanes = random.choice((("to", [there]), ("from", [back]), ("to or from", [there, back])))
        self._cut_lanes(gateway, lanes, lasts)
        return f"for {gateway} nothing passes {way} {home} for {lasts:.2f} s"

    def _cut_off_gateway(self, random: Random) -> str:
        gateway, lasts = self._pick_gateway(random), random.uniform(0.2, 12.0)
        self._cut_lanes(gateway, [lane for node in self._world.nodes for lane in gateway.lanes(node)], lasts)
        return f"{gateway} cut off for {lasts:.2f} s"

    def _slow_feed(self, random: Random) -> str:
        gateway = self._pick_gateway(random)
        home, lasts = self._home_of(gateway, random), random.uniform(0.5, 8.0)
        is_back = random.random() < 0.8
        lane = gateway.lanes(home)[is_back]
        lane.bytes_per_s = 10 ** random.uniform(3.0, 4.7)

        def mend() -> None:
            lane.bytes_per_s = math.inf
            if (link := gateway.link) is not None:
                link.hurry()
                link.other.hurry()

        self._trouble(gateway, lasts, mend)
        return f"{gateway} has {lane.bytes_per_s:.0f} B/s {'from' if is_back else 'to'} {home} for {lasts:.2f} s"

    def _reset_feed(self, random: Random) -> str:
        gateway = self._pick_gateway(random)
        if (link := gateway.link) is not None:
            random.choice((link, link.other)).shut()
        return f"the link of {gateway} reset"

    # --- homes --------------------------------------------------------------------------------------------------------

    def _kill_home(self, random: Random) -> str:
        return f"a home: {self._crash(random)}"

    def _pause_home(self, random: Random) -> str:
        return f"a home: {self._pause(random)}"

    def _isolate_home(self, random: Random) -> str:
        return f"a home: {self._isolate(random)}"

    def _drain_home(self, random: Random) -> str:
        return f"a home: {self._stop(random)}"

    def _strand_home(self, random: Random) -> str:
        """Cuts a gateway and its home off from all other nodes.

        The gateway finds no other home, so it is there when this one catches up, perhaps by a snapshot.
        """
        gateway = self._pick_gateway(random)
        home = self._home_of(gateway, random)
        others = [node for node in self._world.nodes if node is not home]
        lasts = self._cut(random, self._world.network.ways_of([home.id]))
        self._cut_lanes(gateway, [lane for node in others for lane in gateway.lanes(node)], lasts + 2.0)
        return f"{home} and {gateway} cut off together for {lasts:.2f} s"
