"""Describes simulator runs in sentences: the cluster, the injected faults, the invariants checked and the verdict.

`riverbus sim` prints these lines. The raw counters behind them come from campaign.py.
"""

from __future__ import annotations

import textwrap
from collections import Counter
from collections.abc import Collection, Iterator

from riverbus.sim.campaign import Outcome
from riverbus.sim.invariants import INVARIANTS
from riverbus.sim.swarm import BACKUP, FEED_KINDS

_FAULT_GROUPS = {
    "power failure": ("crash", "crash_all", "kill_home"),
    "graceful restart": ("stop", "drain_home"),
    "process pause": ("pause", "pause_home"),
    "network partition": ("isolate", "one_way", "halves", "ring", "isolate_home", "strand_home"),
    "slow or lossy link": ("bad_weather", "clog", "trickle"),
    "connection reset": ("reset",),
    "slow, full or failing disk": ("stuck_disk", "slow_disk", "full_disk", "failing_sync", "failing_trees"),
    "corrupted file": ("bit_rot", "rotten_tree"),
    "wiped disk": ("wipe",),
    "clock jump": ("clock_jump",),
    "gateway fault": FEED_KINDS,
}
FAULT_NAMES = {kind: name for name, kinds in _FAULT_GROUPS.items() for kind in kinds}
_VIOLATIONS_SHOWN = 10  # per invariant
_BRIEF_WIDTH = 110
_FAILED_SEEDS_SHOWN = 10


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _counted_range(counts: Collection[int], noun: str) -> str:
    low, high = min(counts), max(counts)
    return counted(low, noun) if low == high else f"{low} to {high} {noun}s"


class Summary:
    """Accumulates the outcomes of consecutive seeds, without keeping them."""

    def __init__(self) -> None:
        self._seeds: list[int] = []
        self._failed: list[int] = []
        self._sizes: dict[str, set[int]] = {"node": set(), "shard": set(), "gateway": set()}
        self._faults: Counter[str] = Counter()
        self._slow: Counter[str] = Counter()
        self._totals: Counter[str] = Counter()
        self._simulated_s = 0.0
        self._exercised: Counter[str] = Counter()
        self._violated: Counter[str] = Counter()

    def add(self, outcome: Outcome) -> None:
        self._seeds.append(outcome.options.seed)
        if outcome.is_failed:
            self._failed.append(outcome.options.seed)
        for noun, count in outcome.size.items():
            self._sizes[noun].add(count)
        self._faults.update(FAULT_NAMES[kind] for kind in outcome.injected if kind != BACKUP)
        self._slow.update(outcome.slow)
        self._violated.update(_violations(outcome).keys())
        if (report := outcome.report) is not None:  # a run that crashed has skipped the final checks
            self._exercised.update(outcome.exercised)
            self._simulated_s += report.simulated_s
            self._totals.update(published=report.published, acked=report.acked, delivered=report.delivered)
            self._totals.update(elections=report.elections)

    def lines(self) -> Iterator[str]:
        yield self._cluster()
        for part, count in sorted(self._slow.items()):
            yield f"Slowed down every {part}{self._in_seeds(count)}."
        yield from self._injected()
        yield from self._traffic()
        yield from self._invariants()
        yield self._verdict()

    def unfinished(self, requested: int) -> Iterator[str]:
        """Yields a notice if the time limit ended the campaign before all `requested` seeds had run."""
        if skipped := requested - len(self._seeds):
            yield f"Reached the time limit of --minutes, and skipped the last {counted(skipped, 'seed')}."

    def verdict_on_planted_bug(self) -> str:
        seeds = counted(len(self._seeds), "seed")
        if self._failed:
            return f"FAILED, as intended: the simulator detected the planted bug after {seeds}."
        return f"The planted bug caused no violation in {seeds}."

    def _cluster(self) -> str:
        parts = [_counted_range(counts, noun) for noun, counts in self._sizes.items() if any(counts)]
        size = " and ".join(", ".join(parts).rsplit(", ", 1))
        seconds = f"{self._simulated_s:,.0f} s of virtual time"
        if len(self._seeds) == 1:
            return f"Simulated a cluster with {size} for {seconds} (seed {self._seeds[0]})."
        seeds = f"seeds {self._seeds[0]} to {self._seeds[-1]}"
        return f"Simulated {len(self._seeds):,} clusters with {size} for a total of {seconds} ({seeds})."

    def _injected(self) -> Iterator[str]:
        if not self._faults:
            yield "Injected no faults."
            return
        yield f"Injected {counted(self._faults.total(), 'fault')}:"
        for name, count in self._faults.most_common():
            yield f"  {counted(count, name)}"

    def _traffic(self) -> Iterator[str]:
        totals = self._totals
        yield (
            f"The nodes held {counted(totals['elections'], 'election')}, "
            f"acknowledged {counted(totals['acked'], 'message')} "
            f"and delivered {totals['delivered']:,} to subscribers."
        )
        if unacknowledged := totals["published"] - totals["acked"]:
            yield (
                f"{counted(unacknowledged, 'other publish attempt')} ended with an error or a disconnect, "
                "so the client knew that it had no acknowledgement."
            )

    def _invariants(self) -> Iterator[str]:
        yield "Checked these invariants:"
        for statement in (invariant.statement for invariant in INVARIANTS):
            violated, exercised = self._violated[statement], self._exercised[statement]
            if violated or exercised:
                yield f"  {'VIOLATED' if violated else 'ok'}  {statement}{self._in_seeds(violated or exercised)}"

    def _in_seeds(self, count: int) -> str:
        return f" ({counted(count, 'seed')})" if len(self._seeds) > 1 else ""

    def _verdict(self) -> str:
        if not self._failed:
            return "PASSED: no invariant was violated."
        shown = ", ".join(map(str, self._failed[:_FAILED_SEEDS_SHOWN]))
        more = ", ..." if len(self._failed) > _FAILED_SEEDS_SHOWN else ""
        return f"FAILED: {len(self._failed):,} of {counted(len(self._seeds), 'seed')} failed ({shown}{more})."


