"""What do subscribers lose when a server fails? Runs the busy site's load, and injects one failure in each run.

    python -m benchmarks.failures [--system NAME] [--scenario NAME] [--publish]

This command prints each run's counts. `make bench` publishes them, and docs/benchmarks/failures.md has the method.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from itertools import product
from typing import NoReturn

from benchmarks import failure_servers, report
from benchmarks.failure_servers import Deployment
from benchmarks.harness import FULL, BenchmarkError, Budget, Row, described, free_ports, processor_time, steal_since
from benchmarks.load import Interactive
from benchmarks.peers import Cluster
from benchmarks.results import Results, this_machine
from benchmarks.site_load import VISITORS

VIEWS = 100  # per second
CALM_S = 4.0  # before the failure
LOAD_S_MAX = 240
LATE_S_MAX = 30  # at the end of a run, an event that has been missing for so long is lost
WEBHOOKS_S_MAX = 20
OUTAGE_S = 2
OUTAGE_SHARE = 0.1
OUTAGES = 4
_AFTER_FAILURE_S = 14  # longer than any server takes to remove the members of a failed server
_BETWEEN_RESTARTS_S = 4
_DRAIN_S = 0.5  # from the removal of a server from the load balancer to its SIGTERM
_BROKEN_PROMISES = ("lost", "duplicated", "reordered", "lost_webhooks", "abandoned", "unrecovered")

Counts = dict[str, float]  # the fields of `counts` in visitors/audit.go, and those that `drill` adds


@dataclass(frozen=True, slots=True)
class System:
    title: str
    start: Callable[[int], AbstractContextManager[Deployment]]
    clients: str  # the generator's name for the client protocol
    grace_s: int  # how long a presence member stays after losing its connection
    has_webhooks: bool = True


@dataclass(frozen=True, slots=True)
class Scenario:
    title: str
    inject: Callable[[Deployment, Interactive], None]  # returns when the load may end
    network: Callable[[], AbstractContextManager[None]] = nullcontext


def follower(deployment: Deployment) -> Cluster:
    return deployment.servers[-1]


def orderer(deployment: Deployment) -> Cluster:
    return deployment.orderer


def failing(
    victim: Callable[[Deployment], Cluster], fail: Callable[[int], None]
) -> Callable[[Deployment, Interactive], None]:
    """Returns an injection that applies `fail` to the victim's process ID. The victim never returns."""

    def inject(deployment: Deployment, _site: Interactive) -> None:
        deployment.kill_at_end(victim(deployment))
        fail(victim(deployment).pid)
        time.sleep(_AFTER_FAILURE_S)

    return inject


def kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)


def _cut_networks(_deployment: Deployment, site: Interactive) -> None:
    for _ in range(OUTAGES):
        site.do("cut", OUTAGE_SHARE, OUTAGE_S)
        time.sleep(2 * OUTAGE_S)


def _restart_all(deployment: Deployment, _site: Interactive) -> None:
    for server in deployment.servers:
        deployment.proxy.set_state(server, "drain")
        time.sleep(_DRAIN_S)
        deployment.restart(server)
        deployment.proxy.set_state(server, "ready")
        time.sleep(_BETWEEN_RESTARTS_S)


RESUMING = System("Riverbus, resuming clients", failure_servers.riverbus, "riverbus", grace_s=3)
SYSTEMS = {
    "riverbus": RESUMING,
    "riverbus-plain": System("Riverbus, plain Pusher clients", failure_servers.riverbus, "pusher", grace_s=3),
    "centrifugo": System(
        "Centrifugo on Redis", failure_servers.centrifugo_with_recovery, "centrifugo", grace_s=0, has_webhooks=False
    ),
    "sockudo": System("Sockudo on Redis", failure_servers.sockudo, "sockudo", grace_s=5),
    "sockudo-postgres": System(
        "Sockudo on Redis and PostgreSQL", failure_servers.sockudo_with_history, "sockudo", grace_s=5
    ),
}
SCENARIOS = {
    "server": Scenario("A server is killed", failing(follower, kill)),
    "orderer": Scenario("The leader or Redis primary is killed", failing(orderer, kill)),
    "network": Scenario(f"Clients lose their network for {OUTAGE_S} s", _cut_networks),
    "deployment": Scenario("All servers restart in turn", _restart_all),
}


