"""How many publishes a second does a cluster of three acknowledge to 50 publishers with one in flight each, of 100 B?

Against NATS JetStream with a stream of three replicas on file, with and without its fsync. First all publishers are at
the node that leads one channel (subject); then, for orientation, as a fleet would: over all three nodes, each publisher
to a channel (subject) of its own, which Riverbus deals to shards with leaders on different nodes and NATS keeps in its
one stream.

Then few and many of them at a node that follows, against as many at the one that leads: a wait that nobody ends shows
here first.
"""

from __future__ import annotations

from dataclasses import replace

from benchmarks.harness import Budget, Row, interleave
from benchmarks.load import generate
from benchmarks.peers import CHANNEL, NATS, NATS_SYNCED, Cluster, nats_cluster, riverbus_cluster

PUBLISHERS = 50
LEADING = "the node that leads"
FOLLOWED = (1, 2, 10, 50, 200)  # publishers at a node that follows


def measure(budget: Budget) -> list[Row]:
    def figures(cluster: Cluster) -> dict[str, float]:
        to_leader: dict[str, str | int | list[int]] = {"publish_ports": [cluster.leader]}
        spread: dict[str, str | int | list[int]] = {
            "publish_ports": cluster.all,
            "channels": PUBLISHERS,
            "channel": f"{CHANNEL}.",
        }
        result = {}
        for figure, options in (("leader", to_leader), ("spread", spread)):
            outcome = generate(budget, protocol=cluster.protocol, connections=PUBLISHERS, bytes=100, **options)
            result[figure] = outcome.must_be_complete().acked_rate
        return result

    def peer(name: str) -> dict[str, float]:
        with nats_cluster(name) as cluster:
            return figures(cluster)

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            return figures(cluster) | by_node(cluster)

    def by_node(cluster: Cluster) -> dict[str, float]:
        short = replace(budget, seconds=budget.seconds / 4, warmup_seconds=budget.warmup_seconds / 4)
        result = {}
        for count in FOLLOWED:
            for place, port in (("leading", cluster.leader), ("following", cluster.others[0])):
                outcome = generate(short, protocol=cluster.protocol, connections=count, bytes=100, publish_ports=[port])
                result[f"{place} {count}"] = outcome.must_be_complete().acked_rate
        return result

    pairs = interleave(ours, peer, (NATS_SYNCED, NATS), budget)
    name, question = "publish_many", "3 nodes, 50 publishers, 1 in flight each, 100 B"
    rows = [pairs.fill(Row(name, question, "acked/s", NATS_SYNCED, floor=1.5, aim=3), "leader")]
    rows.append(pairs.fill(Row(name, question, "acked/s", NATS), "leader"))
    for peer_name in pairs.peers:
        rows.append(pairs.fill(Row(name, "the same, over all nodes and 50 channels", "acked/s", peer_name), "spread"))
    pairs.peers[LEADING] = pairs.ours
    for count in FOLLOWED:
        row = Row(name, f"{count} publishers, 1 in flight each, at a node that follows", "acked/s", LEADING, floor=0.7)
        rows.append(pairs.fill(row, f"following {count}", f"leading {count}"))
    return rows
