"""What running servers spend on a load: CPU time from /proc, and Python calls from cProfile."""

from __future__ import annotations

import os
import pstats
import signal
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness import NATIVE, START_SECONDS_MAX, BenchmarkError
from benchmarks.peers import Checkout

_HOOK = Path(__file__).parent / "profiler"
_GENERATORS = {source.stem for source in NATIVE.glob("*.c")}
_LINES_SHOWN = 40


class CpuSeconds(NamedTuple):
    servers: float
    servers_user: float
    generators: float


def cpu_seconds() -> CpuSeconds:
    """Of this process's descendants. Use differences while the servers run."""
    tick = 1 / os.sysconf("SC_CLK_TCK")
    children = defaultdict(list)
    for pid in filter(str.isdigit, (entry.name for entry in Path("/proc").iterdir())):
        with suppress(OSError):  # it has just ended
            name, _, rest = Path(f"/proc/{pid}/stat").read_text(errors="replace").partition("(")[2].rpartition(")")
            fields = rest.split()
            children[fields[1]].append((pid, name, int(fields[11]) * tick, int(fields[12]) * tick))
    servers = servers_user = 0.0
    generators = os.times().children_user + os.times().children_system  # those that have ended
    remaining = children[str(os.getpid())]
    while remaining:
        pid, name, user, system = remaining.pop()
        remaining += children[pid]
        if name in _GENERATORS:
            generators += user + system
        else:
            servers += user + system
            servers_user += user
    return CpuSeconds(servers, servers_user, generators)


def children_of(pid: int) -> list[int]:
    """The processes that this one has started."""
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # it has just ended
            if int(stat.read_text(errors="replace").rpartition(")")[2].split()[1]) == pid:
                children.append(int(stat.parent.name))
    return sorted(children)


def process_seconds(pid: int) -> float:
    """The CPU time of all its threads. /proc counts ticks of 10 ms, too few in a node whose workers do the work."""
    try:
        return time.clock_gettime(~pid << 3 | 2)  # what clock_getcpuclockid(3) returns on Linux
    except OSError:
        raise BenchmarkError(f"process {pid} has ended") from None


def main_thread_seconds(pid: int) -> float:
    """The CPU time of a process' first thread, which runs a node's event loop."""
    try:
        return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9
    except OSError:
        raise BenchmarkError(f"process {pid} has ended") from None


class Function(NamedTuple):
    file: str
    name: str
    calls: int
    own_seconds: float  # includes the builtins and native code that it calls
    total_seconds: float


@dataclass(frozen=True, slots=True)
class Profiler:
    """Profiles running nodes, once each, by way of profiler/sitecustomize.py."""

    directory: Path

    def attached_to(self, checkout: Checkout) -> Checkout:
        """The checkout whose nodes can be profiled."""
        hook = (f"PYTHONPATH={_HOOK}:{checkout.tree / 'src'}", f"BENCHMARK_PROFILES={self.directory}")
        return checkout.with_variables(*hook)

    @contextmanager
    def recording(self, pids: Sequence[int]) -> Iterator[list[Function]]:
        """The list is filled at the end of the `with`, with sums over the nodes."""
        functions: list[Function] = []
        self._signal(pids, signal.SIGUSR1, "started")
        yield functions
        profile = pstats.Stats(*map(str, self._signal(pids, signal.SIGUSR2, "prof")))
        for (file, line, name), (_, calls, own, total, _) in profile.stats.items():  # type: ignore[attr-defined]
            functions.append(Function(file.rpartition("/riverbus/")[2], f"{line} {name}", calls, own, total))

    def _signal(self, pids: Sequence[int], number: signal.Signals, suffix: str) -> list[Path]:
        """Waits for the files by which the nodes confirm it."""
        for pid in pids:
            os.kill(pid, number)
        files = [self.directory / f"{pid}.{suffix}" for pid in pids]
        until = time.monotonic() + START_SECONDS_MAX
        while not all(file.exists() for file in files):
            if time.monotonic() > until:
                raise BenchmarkError(f"a node's profiler did not respond to {number.name}")
            time.sleep(0.01)
        return files


def print_profile(functions: Sequence[Function], messages: int) -> None:
    """The functions that take the most time, and the files with the most calls. All figures are per message."""
    print(f"{'calls':>8} {'own us':>8} {'total us':>8}  per message, of {messages:,}; wall time under cProfile")
    for each in sorted(functions, key=lambda each: -each.own_seconds)[:_LINES_SHOWN]:
        figures = (each.calls, each.own_seconds * 1e6, each.total_seconds * 1e6)
        print(*(f"{figure / messages:8.2f}" for figure in figures), f" {each.file}:{each.name}")
    by_file: Counter[str] = Counter()
    for each in functions:
        by_file[each.file] += each.calls
    print(f"\n{'calls':>8}  by file")
    for file, calls in by_file.most_common(_LINES_SHOWN):
        print(f"{calls / messages:8.2f}  {file}")
