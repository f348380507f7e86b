"""Checks what the nodes must agree on: each shard's Raft group, each shard's time, and subscriber counts.

Raft groups:

- M1: All replicas of a shard see the same sequence of group configurations, and a node becomes a voter only if it has
  kept up with the log.
- M2: An early acknowledgement (durability `memory`) counts only voters.
- M4: No peer acts with two different disks.
- M6: The number of voters changes from one odd number to another, unless an even number was requested.

Messages are dropped and keys expire according to the shard's time, so that time must advance at the rate of the
simulator's clock:

- C19: No message is dropped before it reaches the age limit of its retained history.
- C20: Nothing remains for long after its expiry.
- C40: The time of day never follows the clocks of a minority.
- C41: In peace, the time of day reaches the majority's clocks within FOLLOW_S.

The first three are checked whenever a leader assigns a timestamp to an entry. C19 and C20 consider a hypothetical
message with a TTL of TTL_S that was published at any earlier entry.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from math import inf

from riverbus.core.consensus.clocks import DRAW, Clocks, SteadyTime
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.shard import Shard
from riverbus.core.engine import Engine
from riverbus.limits import CLOCK_STEP_MS, RESTORE_GAP_AHEAD_MS
from riverbus.messages import BusError
from riverbus.sim.checkers import Violation
from riverbus.sim.clock import EPOCH_MS

_BEHIND_MAX = 101  # entries, when a vote is proposed: core/consensus/conf_change.py, and the proposal itself
TTL_S = 5.0
SLACK_S = 2.0
FOLLOW_S = 5.0
_RESTORED_LEAD_MS = 2 * RESTORE_GAP_AHEAD_MS  # over the clocks of a restored cluster, which may be behind its backup
_KEPT = 10_000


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
        take_step = engine.membership.regrouping._take_step

        def watched(shard: Shard, error: BusError | None) -> None:
            take_step(shard, error)
            _, _, _, last_index, _ = shard.replica.raft.hard_state()  # the log gets the proposal only later
            key = shard.number, last_index
            self._wanted.setdefault(key, []).append(set(engine.members.membership.voters))

        engine.membership.regrouping._take_step = watched  # type: ignore[method-assign]

    def on_group(self, shard: int, index: int, before: Electorate, now: Electorate) -> None:
        """Checks the change of a shard's voters that a replica has applied with the entry `index` (M1, M6)."""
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
        """Checks a leader's claim that a majority has the entries up to `index` in memory (M2)."""
        for half in halves:
            having = [peer for peer in half if peer == leader or self._logged.get((peer, shard), 0) >= index]
            if 2 * len(having) <= len(half):
                self._say(
                    "M2", shard, f"entry {index} counts as held by a majority of {half}, and only {having} have it"
                )


