"""How many publishes of 100 B a second does a cluster of three acknowledge, to many channels and to one?

A backend sends each event to the channel of a user or a room, so no two messages in a row have the same one. Here the
publishers go round 100 channels, at the node that leads. One subscriber at another node takes all of them, and the
publishers wait if it is 5,000 messages behind. Before that, one publisher sends to one channel without a subscriber,
which is the most that a cluster takes. Against NATS JetStream with a stream of three replicas on file, with and without
its fsync, and a push consumer.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, Sample, interleave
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
PUBLISHERS = 50
WINDOW = 256
_MANY, _PIPELINED = "many", "pipelined"
_LOADS = {
    _MANY: f"{PUBLISHERS} clients publish to {CHANNELS} channels on 3 nodes, and wait for each acknowledgement",
    _PIPELINED: f"1 client publishes to 3 nodes, and sends up to {WINDOW} messages ahead of the acknowledgements",
}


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
        sample = Sample()
        with sample.period():
            lone = generate(budget, protocol=cluster.protocol, publish_ports=[cluster.leader], window=WINDOW, bytes=100)
            sample[_PIPELINED] = lone.must_be_complete().acked_rate
        if cluster.protocol == "nats":
            push_consumer(cluster)
        with sample.period():
            sample[_MANY] = acked_rate(cluster, budget, PUBLISHERS, window=1)
        return sample

    def peer(name: str) -> dict[str, float]:
        with nats_cluster(name) as cluster:
            return figures(cluster)

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            return figures(cluster)

    pairs = interleave(ours, peer, (NATS_SYNCED, NATS), budget)
    aims = {(_MANY, NATS_SYNCED): 2, (_MANY, NATS): 1, (_PIPELINED, NATS_SYNCED): 4}
    return [
        pairs.fill(Row("publish_channels", text, "messages/s", name, key, aim=aims.get((key, name))))
        for key, text in _LOADS.items()
        for name in pairs.peers
    ]