def drill(system: System, scenario: Scenario, visitors: int = VISITORS) -> Counts:
    """Runs one scenario on freshly started servers. The rate of page views is proportional to `visitors`."""
    hook_port = free_ports(1) if system.has_webhooks else 0
    with (
        scenario.network(),
        system.start(hook_port) as deployment,
        deployment.visiting(visitors, system.clients, hook_port) as site,
    ):
        site.do("start", VIEWS * visitors / VISITORS, LOAD_S_MAX)
        before = processor_time()
        time.sleep(CALM_S)
        scenario.inject(deployment, site)
        steal = steal_since(before)
        return finish(site) | {"steal_percent": round(steal, 1)}


def finish(site: Interactive, webhooks_s_max: float = WEBHOOKS_S_MAX, late_s_max: float = LATE_S_MAX) -> Counts:
    answer = site.do("finish", late_s_max, webhooks_s_max)
    counts: Counts = answer["counts"] | {"late_s": late_s_max}
    if webhooks := answer.get("webhooks"):
        lost = sum(webhooks["missing"].values())
        counts |= {"lost_webhooks": lost, "webhooks": webhooks["arrived"] + lost}
    return counts


def _require_deliveries(counts: Counts) -> None:
    """A run in which nothing was due cannot lose anything, so its zeros would look like a perfect result."""
    if not counts["owed"]:
        raise BenchmarkError(f"no delivery was due, and {counts['abandoned']:,} publishes were abandoned")


@dataclass(frozen=True, slots=True)
class Suite:
    """Scenarios whose results form one table."""

    name: str  # of the benchmark
    systems: Mapping[str, System]
    scenarios: Mapping[str, Scenario]
    quick_scenario: str

    def measure(self, budget: Budget) -> list[Row]:
        """Returns a row for each scenario and system. A quick run has only one, because a failure takes its time."""
        if budget.is_quick:
            return list(self._rows(["riverbus"], [self.quick_scenario], budget))
        return list(self._rows(self.systems, self.scenarios, budget))

    def main(self, description: str, arguments: list[str] | None = None) -> int:
        parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
        parser.add_argument("--system", choices=self.systems, action="append")
        extent = parser.add_mutually_exclusive_group()
        extent.add_argument("--scenario", choices=self.scenarios, action="append")
        extent.add_argument("--publish", action="store_true", help="replace this benchmark's published results")
        options = parser.parse_args(arguments)
        machine, rows = this_machine(), []
        for row in self._rows(dict.fromkeys(options.system or self.systems), options.scenario or self.scenarios, FULL):
            print(f"{row.figure}: {row.error}" if row.error else json.dumps(row.details), flush=True)
            rows.append(row)
        if options.publish:
            report.publish_separately(self.name, Results(machine, rows))
        return int(any(row.fails(FULL) for row in rows))

    def run_as_program(self, description: str) -> NoReturn:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # exit every `with` block, so that the servers stop
        sys.exit(self.main(description))

    def _rows(self, systems: Iterable[str], scenarios: Iterable[str], budget: Budget) -> Iterator[Row]:
        for scenario, system in product(scenarios, systems):
            yield self._row(self.systems[system], self.scenarios[scenario], budget)

    def _row(self, system: System, scenario: Scenario, budget: Budget) -> Row:
        """The row's figure is the number of faults that Riverbus promises to avoid, and its details are all counts."""
        row = Row(self.name, f"{scenario.title}: {system.title}", "faults", judged="ours", is_more_better=False)
        row.details = {"scenario": scenario.title, "system": system.title, "grace_s": system.grace_s}
        if system is RESUMING:
            row.floor = 0
        try:
            counts = drill(system, scenario, budget.scaled(VISITORS))
            _require_deliveries(counts)
        except Exception as error:  # noqa: BLE001 - the other runs continue
            row.error = described(error)
            return row
        row.steal_ours = counts.pop("steal_percent")
        row.details |= counts | {"pause_s": round(counts["pause_s"], 2)}
        row.ours = sum(counts.get(name, 0) for name in _BROKEN_PROMISES)
        return row


SUITE = Suite("failures", SYSTEMS, SCENARIOS, quick_scenario="orderer")
measure = SUITE.measure

if __name__ == "__main__":
    SUITE.run_as_program(__doc__)
