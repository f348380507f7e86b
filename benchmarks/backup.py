"""How long publishes take while `riverbus backup save` runs, at 20,000 messages a second, and without it.

Three nodes retain messages of 1 KiB in eight channels. Then messages of 100 bytes come at a steady rate, open loop
(native/load.c): alone, then beside a backup from its start to its end. First one publisher sends them all to the node
that leads and gives the backup. Then eight publishers are spread over the nodes, which costs far more processor time.
Run with `python -m benchmarks.backup`; it prints percentiles of the acknowledgements for each period of five seconds.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import statistics
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.harness import SUSTAINED, child, processor_time, scratch_directory, steal_since
from benchmarks.load import Times, generate
from benchmarks.peers import THIS, Cluster, riverbus_node, riverbus_nodes

CHANNELS = 8
RETAINED_BYTES = 1024
PERIODS_ALONE, PERIODS_MAX = 3, 60
KEEP = """
[[channel]]
match = "*"
history = { count = 10000000, age = "24h", bytes = "2GiB" }
"""


@contextlib.contextmanager
def one_node() -> Iterator[list[Cluster]]:
    with riverbus_node(KEEP) as node:
        yield [node]


def fill(nodes: list[Cluster], mebibytes: int) -> None:
    outcome = generate(
        SUSTAINED,
        publish_ports=[node.leader for node in nodes],
        connections=CHANNELS,
        channels=CHANNELS,
        window=256,
        bytes=RETAINED_BYTES,
        messages=mebibytes * 1024,
        warmup=0,
        seconds=240,
    ).must_be_complete()
    print(f"{outcome.acked:,} messages are retained, {outcome.acked_rate:,.0f}/s", flush=True)


def offer(what: str, ports: list[int], rate: int, publishers: int, goes_on: Callable[[int], bool]) -> None:
    """Publishes for one period after another, while `goes_on` is true of the number of those that are over."""
    before, periods = processor_time(), list[Times]()
    while not periods or goes_on(len(periods)):
        outcome = generate(
            SUSTAINED, publish_ports=ports, connections=publishers, channels=publishers, rate=rate, bytes=100, warmup=0
        ).must_be_complete()
        assert outcome.ack_times is not None
        periods.append(outcome.ack_times)
    p50, p99 = statistics.median(each.p50 for each in periods), [each.p99 for each in periods]
    listed = " ".join(f"{each:.0f}" for each in p99)
    print(
        f"    {what}: p50 {p50:.1f} ms; p99 {statistics.median(p99):.1f} ms ({listed});"
        f" longest wait {max(each.max for each in periods):.0f} ms; steal {steal_since(before):.1f} %",
        flush=True,
    )


def measure(ports: list[int], data: Path, rate: int, publishers: int) -> None:
    print(f"{rate:,}/s, publishers: {publishers}")
    offer("alone", ports, rate, publishers, lambda periods: periods < PERIODS_ALONE)
    with scratch_directory() as directory:
        command = THIS.command("backup", "save", str(directory / "new.backup"), "--data", str(data))
        with child(command, directory / "log") as process:
            offer(
                "beside a backup", ports, rate, publishers, lambda count: count < PERIODS_MAX and process.poll() is None
            )
        said = (directory / "log").read_text().strip()
        assert process.returncode == 0, said
        print(f"    {said.splitlines()[0].rpartition(': ')[2]}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=20_000, help="messages a second")
    parser.add_argument("--retained", type=int, default=1024, help="MiB of messages that the backup has")
    parser.add_argument("--alone", action="store_true", help="one node in place of three")
    options = parser.parse_args()
    with one_node() if options.alone else riverbus_nodes(KEEP) as nodes:
        data = Path(re.findall(rb"--data\0([^\0]+)", Path(f"/proc/{nodes[0].pid}/cmdline").read_bytes())[0].decode())
        fill(nodes, options.retained)
        for publishers in (1, CHANNELS):
            measure([node.leader for node in nodes], data, options.rate, publishers)


if __name__ == "__main__":
    main()
