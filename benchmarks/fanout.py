"""How many deliveries a second does one node make from one publisher to 100 subscribers, and to 10?

Against the Pub/Sub of redis-server and of its fork Valkey, which keep nothing; Riverbus keeps each message in its
window and on disk before it delivers. The publisher is at most so many messages ahead of the slowest subscriber, and
has at most as many that are not acknowledged: 1,024 asks what a node can carry; with 64, Riverbus waits for its disk.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, Sample, interleave
from benchmarks.load import generate
from benchmarks.peers import REDIS, VALKEY, redis_server, riverbus_node

WINDOW = 1024
SIZE = 100
CASES = [(100, WINDOW), (10, 64)]  # subscribers, and messages in flight


def measure(budget: Budget) -> list[Row]:
    def figures(port: int) -> dict[str, float]:
        sample = Sample()
        for subscribers, window in CASES:
            with sample.period():
                outcome = generate(
                    budget,
                    publish_ports=[port],
                    subscribe_ports=[port],
                    subscribers=subscribers,
                    window=window,
                    bytes=SIZE,
                )
                sample[f"{subscribers} subscribers"] = outcome.must_be_complete().delivered_rate
        return sample

    def peer(name: str) -> dict[str, float]:
        with redis_server(name) as port:
            return figures(port)

    def ours() -> dict[str, float]:
        with riverbus_node() as node:
            return figures(node.leader)

    pairs = interleave(ours, peer, (REDIS, VALKEY), budget)
    rows = []
    for subscribers, window in CASES:
        key = f"{subscribers} subscribers"
        text = f"1 node delivers to {key}, while the publisher sends up to {window:,} messages ahead of them"
        aim = 1.2 if window == WINDOW else None
        for name in pairs.peers:
            rows.append(pairs.fill(Row("fanout", text, "deliveries/s", name, key, aim=aim)))
    return rows
