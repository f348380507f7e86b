"""Judges how the Raft groups of the shards follow the cluster's members.

M1: a shard's groups are one sequence on all replicas, and who gets a vote has kept up with the log. M2: an early
acknowledgement counts voters, and nobody else. M4: no peer acts with two disks. M6: the number of voters goes from odd
to odd, except where an even number is wanted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from riverbus.core.consensus.members import Electorate
from riverbus.sim.checkers import Violation

if TYPE_CHECKING:
    from riverbus.core.consensus.shard import Shard
    from riverbus.core.engine import Engine
    from riverbus.messages import BusError

_BEHIND_MAX = 101  # entries, when a vote is proposed: core/consensus/conf_change.py, and the proposal itself


class MemberChecker:
    def __init__(self, violations: list[Violation]) -> None:
        self._violations = violations
        self._disks: dict[int, int] = {}  # by peer: the incarnation
        self._groups: dict[tuple[int, int], Electorate] = {}  # by shard, and the entry that made it
        self._wanted: dict[tuple[int, int], list[set[int]]] = {}  # by the same key: the voters wanted at its proposal
        self._logged: dict[tuple[int, int], int] = {}  # by peer and shard: the highest entry that its log ever had

    def _say(self, rule: str, shard: int, text: str) -> None:
        self._violations.append(Violation(rule, f"shard {shard}", text))

    def on_started(self, peer: int, incarnation: int) -> None:
        if self._disks.setdefault(peer, incarnation) != incarnation:
            self._violations.append(Violation("M4", f"node {peer}", "acts with two disks"))

    def on_logged(self, peer: int, shard: int, last: int) -> None:
        self._logged[peer, shard] = max(last, self._logged.get((peer, shard), 0))

    def watch(self, engine: Engine) -> None:
        """Note what is wanted whenever the engine proposes a step."""
        take_step = engine.regrouping._take_step

        def watched(shard: Shard, error: BusError | None) -> None:
            take_step(shard, error)
            key = shard.number, engine.log.last_index(shard.number)
            self._wanted.setdefault(key, []).append(set(engine.members.membership.voters))

        engine.regrouping._take_step = watched  # type: ignore[method-assign]

    def on_group(self, shard: int, index: int, before: Electorate, now: Electorate) -> None:
        """A replica has applied the entry `index`, which made this group."""
        if (known := self._groups.setdefault((shard, index), now)) is not now:
            if known != now:
                self._say("M1", shard, f"entry {index} makes the group {now} here, and {known} elsewhere")
            return
        voters, old = set(now.halves[0]), set(before.halves[0])
        wanted = self._wanted.get((shard, index), [voters])
        is_passing = any(len(each) == 1 for each in wanted)  # the last voter that leaves needs an heir first
        if len(voters) % 2 == 0 and len(old) % 2 and voters not in wanted and not is_passing:
            self._say(
                "M6", shard, f"{len(old)} voters became {len(voters)} with entry {index}, and {wanted} was wanted"
            )
        for peer in sorted(voters - old):
            if (last := self._logged.get((peer, shard), 0)) < index - _BEHIND_MAX:
                self._say("M1", shard, f"node {peer} got a vote with entry {index}, and its log ended at {last}")

    def on_held(self, shard: int, leader: int, index: int, halves: Sequence[Sequence[int]]) -> None:
        """The leader says that a majority has the entries up to `index` in memory."""
        for half in halves:
            having = [peer for peer in half if peer == leader or self._logged.get((peer, shard), 0) >= index]
            if 2 * len(having) <= len(half):
                self._say(
                    "M2", shard, f"entry {index} counts as held by a majority of {half}, and only {having} have it"
                )
