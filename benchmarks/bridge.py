"""How long a message takes through `riverbus bridge`, from a publisher at Redis to a subscriber at Riverbus, and back.

Ten publishers send 100 bytes at a steady rate, open loop (native/load.c), to redis-server; the subscriber is at
Riverbus, which is one node or a cluster of three. Then the other way. Beside it stands the same without a bridge:
publisher and subscriber at Riverbus, so the difference is what the bridge and Redis add. Run with
`python -m benchmarks.bridge`; it prints p50/p99/p99.9/max in milliseconds, and what the hypervisor took meanwhile.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
from collections.abc import Iterator

from benchmarks.harness import SUSTAINED, child, processor_time, scratch_directory, steal_since, wait_until
from benchmarks.load import generate
from benchmarks.peers import redis_server, riverbus_node, riverbus_nodes

RATES = (1000, 5000)
PUBLISHERS = 10


@contextlib.contextmanager
def bridge(redis: int, riverbus: list[int]) -> Iterator[int]:
    """The command between two servers, mirroring. Gives the id of its process."""
    with scratch_directory() as directory:
        log = directory / "log"
        nodes = ",".join(f"127.0.0.1:{port}" for port in riverbus)
        command = [sys.executable, "-m", "riverbus.cli", "bridge", f"redis://127.0.0.1:{redis}", f"redis://{nodes}"]
        with child(command, log) as process:
            wait_until(lambda: "the bridge is open" in log.read_text(), "riverbus bridge", process, log)
            yield process.pid
        print("    " + log.read_text().strip().replace("\n", "\n    "))


def offer(what: str, publish: int, subscribe: int, rate: int) -> None:
    before = processor_time()
    outcome = generate(
        SUSTAINED,
        publish_ports=[publish],
        subscribe_ports=[subscribe],
        connections=PUBLISHERS,
        subscribers=1,
        stamps=1,
        rate=rate,
        bytes=100,
    ).must_be_complete()
    times = outcome.deliver_times
    assert times is not None
    figures = f"{times.p50:.2f}/{times.p99:.2f}/{times.p999:.2f}/{times.max:.2f} ms"
    print(f"{what}, {rate:,}/s: {figures}, steal {steal_since(before):.1f} %", flush=True)


def measure(ports: list[int], rates: list[int]) -> None:
    for rate in rates:
        offer(f"{len(ports)} nodes, no bridge", ports[0], ports[-1], rate)
    with redis_server() as redis, bridge(redis, ports):
        for rate in rates:
            offer(f"{len(ports)} nodes, Redis to Riverbus", redis, ports[-1], rate)
            offer(f"{len(ports)} nodes, Riverbus to Redis", ports[0], redis, rate)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rates", type=int, nargs="+", default=RATES, help="messages a second")
    rates = parser.parse_args().rates
    with riverbus_node() as node:
        measure([node.leader], rates)
    with riverbus_nodes() as nodes:
        measure([node.leader for node in nodes], rates)


if __name__ == "__main__":
    main()
