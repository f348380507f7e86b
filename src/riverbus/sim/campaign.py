"""Runs many seeds across several processes, sums their statistics, and shrinks the failures.

Each seed runs its own simulated cluster. A seed fails if an invariant is violated or an exception is raised.

Delta debugging then removes as many faults from the failing run as possible (Zeller, "Yesterday, my program worked.
Today, it does not. Why?", 1999). Each fault has its own random number generator, so omitting some faults does not
change the others.
"""

from __future__ import annotations

import gc
import multiprocessing
import shlex
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, fields, replace

import xxhash

from riverbus.sim.cluster import Tally
from riverbus.sim.invariants import exercised_by
from riverbus.sim.planted_bugs import BUGS, PLAIN_CLUSTER
from riverbus.sim.world import Options, Report, World

GATEWAYS = (0, 4)  # the default of `riverbus sim`
SHRINK_RUNS_MAX = 120
_SUMMED = ("operations", *(each.name for each in fields(Tally)))


@dataclass
class Outcome:
    """The result of one seed. `report` is None if the world itself raised; then `problems` ends with a traceback."""

    options: Options
    report: Report | None
    problems: list[str]
    fault_log: list[str]
    struck: list[int]
    cpu_s: float = field(default=0.0, compare=False)
    size: dict[str, int] = field(default_factory=dict)  # the numbers of nodes, shards and gateways at the start
    slow: list[str] = field(default_factory=list)  # "disk" or "link", if all of them are slow
    injected: list[str] = field(default_factory=list)  # the kinds of the faults
    exercised: list[str] = field(default_factory=list)  # the statements of the invariants

    @property
    def is_failed(self) -> bool:
        return bool(self.problems)


def figures_of(outcomes: Iterable[Outcome]) -> dict[str, object]:
    """Adds up a campaign while it runs. `trace` is the seed's own, or the digest of all seeds' traces in order.

    `speed` is in simulated seconds a second, over all processes. `speed_cpu` counts processor time instead, so other
    work on the machine changes it little.
    """
    began = time.monotonic()
    sums: dict[str, float] = defaultdict(int)
    longest_wait_s, traces = 0.0, []
    for outcome in outcomes:
        sums["seeds"] += 1
        sums["failed"] += outcome.is_failed
        sums["faults"] += len(outcome.fault_log)
        sums["cpu_s"] += outcome.cpu_s
        sums["wall_s"] = time.monotonic() - began
        if (report := outcome.report) is not None:
            for name in ("simulated_s", *_SUMMED):
                sums[name] += getattr(report, name)
            longest_wait_s = max(longest_wait_s, report.longest_wait_s)
            traces.append(report.trace)

    def rate(amount: str, seconds: str) -> float:
        return round(sums[amount] / max(sums[seconds], 1e-9), 1)

    return {
        "seeds": sums["seeds"],
        "failed": sums["failed"],
        "cluster_hours": round(sums["simulated_s"] / 3600, 4),
        **{name: sums[name] for name in ("faults", *_SUMMED)},
        "published_per_s": rate("published", "simulated_s"),
        "acked_per_s": rate("acked", "simulated_s"),
        "longest_wait_s": round(longest_wait_s, 3),
        "wall_s": round(sums["wall_s"], 2),
        "speed": rate("simulated_s", "wall_s"),
        "speed_cpu": rate("simulated_s", "cpu_s"),
        "faults_per_s": rate("faults", "wall_s"),
        "trace": traces[0] if len(traces) == 1 else xxhash.xxh3_128_hexdigest("".join(traces).encode()),
    }


def run_seed(options: Options, inspect: Callable[[World, Report], None] | None = None) -> Outcome:
    """Runs one world, and shows it to `inspect` if it kept its promises. What either raises is the seed's failure.

    Python's garbage collector is off meanwhile, as in a node (runtime/collector.py). A history only grows, and
    searching it again and again would be an eighth of all work. The garbage of a world is collected when the world
    ends.
    """
    is_enabled = gc.isenabled()
    gc.disable()
    gc.freeze()  # older objects need not be searched at the end
    began = time.process_time()
    with nullcontext() if options.planted_bug is None else BUGS[options.planted_bug].plant():
        world = World(options)
        try:
            outcome = _run_world(world, inspect)
            outcome.cpu_s = time.process_time() - began
            outcome.size = {"node": world.swarm.nodes, "shard": world.swarm.shards, "gateway": world.swarm.gateways}
            delays = {"disk": world.swarm.slow_flush_s, "link": world.swarm.slow_link_s}
            outcome.slow = [part for part, delay_s in delays.items() if delay_s]
            outcome.injected, outcome.exercised = world.faults.injected, exercised_by(world)
            return outcome
        finally:
            world.free()
            del world
            gc.collect()
            gc.unfreeze()
            if is_enabled:
                gc.enable()


