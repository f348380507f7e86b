"""The foundation of all benchmarks: rows, interleaved samples, child processes, ports and compiled helpers.

One system's figure says little on a shared machine, so the systems take turns (A B A B), each time with freshly started
servers. A row contains both medians and their ratio. Child processes are stopped by their own process id, every wait
has a deadline, and all files are in one temporary directory.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import shutil
import signal
import socket
import statistics
import subprocess
import tempfile
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Literal

NATIVE = Path(__file__).parent / "native"
PEERS = Path(__file__).parent.parent / ".venv-peers" / "bin"  # the peers' current releases: `make peers`
START_SECONDS_MAX = 30.0
STOP_SECONDS_MAX = 10.0
RETAKES_MAX = 1  # of void samples in one comparison, so that a noisy machine prolongs a run by a sixth at most


class BenchmarkError(Exception):
    """A measurement that cannot be made or is void; its text goes into the row."""


def described(error: Exception) -> str:
    """The text for a row. An error that nobody has foreseen also gets its traceback printed."""
    if isinstance(error, BenchmarkError):
        return str(error)
    traceback.print_exception(error)
    return f"{type(error).__name__}: {error}"


@dataclass(frozen=True, slots=True)
class Budget:
    """How long to measure: the full run, or `--quick`, which only shows that everything works."""

    pairs: int
    seconds: float
    warmup_seconds: float
    is_quick: bool
    steal_max: float = 100.0  # percent. A sample in which other tenants took more of the machine is void

    def scaled(self, count: int) -> int:
        """A number of messages that is a full run's; a fiftieth of it in a quick one."""
        return count // 50 if self.is_quick else count


FULL = Budget(pairs=3, seconds=2.0, warmup_seconds=0.7, is_quick=False, steal_max=5.0)
SUSTAINED = replace(FULL, seconds=5.0, warmup_seconds=1.5)  # a period of the load beside a backup or the like
QUICK = Budget(pairs=1, seconds=0.3, warmup_seconds=0.2, is_quick=True)


@dataclass(slots=True)
class Row:
    """One measured figure. `floor` and `aim` bound `ours` if `judged` is "ours", and otherwise `ratio`.

    `kind` decides how the row is published:
    - "peer": as a result, with its ratio if `peer_name` names another server.
    - "reference": without a ratio, because the other side is no competitor, for example Riverbus without workers.
    - "check": not at all, because the row only guards against a regression. It can still fail the run.
    """

    benchmark: str
    figure: str  # describes the load and the figure to a newcomer
    unit: str
    peer_name: str = ""
    key: str = ""  # identifies the load within its benchmark, so that `figure` can be reworded
    kind: Literal["peer", "reference", "check"] = "peer"
    ours: float | None = None
    peer: float | None = None
    ratio: float | None = None  # above 1, Riverbus is better
    judged: Literal["ratio", "ours"] = "ratio"
    is_more_better: bool = True  # of `ours` and `peer`
    floor: float | None = None  # guards.py sets that of a ratio that has none. None: the row is not judged
    aim: float | None = None
    samples_ours: list[float] = field(default_factory=list)
    samples_peer: list[float] = field(default_factory=list)
    steal_ours: float | None = None  # percent, in the worst sample of this figure
    steal_peer: float | None = None
    void_samples: int = 0
    details: dict[str, object] = field(default_factory=dict)
    error: str = ""

    @property
    def verdict(self) -> str:
        if self.error:
            return "error"
        if self.floor is None:
            return "shown"
        value = self.ours if self.judged == "ours" else self.ratio
        if value is None:
            return "error"
        is_rising = self.judged == "ratio" or self.is_more_better

        def reaches(bound: float) -> bool:
            return value >= bound if is_rising else value <= bound

        if not reaches(self.floor):
            return "below floor"
        return "aim" if self.aim is not None and reaches(self.aim) else "floor"

    def fails(self, budget: Budget) -> bool:
        """A quick run's figures are noise, so only its errors count."""
        return self.verdict == "error" or (self.verdict == "below floor" and not budget.is_quick)

    def take(self, ours: Sequence[float], peer: Sequence[float]) -> Row:
        """Fills in both medians, and their ratio."""
        self.samples_ours, self.samples_peer = list(ours), list(peer)
        if ours:
            self.ours = statistics.median(ours)
        if peer:
            self.peer = statistics.median(peer)
        if self.ours is not None and self.peer is not None:
            self.ratio = self.ratio_of(self.ours, self.peer)
        return self

    def ratio_of(self, ours: float, peer: float) -> float | None:
        """Returns the ratio that is above 1 if our figure is better, or None if the divisor is not positive."""
        upper, lower = (ours, peer) if self.is_more_better else (peer, ours)
        return upper / lower if lower > 0 else None


