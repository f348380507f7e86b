"""How long do subscribers hear nothing when a server fails without closing its connections?

    python -m benchmarks.silent_failures [--system NAME] [--scenario NAME] [--publish]

These scenarios extend the benchmark of failures. docs/benchmarks/failures.md has the method.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial

from benchmarks import failure_servers, failures
from benchmarks.failures import Scenario, Suite, failing, follower, orderer
from benchmarks.network_faults import drop_packets, private_network
from benchmarks.peers import Cluster


def freeze(pid: int) -> None:
    os.killpg(pid, signal.SIGSTOP)


def _frozen(title: str, victim: Callable[[failure_servers.Deployment], Cluster]) -> Scenario:
    return Scenario(title, failing(victim, freeze))


def _unreachable(title: str, victim: Callable[[failure_servers.Deployment], Cluster]) -> Scenario:
    return Scenario(title, failing(victim, drop_packets), network=private_network)


SCENARIOS = {
    "frozen-server": _frozen("A server freezes", follower),
    "frozen-orderer": _frozen("The leader or Redis primary freezes", orderer),
    "dropped-server": _unreachable("A server's packets are dropped", follower),
    "dropped-orderer": _unreachable("The leader's or Redis primary's packets are dropped", orderer),
}
_PEERS: dict[str, Callable[..., AbstractContextManager[failure_servers.Deployment]]] = {
    "centrifugo": failure_servers.centrifugo_with_recovery,
    "sockudo": failure_servers.sockudo,
    "sockudo-postgres": failure_servers.sockudo_with_history,
}
SYSTEMS = failures.SYSTEMS | {
    name: replace(failures.SYSTEMS[name], start=partial(start, detects_silence=True)) for name, start in _PEERS.items()
}
SUITE = Suite("silent_failures", SYSTEMS, SCENARIOS, quick_scenario="frozen-orderer")
measure = SUITE.measure

if __name__ == "__main__":
    SUITE.run_as_program(__doc__)