def _rule_of(problem: str) -> str:
    return problem.partition(" ")[0]


def _violations(outcome: Outcome) -> dict[str, list[str]]:
    """Maps the statement of each violated invariant to its violations, in the order of `INVARIANTS`."""
    found: dict[str, list[str]] = {}
    for invariant in INVARIANTS:
        for problem in outcome.problems:
            if _rule_of(problem) in invariant.rules.split():
                found.setdefault(invariant.statement, []).append(problem)
    return found


def failure_lines(outcome: Outcome, is_verbose: bool) -> Iterator[str]:
    """Describes a failed run: its faults, and what went wrong. An exception is always shown with its traceback."""
    for line in outcome.fault_log:
        number, seconds, fault = line.split(" ", 2)
        yield f"  fault {number} at {seconds} s, {fault}"
    violations = list(_violations(outcome).items())
    if is_verbose:
        for statement, problems in violations:
            yield f"  Violated: {statement}"
            yield from (f"    {problem}" for problem in problems[:_VIOLATIONS_SHOWN])
            if len(problems) > _VIOLATIONS_SHOWN:
                yield f"    ... and {len(problems) - _VIOLATIONS_SHOWN} more"
    elif violations:
        (statement, problems), *others = violations
        yield f"  Violated: {statement}"
        yield f"    {textwrap.shorten(problems[0], _BRIEF_WIDTH, placeholder=' ...')}"
        if others:
            also = ", ".join(_rule_of(other[0]) for _, other in others)
            yield f"  Also violated: {also}. --verbose shows the details."
    rules = {rule for invariant in INVARIANTS for rule in invariant.rules.split()}
    yield from (f"  {problem}" for problem in outcome.problems if _rule_of(problem) not in rules)