Measure = Callable[[], dict[str, float]]


class Sample(dict[str, float]):
    """The figures of one sample, for a `Measure` that knows during which period each figure was measured.

    Idle time dilutes steal. For example, 10 % during a load of 2 s appears as 2 % if the servers took 8 s to start.
    """

    def __init__(self) -> None:
        super().__init__()
        self.steals: dict[str, float] = {}

    @contextlib.contextmanager
    def period(self) -> Iterator[None]:
        """Attributes the steal during this block to the figures that the block adds."""
        before, earlier = processor_time(), set(self)
        yield
        self.steals |= dict.fromkeys(self.keys() - earlier, steal_since(before))


class Samples(dict[str, list[float]]):
    """All samples of one system, by figure."""

    def __init__(self) -> None:
        super().__init__()
        self.error = ""  # why the system could not be measured further
        self.steals: dict[str, float] = {}  # by figure, the highest percentage of any sample


@dataclass(slots=True)
class Pairs:
    """The samples of Riverbus and of each peer."""

    ours: Samples = field(default_factory=Samples)
    peers: dict[str, Samples] = field(default_factory=dict)
    void_samples: int = 0

    def add(self, samples: Samples, measure: Measure, budget: Budget) -> None:
        """Takes a sample, and repeats it if it had too much steal and a retake is left. The quieter attempt counts."""
        if samples.error:
            return
        attempts: list[Sample] = []
        while True:
            try:
                attempts.append(_sample_of(measure))
            except Exception as error:  # noqa: BLE001 - the other samples continue
                samples.error = described(error)
                return
            if _worst_steal(attempts[-1]) <= budget.steal_max or self.void_samples == RETAKES_MAX:
                break
            self.void_samples += 1
        sample = min(attempts, key=_worst_steal)
        for figure, value in sample.items():
            samples.setdefault(figure, []).append(value)
            samples.steals[figure] = max(samples.steals.get(figure, 0.0), round(sample.steals[figure], 1))

    def fill(self, row: Row, figure: str = "", peer_figure: str = "") -> Row:
        """Fills the row from our samples of `figure`, which defaults to the row's key, and from those of its peer."""
        figure = figure or row.key
        peer_figure = peer_figure or figure
        peer = self.peers[row.peer_name] if row.peer_name else Samples()
        row.take(self.ours.get(figure, []), peer.get(peer_figure, []))
        row.error = "; ".join(error for error in dict.fromkeys((self.ours.error, peer.error)) if error)
        row.steal_ours, row.steal_peer = self.ours.steals.get(figure), peer.steals.get(peer_figure)
        row.void_samples = self.void_samples
        return row


def _sample_of(measure: Measure) -> Sample:
    """Calls `measure`. A figure without a period of its own is given the steal during the whole call."""
    sample = Sample()
    with sample.period():
        figures = measure()
        sample |= figures
    if isinstance(figures, Sample):
        sample.steals |= figures.steals
    return sample


def _worst_steal(sample: Sample) -> float:
    return max(sample.steals.values(), default=0.0)


def interleave(
    ours: Measure, peer: Callable[[str], dict[str, float]], peer_names: Sequence[str], budget: Budget
) -> Pairs:
    """Each peer, Riverbus, each peer, ...: each call starts its servers, measures its figures and stops them."""
    result = Pairs(peers={name: Samples() for name in peer_names})
    for _ in range(budget.pairs):
        for name, samples in result.peers.items():
            result.add(samples, partial(peer, name), budget)
        result.add(result.ours, ours, budget)
    return result


def processor_time() -> tuple[int, int]:
    """Of all cores since boot, in clock ticks: what the hypervisor gave to others, and all."""
    ticks = _ticks()
    return ticks[7], sum(ticks)