def planted_options(name: str, seed: int, nodes: int, chaos_s: float) -> Options:
    """Returns the options of a plain cluster with a planted bug, and frequent faults of the kinds that expose it."""
    changes = PLAIN_CLUSTER | {"fault_kinds": BUGS[name].fault_kinds, "fault_pace_s": 1.0}
    return Options(seed, nodes, chaos_s, changes=changes, planted_bug=name)


def _run_world(world: World, inspect: Callable[[World, Report], None] | None) -> Outcome:
    options = world.options
    try:
        report = world.run()
        if inspect is not None and not report.violations:
            inspect(world, report)
    except Exception as error:  # noqa: BLE001 - whatever it is, it is this seed's finding, and the other seeds go on
        text = "".join(traceback.format_exception(error))
        # A rule that was broken before is often the cause. The first violation of each is reported.
        earlier = {each.rule: str(each) for each in reversed([*world.violations, *world.observed()])}
        problems = [f"{type(error).__name__} at {world.clock.now:.3f}: {error}", *sorted(earlier.values()), text]
        return Outcome(options, None, problems, world.faults.log, world.faults.struck)
    return Outcome(options, report, [str(each) for each in report.violations], report.fault_log, report.struck)


def run_seeds(all_options: Sequence[Options], jobs: int) -> Iterator[Outcome]:
    """The outcomes in the order of the seeds, for any number of processes."""
    if jobs == 1 or len(all_options) == 1:
        yield from map(run_seed, all_options)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap(run_seed, all_options)


def shrink(failed: Outcome, run: Callable[[Options], Outcome] = run_seed, seconds: float = 120.0) -> Outcome:
    """The failure with as few faults as delta debugging finds in `seconds` of real time (complement reduction)."""
    if (without_faults := run(replace(failed.options, only_faults=()))).is_failed:
        return without_faults
    best = failed
    left = failed.struck
    pieces = 2
    runs = 0
    until = time.monotonic() + seconds
    while len(left) > 1 and runs < SHRINK_RUNS_MAX and time.monotonic() < until:
        size = max(1, len(left) // pieces)
        for start in range(0, len(left), size):
            fewer = left[:start] + left[start + size :]
            runs += 1
            outcome = run(replace(failed.options, only_faults=tuple(fewer)))
            if outcome.is_failed:
                best, left = outcome, fewer
                pieces = max(2, pieces - 1)
                break
            if runs >= SHRINK_RUNS_MAX or time.monotonic() >= until:
                break
        else:
            if size == 1:
                break
            pieces = min(len(left), pieces * 2)
    return best


def replay_command(options: Options) -> str:
    """The command that repeats this run."""
    parts = ["riverbus", "sim", "--seed", str(options.seed)]
    if options.planted_bug is not None:
        parts += ["--plant", options.planted_bug]
    if options.nodes is not None:
        parts += ["--nodes", str(options.nodes)]
    if options.chaos_s != Options(0).chaos_s or options.planted_bug is not None:
        parts += ["--chaos", f"{options.chaos_s:g}"]
    if options.publishes_per_s is not None:
        parts += ["--rate", f"{options.publishes_per_s:g}"]
    if options.planted_bug is None:
        parts += _workload_flags(options)
    if not options.has_faults:
        parts += ["--no-faults"]
    elif options.only_faults is not None:
        parts += ["--only-faults", ",".join(map(str, options.only_faults))]
    return shlex.join(parts)


def _workload_flags(options: Options) -> list[str]:
    parts = []
    if options.gateways != GATEWAYS:
        parts += ["--gateways", "-".join(map(str, dict.fromkeys(options.gateways)))]
    if options.has_http_streams is not None:
        parts += ["--http-streams" if options.has_http_streams else "--no-http-streams"]
    if options.has_added_apps is not None:
        parts += ["--apps" if options.has_added_apps else "--no-apps"]
    if options.has_small_presence is not None:
        parts += ["--small-presence" if options.has_small_presence else "--no-small-presence"]
    if options.is_slow is not None:
        parts += ["--slow" if options.is_slow else "--no-slow"]
    if options.crowd:
        parts += ["--crowd", str(options.crowd)]
    return parts
