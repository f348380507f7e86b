"""What do subscribers lose when a server fails? Runs the busy site's load, and injects one failure in each run.

    python -m benchmarks.failures [--system NAME] [--scenario NAME]

This command prints each run's counts. `make bench` publishes them, and docs/benchmarks/failures.md has the method.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from benchmarks import failure_servers
from benchmarks.failure_servers import Deployment, process_of
from benchmarks.harness import FULL, Budget, Row, described, free_ports, processor_time, steal_since
from benchmarks.load import Interactive
from benchmarks.site_load import VISITORS, visiting

VIEWS = 100  # per second
CALM_S = 4.0  # before the failure
LOAD_S_MAX = 240
WEBHOOKS_S_MAX = 20
OUTAGE_S = 2
OUTAGE_SHARE = 0.1
OUTAGES = 4
_AFTER_KILL_S = 14  # longer than any server takes to remove the members of a killed server
_BETWEEN_RESTARTS_S = 4
_DRAIN_S = 0.5  # from the removal of a server from the load balancer to its SIGTERM

Counts = dict[str, float]  # the fields of `counts` in visitors/audit.go, and those that `drill` adds


@dataclass(frozen=True, slots=True)
class System:
    title: str
    start: Callable[[int], AbstractContextManager[Deployment]]
    clients: str  # the generator's name for the client protocol
    has_webhooks: bool = True


@dataclass(frozen=True, slots=True)
class Scenario:
    title: str
    inject: Callable[[Deployment, Interactive], None]  # returns when the load may end


def _kill_server(deployment: Deployment, _site: Interactive) -> None:
    process_of(deployment.servers[-1]).kill()
    time.sleep(_AFTER_KILL_S)


def _kill_orderer(deployment: Deployment, _site: Interactive) -> None:
    process_of(deployment.orderer).kill()
    time.sleep(_AFTER_KILL_S)


def _cut_networks(_deployment: Deployment, site: Interactive) -> None:
    for _ in range(OUTAGES):
        site.do("cut", OUTAGE_SHARE, OUTAGE_S)
        time.sleep(2 * OUTAGE_S)


def _restart_all(deployment: Deployment, site: Interactive) -> None:
    for server in deployment.servers:
        site.do("route", [port for port in deployment.ports if port != server.pages])
        time.sleep(_DRAIN_S)
        deployment.restart(server)
        site.do("route", deployment.ports)
        time.sleep(_BETWEEN_RESTARTS_S)


RESUMING = System("Riverbus, resuming clients", failure_servers.riverbus, "riverbus")
SYSTEMS = {
    "riverbus": RESUMING,
    "riverbus-plain": System("Riverbus, plain Pusher clients", failure_servers.riverbus, "pusher"),
    "centrifugo": System("Centrifugo on Redis", failure_servers.centrifugo_with_recovery, "centrifugo", False),
    "sockudo": System("Sockudo on Redis", failure_servers.sockudo, "sockudo"),
    "sockudo-postgres": System("Sockudo on Redis and PostgreSQL", failure_servers.sockudo_with_history, "sockudo"),
}
SCENARIOS = {
    "server": Scenario("A server is killed", _kill_server),
    "orderer": Scenario("The leader or Redis primary is killed", _kill_orderer),
    "network": Scenario(f"Clients lose their network for {OUTAGE_S} s", _cut_networks),
    "deployment": Scenario("All servers restart in turn", _restart_all),
}


def measure(budget: Budget) -> list[Row]:
    """Returns a row for each scenario and system. A quick run has only one, because a failure takes its time."""
    if budget.is_quick:
        return [_row(RESUMING, SCENARIOS["orderer"], budget)]
    return [_row(system, scenario, budget) for scenario in SCENARIOS.values() for system in SYSTEMS.values()]


def drill(system: System, scenario: Scenario, visitors: int = VISITORS) -> Counts:
    """Runs one scenario on freshly started servers. The rate of page views is proportional to `visitors`."""
    hook_port = free_ports(1) if system.has_webhooks else 0
    with (
        system.start(hook_port) as deployment,
        visiting(deployment.ports, visitors, hook_port, clients=system.clients) as site,
    ):
        site.do("start", VIEWS * visitors / VISITORS, LOAD_S_MAX)
        before = processor_time()
        time.sleep(CALM_S)
        scenario.inject(deployment, site)
        steal = steal_since(before)
        return finish(site) | {"steal_percent": round(steal, 1)}


def finish(site: Interactive, webhooks_s_max: float = WEBHOOKS_S_MAX) -> Counts:
    report = site.do("finish", webhooks_s_max)
    counts: Counts = report["counts"]
    if webhooks := report.get("webhooks"):
        lost = sum(webhooks["missing"].values())
        counts |= {"lost_webhooks": lost, "webhooks": webhooks["arrived"] + lost}
    return counts


def _row(system: System, scenario: Scenario, budget: Budget) -> Row:
    """The row's figure is the number of faults that Riverbus promises to avoid, and its details are all counts."""
    row = Row("failures", f"{scenario.title}: {system.title}", "faults", judged="ours", is_more_better=False)
    row.details = {"scenario": scenario.title, "system": system.title}
    if system is RESUMING:
        row.floor = 0
    try:
        counts = drill(system, scenario, budget.scaled(VISITORS))
    except Exception as error:  # noqa: BLE001 - the other runs continue
        row.error = described(error)
        return row
    row.steal_ours = counts.pop("steal_percent")
    row.details |= counts | {"pause_s": round(counts["pause_s"], 2)}
    row.ours = sum(counts.get(name, 0) for name in ("lost", "duplicated", "reordered", "lost_webhooks"))
    return row


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--system", choices=SYSTEMS, action="append")
    parser.add_argument("--scenario", choices=SCENARIOS, action="append")
    options = parser.parse_args(arguments)
    has_failed = False
    for scenario in options.scenario or SCENARIOS:
        for system in options.system or SYSTEMS:
            row = _row(SYSTEMS[system], SCENARIOS[scenario], FULL)
            print(row.error or json.dumps(row.details), flush=True)
            has_failed |= row.fails(FULL)
    return int(has_failed)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # exit every `with` block, so that the servers stop
    sys.exit(main())
