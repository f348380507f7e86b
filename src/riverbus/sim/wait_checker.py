"""Judges how long commands wait, and why they fail.

P6: while a node reaches a majority, or a gateway such a node, no command gets CLUSTERDOWN or UNKNOWN before it has
waited for `limits.failover_wait`. P4: every command is answered by then; much sooner if the cluster is well (calm.py),
or if its node is cut off. Who reaches whom is taken from the simulated network, and not from what the nodes believe.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace

from riverbus import limits
from riverbus.core.consensus.reach import missing_majority
from riverbus.core.model.levels import UPGRADE_IS_UNDER_WAY
from riverbus.sim.calm import Calm
from riverbus.sim.checkers import Violation
from riverbus.sim.clock import Clock
from riverbus.sim.gateway import SimGateway
from riverbus.sim.network import Network
from riverbus.sim.node import SimNode
from riverbus.sim.process import SimProcess

ANSWER_S = 1.3  # a second, and some for the way to and fro, and for clocks that drift
_SLACK_S = ANSWER_S - limits.COMMAND_DEADLINE_S
_CUT_OFF_S = limits.PEER_UNHEARD_S + limits.CUT_OFF_S + 2 * _SLACK_S
_POLL_S = 0.1
# The other causes of these errors, as docs/reference/differences-from-redis.md lists them.
_NOT_OF_FAILOVERS = (
    "too far behind to see the outcome",
    "disk did not answer in time",
    "older than the idempotency window",
    "another client came between its shards",
    UPGRADE_IS_UNDER_WAY,
)


class WaitChecker:
    def __init__(
        self,
        clock: Clock,
        network: Network,
        nodes: Sequence[SimNode],
        gateways: Sequence[SimGateway],
        calm: Calm,
        wait_s: float,
    ) -> None:
        self.violations: list[Violation] = []
        self.answer_s = ANSWER_S  # the bound while the cluster is well
        self.longest_wait_s = 0.0
        self._clock = clock
        self._network = network
        self._nodes = nodes
        self._gateways = gateways
        self._calm = calm
        self._wait_s = wait_s
        self._doubted_at: dict[int, float] = {}  # by process: when it last may have lacked a majority
        self._cut_off_at: dict[int, float] = {}  # by node that surely lacks one now: since when

    def poll(self) -> None:
        """Call it once. It goes on by itself."""
        now, network, sound = self._clock.now, self._network, []
        for node in self._nodes:
            if node.is_running and _has_majority(node, network.is_sound):
                sound.append(node)
            else:
                self._doubted_at[node.id] = now
            if node in sound or not node.is_running or _has_majority(node, network.may_hear):
                self._cut_off_at.pop(node.id, None)
            else:
                self._cut_off_at.setdefault(node.id, now)
        for gateway in self._gateways:
            if gateway.troubles or not gateway.is_running or not any(map(gateway.may_choose, sound)):
                self._doubted_at[gateway.id] = now
        self._clock.after(_POLL_S, self.poll)

    def on_reply(self, server: SimProcess, invoked: float, reply: object) -> None:
        """P6."""
        if not isinstance(reply, Exception) or not (error := str(reply)).startswith(("CLUSTERDOWN", "UNKNOWN")):
            return
        waited_s = self._clock.now - invoked
        noticed_s = limits.EDGE_CUT_OFF_S if isinstance(server, SimGateway) else _SLACK_S
        had_majority = self._doubted_at.get(server.id, -math.inf) < invoked - noticed_s
        if had_majority and waited_s < self._wait_s - _POLL_S and not any(text in error for text in _NOT_OF_FAILOVERS):
            text = f"a command sent at {invoked:.3f} got {error!r} after {waited_s:.2f} s, with a majority in reach"
            self.violations.append(Violation("P6", str(server), text))

    def on_answered(self, server: SimProcess, invoked: float, blocks_s: float, is_forwarded: bool) -> None:
        """P4, for a process that was not paused itself. A command that blocks may take `blocks_s` more.

        A gateway promises it for what it runs itself, and for what it forwards while its home and the link are well.
        """
        if not server.was_prompt(invoked, is_forwarded):
            return
        now = self._clock.now
        waited_s = max(0.0, now - invoked - blocks_s)
        self.longest_wait_s = max(self.longest_wait_s, waited_s)
        if waited_s <= self.answer_s:
            return
        if self.answer_s < ANSWER_S:
            why = "without any fault"
        elif waited_s > max(self._wait_s, limits.RELINK_S) + _SLACK_S:
            why = f"though the wait is {self._wait_s:g} s"
        elif (calm_s := self._calm.lasted_s(server)) > ANSWER_S:
            why = f"though the cluster has been well for {calm_s:.2f} s"
        elif min(waited_s, now - self._cut_off_at.get(server.id, now)) > _CUT_OFF_S:
            why = "though that is cut off"
        else:
            return
        text = f"a command sent at {invoked:.3f} to {server} was answered after {waited_s:.2f} s, {why}"
        self.violations.append(Violation("P4", "", text))


def _has_majority(node: SimNode, is_linked: Callable[[int, int], bool]) -> bool:
    if (engine := node.engine) is None:
        return False
    links = SimpleNamespace(is_up=partial(is_linked, node.id))
    return not missing_majority([shard.replica for shard in engine.shards], engine.members, links)
