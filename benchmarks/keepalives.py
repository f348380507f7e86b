"""What do the heartbeats of `resumable` cost a node whose WebSockets are idle?

    python -m benchmarks.keepalives [--connections 100000] [--workers 8] [--seconds 10]

The clients are native/pages.c. The CPU time of the node and its workers is measured three times: without heartbeats,
while each client sends one ping, and while all clients receive keepalives. The pings show what the same client costs a
node that sends no keepalives.
"""

from __future__ import annotations

import argparse
from contextlib import ExitStack

from benchmarks import worker_loads as loads
from benchmarks.harness import BenchmarkError
from benchmarks.load import pages

_OPENING = 128  # handshakes of each client process at one time


def measure(connections: int, workers: int, seconds: float) -> dict[str, float]:
    each = connections // loads.CROWD_CLIENTS
    with loads.riverbus(workers, f"[limits]\nsessions = {2 * connections}\n") as server, ExitStack() as stack:
        ports = [server.cluster.pages]
        clients = [
            stack.enter_context(pages(pages=each, ports=ports, source=f"127.0.0.{2 + at}", opening=_OPENING))
            for at in range(loads.CROWD_CLIENTS)
        ]

        def all_do(*command: str | float) -> int:
            """Returns the number of pongs that the clients have received meanwhile."""
            for client in clients:
                client.begin(*command)
            answers = [client.end() for client in clients]
            if lost := sum(answer["lost"] for answer in answers):
                raise BenchmarkError(f"{lost} connections ended")
            return sum(answer["pongs"] for answer in answers)

        def cores_and_rate() -> tuple[float, float]:
            before = sum(server.seconds())
            pongs = all_do("watch", seconds)
            return (sum(server.seconds()) - before) / seconds, pongs / seconds

        all_do("open")
        ping_us = server.cost_of(lambda: all_do("ping"))[loads.ALL]
        idle_cores, _ = cores_and_rate()
        all_do("keepalive")
        all_do("watch", 2)  # the clients read what has arrived between the commands
        cores, rate = cores_and_rate()
    return {
        "cores without heartbeats": idle_cores,
        "cores with keepalives": cores,
        "keepalives per second": rate,
        "µs per keepalive": (cores - idle_cores) / rate * 1e6,
        "µs per ping and its answer": ping_us,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--connections", type=int, default=loads.CROWD)
    parser.add_argument("--workers", type=int, default=loads.CROWD_WORKERS)
    parser.add_argument("--seconds", type=float, default=10.0)
    for name, value in measure(**vars(parser.parse_args())).items():
        print(f"{value:12,.2f}  {name}")


if __name__ == "__main__":
    main()
