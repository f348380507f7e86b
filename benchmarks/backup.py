"""How long publishes take while `riverbus backup save` runs, at 20,000 messages a second, and without it.

Three nodes retain messages of 1 KiB in eight channels. Then eight publishers send 100 bytes at a steady rate, open loop
(native/load.c), spread over the nodes: alone, then beside a backup that takes as long, and again. Run with
`python -m benchmarks.backup`; it prints p50/p99/p99.9/max of the acknowledgements in milliseconds.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.harness import FULL, processor_time, scratch_directory, steal_since
from benchmarks.load import generate
from benchmarks.peers import Cluster, riverbus_node, riverbus_nodes

CHANNELS = 8
RETAINED_BYTES = 1024
BYTES_PER_S = 50  # MiB that a node sends of a backup in a second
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
        FULL,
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


def offer(what: str, nodes: list[Cluster], rate: int, seconds: float) -> None:
    before = processor_time()
    outcome = generate(
        FULL,
        publish_ports=[node.leader for node in nodes],
        connections=CHANNELS,
        channels=CHANNELS,
        rate=rate,
        bytes=100,
        seconds=seconds,
    ).must_be_complete()
    times = outcome.ack_times
    assert times is not None
    figures = f"{times.p50:.2f}/{times.p99:.2f}/{times.p999:.2f}/{times.max:.2f} ms"
    print(f"{what}: {figures}, steal {steal_since(before):.1f} %", flush=True)


def measure(nodes: list[Cluster], data: Path, rate: int, seconds: float) -> None:
    for target in ("new.backup", "-"):
        offer(f"{rate:,}/s, alone", nodes, rate, seconds)
        with scratch_directory() as directory:
            begun = time.monotonic()
            place = target if target == "-" else str(directory / target)
            command = [sys.executable, "-m", "riverbus.cli", "backup", "save", place, "--data", str(data)]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
                offer(f"{rate:,}/s, beside a backup to {target}", nodes, rate, seconds)
                _, said = process.communicate(timeout=120)
            assert process.returncode == 0, said
            print(f"    the backup took {time.monotonic() - begun:.1f} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=20_000, help="messages a second")
    parser.add_argument("--retained", type=int, default=1024, help="MiB of messages that the backup has")
    parser.add_argument("--alone", action="store_true", help="one node in place of three")
    options = parser.parse_args()
    with one_node() if options.alone else riverbus_nodes(KEEP) as nodes:
        data = Path(re.findall(rb"--data\0([^\0]+)", Path(f"/proc/{nodes[0].pid}/cmdline").read_bytes())[0].decode())
        fill(nodes, options.retained)
        measure(nodes, data, options.rate, options.retained / BYTES_PER_S)


if __name__ == "__main__":
    main()
