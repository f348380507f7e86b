"""How many publishes of 100 B a second does a cluster of three acknowledge, if each goes to another channel?

A backend sends each event to the channel of a user or a room, so no two messages in a row have the same one. Here the
publishers go round 100 channels, at the node that leads. One subscriber at another node takes all of them, and the
publishers wait if it is 5,000 messages behind. Against NATS JetStream with a stream of three replicas on file, with and
without its fsync, and a push consumer.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, interleave
from benchmarks.load import generate
from benchmarks.peers import (
    CHANNEL,
    DELIVERED,
    NATS,
    NATS_SYNCED,
    Cluster,
    nats_cluster,
    push_consumer,
    riverbus_cluster,
)

CHANNELS = 100
BEHIND_MAX = 5_000
CASES = {"50 publishers, 1 in flight each": (50, 1), "1 publisher, 256 in flight": (1, 256)}


def acked_rate(cluster: Cluster, budget: Budget, publishers: int, window: int) -> float:
    outcome = generate(
        budget,
        protocol=cluster.protocol,
        publish_ports=[cluster.leader],
        connections=publishers,
        window=window,
        channel=f"{CHANNEL}.",
        channels=CHANNELS,
        rotates=1,
        subscribe_ports=cluster.others[:1],
        subscribers=1,
        deliver=DELIVERED if cluster.protocol == "nats" else f"{CHANNEL}.",
        ahead=BEHIND_MAX,
        stamps=1,
    )
    return outcome.must_be_complete().acked_rate


def measure(budget: Budget) -> list[Row]:
    def figures(cluster: Cluster) -> dict[str, float]:
        return {case: acked_rate(cluster, budget, *load) for case, load in CASES.items()}

    def peer(name: str) -> dict[str, float]:
        with nats_cluster(name) as cluster:
            push_consumer(cluster)
            return figures(cluster)

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            return figures(cluster)

    pairs = interleave(ours, peer, (NATS_SYNCED, NATS), budget)
    rows = []
    for case in CASES:
        question = f"3 nodes, {CHANNELS} channels in turn, one subscriber to all: {case}"
        for name, floor, aim in ((NATS_SYNCED, 1.5, 2), (NATS, 0.8, 1)):
            rows.append(pairs.fill(Row("publish_channels", question, "acked/s", name, floor=floor, aim=aim), case))
    return rows
