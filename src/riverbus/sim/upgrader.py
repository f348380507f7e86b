"""Somebody who upgrades the simulated cluster while everything else goes on.

Its nodes begin with the first release. One after the other gets the present one, and some go back. In between the
upgrader asks to finish, and is refused until all nodes are able. In the end all are upgraded, and the new level is in
force.

M8: a node of the first release never meets what it can't read, in the log, in a snapshot, or from another node.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from riverbus.core.model.levels import LEVEL, OURS, Levels
from riverbus.core.model.membership import node_of
from riverbus.sim.clock import Clock
from riverbus.sim.node import SimNode

FIRST = Levels(1, 1)
_PACE_S = (1.0, 8.0)
_HASTE_S = 1.0
_BACK_AFTER_S = 15.0  # a request to finish that seemed to fail may still be on its way for some seconds


class Upgrader:
    def __init__(
        self, nodes: list[SimNode], clock: Clock, random: Random, restart: Callable[[SimNode, bool], None]
    ) -> None:
        """The second argument of `restart` says that the node must stop at once, without a drain."""
        self._nodes = nodes
        self._clock = clock
        self._random = random
        self._restart = restart
        self._asked_at = -_BACK_AFTER_S
        self._is_in_haste = False
        self.returns = 0
        for node in nodes:
            node.levels = FIRST
            node.disk.identity.level = 1
        self._schedule()

    def finish(self) -> None:
        """From now on every step is one towards the end."""
        self._is_in_haste = True

    def is_finished(self) -> bool:
        engines = [node.engine for node in self._fit()]
        return all(
            engine is not None and all(shard.replica.machine.level == LEVEL for shard in engine.shards)
            for engine in engines
        )

    def _fit(self) -> list[SimNode]:
        return [node for node in self._nodes if node.lost_because is None]

    def _schedule(self) -> None:
        self._clock.after(_HASTE_S if self._is_in_haste else self._random.uniform(*_PACE_S), self._act)

    def _act(self) -> None:
        self._schedule()
        older = [node for node in self._fit() if node.levels == FIRST or node.runs != node.levels]
        newer = [node for node in self._fit() if node not in older]
        if newer and not self._is_in_haste and self._random.random() < 0.2:
            self._go_back(self._random.choice(newer))
        elif older and (self._is_in_haste or self._random.random() < 0.8):
            self._install(self._random.choice(older), OURS)
        else:
            self._ask_to_finish()

    def _go_back(self, node: SimNode) -> None:
        memberships = [each.engine.members.membership for each in self._nodes if each.engine is not None]
        is_possible = all(membership.level == 1 for membership in memberships) and node.disk.membership is None
        if is_possible and self._clock.now - self._asked_at > _BACK_AFTER_S:
            self.returns += 1
            self._install(node, FIRST)

    def _install(self, node: SimNode, levels: Levels) -> None:
        """Installs a release. It counts from the node's next start on."""
        node.levels = levels
        if node.takes_clients and (self._is_in_haste or not node.is_draining):
            self._restart(node, self._is_in_haste)

    def _ask_to_finish(self) -> None:
        able = [node for node in self._nodes if node.takes_clients and node.runs == OURS]
        if not able or any(node.is_alive and node.runs != node.levels for node in self._fit()):
            return  # an operator who has just installed the old release on a node does not finish
        self._asked_at = self._clock.now
        asked = self._random.choice(able)
        lost = [node_of(node.id) for node in self._nodes if node.lost_because is not None]

        def ask() -> None:
            engine = asked.input()
            without = [node for node in lost if engine.members.membership.member_of(node) is not None]
            engine.change_members(lambda old: old.finalize(engine.maintenance.agreement.facts, without), lambda _: None)

        asked.while_running(ask)
