"""The loads of workers.py. Each takes a running server, and returns figures by name.

Times are microseconds of CPU, user and system, of all threads. Connecting and warming up are not counted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from benchmarks import application_loads, fanout, pages
from benchmarks.costs import Profiler, children_of, print_profile, process_seconds
from benchmarks.harness import BenchmarkError, Budget, Sample, scratch_directory
from benchmarks.load import Interactive, Option, generate
from benchmarks.load import pages as browsers
from benchmarks.peers import THIS, Cluster, riverbus_node

NODE, WORKERS, ALL = "node us", "workers us", "all us"
RATE = "messages/s"
KIB = "KiB"
SUBSCRIBERS = 1_000
IDLE = 15_000  # WebSockets
CROWD = 100_000
CROWD_WORKERS = 8
CROWD_CLIENTS = 8  # processes, since each may open only so many files
CROWD_CONFIG = f"[limits]\nsessions = {CROWD * 6 // 5}\n"
CONNECT_S, LAST_MS, KERNEL_KIB, TOTAL_MIB = "s to connect", "ms to the last", "kernel's KiB", "MiB in all"
CONNECT_US, PING_US, EMPTY_MIB = "us a connection", "us a ping", "MiB of an empty worker"
_OPENING = 128  # of each client at one time. More would overflow the backlog, and wait for TCP's retries
_PROFILE_SECONDS = 1.0

Figures = dict[str, float]


@dataclass(frozen=True, slots=True)
class Server:
    """`pids` are its processes, the node first."""

    cluster: Cluster
    pids: list[int]
    profiler: Profiler | None = None

    def seconds(self) -> list[float]:
        return [process_seconds(pid) for pid in self.pids]

    def resident_bytes(self) -> int:
        return sum(map(pages.resident_bytes, self.pids))

    def cost_of(self, act: Callable[[], int]) -> Figures:
        """`act` returns how many messages or the like it has caused. The figures are for one of them."""
        sample = Sample()
        with sample.period():
            before, began = self.seconds(), time.monotonic()
            count = act()
            spent = [end - start for start, end in zip(before, self.seconds(), strict=True)]
            sample |= _each(spent, count, time.monotonic() - began)
        return sample

    def show_profiles(self, act: Callable[[], int]) -> None:
        """If it has a profiler, print the node's profile of `act`, and the sum of its workers' profiles."""
        if self.profiler is None:
            return
        parts = {"the node": self.pids[:1], f"its workers ({len(self.pids) - 1}), summed": self.pids[1:]}
        with ExitStack() as stack:
            profiles = {
                name: stack.enter_context(self.profiler.recording(pids)) for name, pids in parts.items() if pids
            }
            count = act()
        for name, functions in profiles.items():
            print(f"\n{name}")
            print_profile(functions, count)


Load = Callable[[Server, Budget], Figures]


def _each(spent: list[float], count: int, seconds: float) -> Figures:
    if not count:
        raise BenchmarkError("no message arrived in the measured time")
    node, *workers = (each * 1e6 / count for each in spent)
    return {NODE: node, WORKERS: sum(workers), ALL: node + sum(workers), RATE: count / seconds}


@contextmanager
def riverbus(workers: int, config: str = "", is_profiled: bool = False) -> Iterator[Server]:
    with scratch_directory() as directory:
        profiler = Profiler(directory) if is_profiled else None
        with riverbus_node(config, profiler.attached_to(THIS) if profiler else THIS, workers) as node:
            pids = [node.pid, *children_of(node.pid)]
            if len(pids) != 1 + workers:
                raise BenchmarkError(f"a node with {workers} workers has {len(pids)} processes")
            yield Server(node, pids, profiler)
            if children_of(node.pid) != pids[1:]:
                raise BenchmarkError("a process began or ended during the load")


# --- messages ---------------------------------------------------------------------------------------------------------


def application(load: application_loads.Load) -> Load:
    """A load of applications.py, as it is."""

    def measure(server: Server, budget: Budget) -> Figures:
        with load([server.cluster], budget) as run:
            run(budget.warmup_seconds)
            figures = server.cost_of(lambda: run(budget.seconds).messages)
            server.show_profiles(lambda: run(min(budget.seconds, _PROFILE_SECONDS)).messages)
        return figures

    return measure


def fan_out(server: Server, budget: Budget) -> Figures:
    """The load of fanout.py with 1,000 subscribers and 100 B."""
    return _published(server, budget, budget.scaled(SUBSCRIBERS), window=fanout.WINDOW)


def lone(server: Server, budget: Budget) -> Figures:
    """Messages that come one at a time, for a subscriber at each worker. So each is a frame on each link."""
    return _published(server, budget, CROWD_WORKERS, window=1)


def _published(server: Server, budget: Budget, subscribers: int, **options: Option) -> Figures:
    ports = server.cluster.all
    options |= {"publish_ports": ports, "subscribe_ports": ports, "subscribers": subscribers, "bytes": 100}
    outcome = generate(budget, processes=server.pids, **options).must_be_complete()
    server.show_profiles(lambda: generate(replace(budget, warmup_seconds=0), **options).acked)
    return _each(outcome.process_seconds, round(outcome.delivered / subscribers), outcome.seconds)


# --- WebSockets -------------------------------------------------------------------------------------------------------


def broadcast(server: Server, budget: Budget) -> Figures:
    """Idle WebSockets, then single events: each delivery is a write of its own. KIB is what an idle one adds."""
    count, before = budget.scaled(IDLE), server.resident_bytes()
    events = int(pages.SINGLE_RATE * budget.seconds) + 1
    with pages.audience_of(server.cluster, count, 1 + 2 * events) as crowd:
        crowd.do("open")
        after = server.resident_bytes()
        _complete(crowd.do("publish", 1, 0, 0))
        figures = _delivered(server, crowd, count, events, pages.SINGLE_RATE)
    figures |= {KIB: max(1, after - before) / count / 1024, TOTAL_MIB: after / 2**20}
    return figures


def _delivered(server: Server, crowd: Interactive, count: int, events: int, rate: int) -> Figures:
    def publish() -> int:
        _complete(crowd.do("publish", events, rate, 0))
        return events * count

    figures = server.cost_of(publish)
    server.show_profiles(publish)
    return figures


def _complete(answer: dict[str, Any]) -> dict[str, Any]:
    if answer.get("undelivered") or answer["lost"]:
        raise BenchmarkError(f"{answer.get('undelivered', 0)} events did not come once, {answer['lost']} pages ended")
    return answer


def crowd(server: Server, budget: Budget) -> Figures:
    """All connect and subscribe to one channel, each gets one event, and each sends a ping. Figures are for one."""
    each, node = budget.scaled(CROWD) // CROWD_CLIENTS, server.cluster
    count = each * CROWD_CLIENTS
    with ExitStack() as stack:
        backend = stack.enter_context(pages.backends_of(node, [node.pages]))
        clients = [
            stack.enter_context(browsers(pages=each, ports=[node.pages], source=f"127.0.0.{2 + at}", opening=_OPENING))
            for at in range(CROWD_CLIENTS)
        ]

        def all_do(command: str) -> int:
            for client in clients:
                client.begin(command)
            for client in clients:
                _complete(client.end())
            return count

        resident, kernel = server.resident_bytes(), _kernel_bytes()
        empty = pages.resident_bytes(server.pids[-1])
        opened = server.cost_of(lambda: all_do("open"))
        figures = {
            CONNECT_S: count / opened[RATE],
            CONNECT_US: opened[ALL],
            KIB: (server.resident_bytes() - resident) / count / 1024,
            KERNEL_KIB: (_kernel_bytes() - kernel) / (2 * count) / 1024,  # both ends are on this machine
            TOTAL_MIB: server.resident_bytes() / 2**20,
            EMPTY_MIB: empty / 2**20,
        }
        for client in clients:
            client.begin("expect")
        began_ns = time.monotonic_ns()
        backend.do("publish", 1, 0, 0)
        figures[LAST_MS] = (max(_complete(client.end())["last_ns"] for client in clients) - began_ns) / 1e6
        figures[PING_US] = server.cost_of(lambda: all_do("ping"))[ALL]
        server.show_profiles(lambda: all_do("ping"))
    return figures


def _kernel_bytes() -> int:
    """The kernel's objects on the whole machine. An idle socket has no buffers."""
    lines = Path("/proc/meminfo").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("Slab:"))
