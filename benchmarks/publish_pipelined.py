"""How many publishes a second does a cluster of three acknowledge to one publisher that keeps 256 in flight?

Against NATS JetStream with a stream of three replicas on file: once as it comes, when it acknowledges what a majority
has in memory or page cache, and once with an fsync before each acknowledgement, which is what Riverbus does. The
publisher is connected to the node that leads; Riverbus is shown once more with the publisher at another node, which
forwards.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, interleave
from benchmarks.load import generate
from benchmarks.peers import NATS, NATS_SYNCED, Cluster, nats_cluster, riverbus_cluster

WINDOW = 256
_FORWARDED = "forwarded"


def measure(budget: Budget) -> list[Row]:
    def figures(cluster: Cluster, sizes: dict[str, tuple[int, int]]) -> dict[str, float]:
        result = {}
        for figure, (size, port) in sizes.items():
            outcome = generate(budget, protocol=cluster.protocol, publish_ports=[port], window=WINDOW, bytes=size)
            result[figure] = outcome.must_be_complete().acked_rate
        return result

    def peer(name: str) -> dict[str, float]:
        with nats_cluster(name) as cluster:
            return figures(cluster, {"100": (100, cluster.leader), "1024": (1024, cluster.leader)})

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            sizes = {"100": (100, cluster.leader), "1024": (1024, cluster.leader), _FORWARDED: (100, cluster.others[0])}
            return figures(cluster, sizes)

    pairs = interleave(ours, peer, (NATS_SYNCED, NATS), budget)
    figure = "3 nodes, 1 publisher, 256 in flight"
    rows = []
    for size, text, floor, aim in (("100", "100 B", 2.0, 4.0), ("1024", "1 KiB", 1.5, 2.5)):
        synced = Row("publish_pipelined", f"{figure}, {text}", "acked/s", NATS_SYNCED, floor=floor, aim=aim)
        rows += [pairs.fill(synced, size), pairs.fill(Row(synced.benchmark, synced.figure, synced.unit, NATS), size)]
    forwarded = "the same, 100 B, publisher at a node that doesn't lead"
    return [*rows, pairs.fill(Row("publish_pipelined", forwarded, "acked/s", NATS_SYNCED), _FORWARDED, "100")]
