"""`python -m benchmarks.traced [DIRECTORY]`: where the time of publishes goes, and what a trace costs.

50 publishers with one in flight each, first at the node that leads, then over all nodes and 50 channels. Then the
steady 10,000 a second of latency.py. For each it prints the rates with and without a trace, in turns on the same
servers, and what `riverbus trace` says. The traces are left in the directory.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
from pathlib import Path

from benchmarks.harness import Budget, processor_time, steal_since
from benchmarks.load import Option, generate
from benchmarks.peers import CHANNEL, Cluster, riverbus_cluster
from benchmarks.publish_channels import PUBLISHERS
from riverbus.cli.admin_client import ask
from riverbus.cli.trace import PATH

PAIRS = 4
STEADY_RATE = 10_000
SLICE = Budget(pairs=1, seconds=3.0, warmup_seconds=0.5, is_quick=False)


def measure(cluster: Cluster, file: Path, publishers: int = PUBLISHERS, /, **options: Option) -> None:
    def rate() -> float:
        return generate(SLICE, protocol=cluster.protocol, connections=publishers, bytes=100, **options).acked_rate

    rate()
    plain, traced = [], []
    for _ in range(PAIRS):
        plain.append(rate())
        assert ask(cluster.data, PATH, method="POST", given={"name": "cost", "seconds": 60})[0] == 200
        traced.append(rate())
        assert ask(cluster.data, PATH, method="DELETE", given={"name": "cost"})[0] == 200
    ratio = statistics.median(there / here for here, there in zip(plain, traced, strict=True))
    print(f"{statistics.median(plain):.0f} publishes a second, while they are traced {ratio:.2f} of that", flush=True)
    command = [sys.executable, "-m", "riverbus.cli", "trace", "--data", str(cluster.data), "-o", str(file)]
    before = processor_time()
    with subprocess.Popen([*command, "--seconds", "4"]) as tracing:
        while tracing.poll() is None:
            rate()
    print(f"steal: {steal_since(before):.1f} %", flush=True)


def main() -> None:
    directory = Path(sys.argv[1] if len(sys.argv) > 1 else ".")
    with riverbus_cluster() as cluster:
        print("At the node that leads:", end=" ", flush=True)
        measure(cluster, directory / "leader.json", channel=CHANNEL, publish_ports=[cluster.leader])
        print("Over all nodes and 50 channels:", end=" ", flush=True)
        measure(
            cluster, directory / "spread.json", channel=f"{CHANNEL}.", channels=PUBLISHERS, publish_ports=cluster.all
        )
        print("A steady stream, with a subscriber at another node:", end=" ", flush=True)
        ports = {"publish_ports": [cluster.leader], "subscribe_ports": cluster.others[:1]}
        measure(cluster, directory / "steady.json", 1, rate=STEADY_RATE, subscribers=1, **ports)


if __name__ == "__main__":
    main()
