"""Checks that time passes in a shard as it does in the world. Messages are dropped and keys expire by this time.

C19: nothing younger than its window's age is dropped. C20: nothing stays much beyond its expiry. Both are checked
whenever a leader gives an entry its time, for a message with a TTL of TTL_S that was published at any earlier entry.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable
from math import inf

from riverbus.core.consensus.clocks import DRAW, Clocks
from riverbus.sim.checkers import Violation

TTL_S = 5.0
SLACK_S = 2.0
_KEPT = 10_000


class TimeChecker:
    """`drift` says how much faster or slower than the world a node's clock may run, as a share."""

    def __init__(self, now: Callable[[], float], drift: float) -> None:
        self._now = now
        self._began = now()
        self._drift = drift
        self._stamps: dict[int, list[tuple[int, float]]] = defaultdict(list)  # by shard: time and real time, both rise
        self.violations: dict[tuple[str, int], Violation] = {}  # the first of each rule and shard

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
        """Check each time that these clocks give from now on."""

        def stamp(shard: int) -> int | None:
            time_ms = Clocks.stamp(clocks, shard)
            if time_ms is not None:
                self.on_stamp(shard, time_ms)
            return time_ms

        clocks.stamp = stamp  # type: ignore[method-assign]