class TimeChecker:
    """Checks the times that leaders give their entries against the world's clock.

    `drift` says how much faster or slower than the world a node's clock may run, as a share.
    """

    def __init__(self, now: Callable[[], float], drift: float, behind_ms: int = 0) -> None:
        self._now = now
        self._offsets_ms = [-behind_ms]  # from the world's clock: all that the majority's clocks have had
        self._began = now()
        self._drift = drift
        self._stamps: dict[int, list[tuple[int, float]]] = defaultdict(list)  # by shard: time and real time, both rise
        self.violations: dict[tuple[str, int], Violation] = {}  # the first of each rule and shard

    def on_corrected(self, step_ms: int) -> None:
        """Notes that all wall clocks were set forward by `step_ms`, or back if it is negative."""
        self._offsets_ms.append(self._offsets_ms[-1] + step_ms)

    def _check_time_of_day(self, shard: int, time_ms: int) -> None:
        now = self._now()
        slack_ms = _RESTORED_LEAD_MS + 1000 * (SLACK_S + self._drift * now)
        offset_ms = time_ms - EPOCH_MS - now * 1000
        if not min(self._offsets_ms) - slack_ms <= offset_ms <= max(self._offsets_ms) + slack_ms:
            self._say("C40", shard, f"the time of day is {offset_ms / 1000:.0f} s off at {now:.3f}, unlike most clocks")

    def on_stamp(self, shard: int, time_ms: int) -> None:
        now, stamps = self._now(), self._stamps[shard]
        if stamps:
            time_ms = max(time_ms, stamps[-1][0])  # as the state does
        slack_s = SLACK_S + 2 * DRAW * TTL_S + 2 * self._drift * (now - self._began)
        dead = bisect_right(stamps, (time_ms - int(TTL_S * 1000), inf))
        if dead and (age_s := now - stamps[dead - 1][1]) < TTL_S - slack_s:
            self._say("C19", shard, f"what was to live {TTL_S} s is dropped after {age_s:.3f} s at {now:.3f}")
        if dead < len(stamps) and (age_s := now - stamps[dead][1]) > TTL_S + slack_s:
            self._say("C20", shard, f"what was to live {TTL_S} s is there after {age_s:.3f} s at {now:.3f}")
        stamps.append((time_ms, now))
        if dead > _KEPT:
            del stamps[: dead - 1]

    def _say(self, rule: str, shard: int, text: str) -> None:
        self.violations.setdefault((rule, shard), Violation(rule, f"shard {shard}", text))

    def watch(self, clocks: Clocks) -> None:
        """Checks every timestamp that these clocks give from now on."""

        def stamp(shard: int) -> int | None:
            time_ms = Clocks.stamp(clocks, shard)
            if time_ms is not None:
                self.on_stamp(shard, time_ms - clocks.steps_of(shard).jumped_ms)
                self._check_time_of_day(shard, time_ms - clocks.steps_of(shard).ahead_ms)
            return time_ms

        def begin(shard: int, offsets: list[float]) -> SteadyTime:
            if len(self._offsets_ms) > 1:  # when all nodes start, a correction is indistinguishable from downtime
                self._stamps[shard].clear()
            return Clocks.begin(clocks, shard, offsets)

        clocks.stamp = stamp  # type: ignore[method-assign]
        clocks.begin = begin  # type: ignore[method-assign]


def wrong_times(engines: Mapping[int, Engine], drift: float) -> Iterator[str]:
    """C41: in peace, each leader's time of day is near the median of the voters' clocks.

    `engines` has those that serve, by node.
    """
    for node, engine in engines.items():
        voters = engine.members.voters
        walls = sorted(engines[voter].wall_ms() for voter in voters if voter in engines)
        if len(walls) < len(voters):
            continue
        slack_ms = CLOCK_STEP_MS + 1000 * (SLACK_S + drift * FOLLOW_S)
        for shard in engine.shards:
            machine = shard.replica.machine
            lead_ms = _RESTORED_LEAD_MS if machine.store.restore_gaps.gaps else 0
            low, high = walls[(len(walls) - 1) // 2] - slack_ms, walls[len(walls) // 2] + slack_ms + lead_ms
            time_ms = engine.clocks.time_of_day_ms(shard.number)
            if shard.replica.is_leader and not low <= time_ms <= high:
                yield f"node {node} leads shard {shard.number} at {time_ms}, and the clocks show {walls}"


def wrong_counts(engines: Mapping[int, Engine]) -> Iterator[str]:
    """R1: in peace, every node has the subscriber counts of exactly the members that it is linked to.

    `engines` has those that serve, by node.
    """
    for node, engine in engines.items():
        true = {
            (peer, space, name, engines[peer].fanout.count_in(space, name))
            for peer in engine.members.peers
            if peer in engines and engine.links.is_up(peer)
            for space, name in engines[peer].fanout.subscribed()
        }
        remote = engine.fanout.remote
        copied = {
            (peer, space, name, count)
            for peer, tables in remote.tables.items()
            for space, table in tables.items()
            for name, count in table.items()
        }
        if copied != true:
            yield f"node {node} lacks {sorted(true - copied)}, and still counts {sorted(copied - true)}"
        if remote.partial:
            yield f"node {node} waits for counts of {sorted(remote.partial)}"