def process_seconds(pid: int) -> float:
    """Returns the processor time that a process has used, in all its threads."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def busy_seconds() -> float:
    """The time that all cores have worked: for processes, for the kernel and for interrupts. Use differences of it.

    It is what idle and stolen time leave over. The kernel measures these, but only samples the rest at its ticks. So it
    may see all of a load that comes once a millisecond, or nothing.
    """
    *_, idle, waiting, _, _, stolen = _ticks()
    return os.sysconf("SC_NPROCESSORS_ONLN") * time.monotonic() - (idle + waiting + stolen) / os.sysconf("SC_CLK_TCK")


def _ticks() -> list[int]:
    return [int(count) for count in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]]


def steal_since(before: tuple[int, int]) -> float:
    """The percentage of the processors' time that others have had since this `processor_time`."""
    stolen, total = processor_time()
    return 100 * (stolen - before[0]) / max(total - before[1], 1)


# --- processes --------------------------------------------------------------------------------------------------------


def find_program(name: str, command: str) -> str:
    """One of `make peers`, else one of the machine's. `command` is what installs it."""
    path = shutil.which(name, path=f"{PEERS}{os.pathsep}{os.environ.get('PATH', os.defpath)}")
    if path is None:
        raise BenchmarkError(f"{name} is not on this machine: `{command}`")
    return path


_group_ids: ContextVar[Iterator[int | None]] = ContextVar("group_ids")
_FIRST_GROUP_ID = 61_000


@contextlib.contextmanager
def separate_groups() -> Iterator[None]:
    """Runs each `child` of this block with its own group ID, by which a packet filter can select it. Requires root."""
    token = _group_ids.set(itertools.count(_FIRST_GROUP_ID))
    try:
        yield
    finally:
        _group_ids.reset(token)


@contextlib.contextmanager
def child(command: Sequence[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A server for the length of a `with`: SIGTERM to it at the end, SIGKILL to its process group if it stays."""
    group = next(_group_ids.get(itertools.repeat(None)))
    with log.open("ab") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0, group=group
        )
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            pass
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)  # its own group, made above: nobody else is in it
        process.wait(STOP_SECONDS_MAX)


def wait_until(is_ready: Callable[[], bool], what: str, process: subprocess.Popen[bytes], log: Path) -> None:
    """Raises BenchmarkError with the end of the log if the child dies or is not ready in time."""
    until = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < until:
        if process.poll() is not None:
            raise BenchmarkError(f"{what} ended with code {process.returncode}: {_tail(log)}")
        try:
            if is_ready():
                return
        except OSError:
            pass
        time.sleep(0.05)
    raise BenchmarkError(f"{what} was not ready after {START_SECONDS_MAX:.0f} s: {_tail(log)}")


def _tail(log: Path) -> str:
    return log.read_text(errors="replace").strip()[-300:].replace("\n", " | ")


@contextlib.contextmanager
def scratch_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="riverbus-bench-") as name:
        yield Path(name)


_recent_ports: deque[int] = deque(maxlen=200)  # these still look free until their servers have started


def free_ports(count: int) -> int:
    """The first of `count` consecutive free ports on loopback, below those of the tests and of clients."""
    for _ in range(200):
        base = random.randrange(10_000, 11_900 - count)
        ports = range(base, base + count)
        if all(port not in _recent_ports and _is_free(port) for port in ports):
            _recent_ports.extend(ports)
            return base
    raise BenchmarkError(f"no {count} consecutive free ports")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


_compiled: dict[str, Path] = {}
_FLAGS = {
    "traffic": ["-lssl", "-lcrypto"],  # apt-get install libssl-dev
    "slow_sync": ["-shared", "-fPIC"],
}


def compiled(name: str) -> Path:
    """The program made of native/NAME.c, compiled once a process into a directory that lives as long."""
    if name not in _compiled:
        compiler = find_program("cc", "apt-get install gcc")
        program = Path(_compile_directory().name) / name
        source = NATIVE / f"{name}.c"
        command = [compiler, "-std=gnu23", "-O2", "-o", str(program), str(source), "-lm", *_FLAGS.get(name, [])]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        if done.returncode != 0:
            raise BenchmarkError(f"{' '.join(command)}: {done.stderr.strip()[:300]}")
        _compiled[name] = program
    return _compiled[name]


_directories: list[tempfile.TemporaryDirectory[str]] = []


def _compile_directory() -> tempfile.TemporaryDirectory[str]:
    if not _directories:
        _directories.append(tempfile.TemporaryDirectory(prefix="riverbus-bench-cc-"))
    return _directories[0]
