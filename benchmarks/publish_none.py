"""How many publishes a second does one node take to a channel of durability `none`, which no log holds?

Against PUBLISH of redis-server, which is the same: at most once, to whoever listens. One publisher with
1,024 in flight, to one subscriber; the load generator is the same.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, Sample, interleave
from benchmarks.load import generate
from benchmarks.peers import CHANNEL, REDIS, redis_server, riverbus_node

WINDOW = 1024
RULES = f'[[channel]]\nmatch = "{CHANNEL}"\ndurability = "none"\n'


def measure(budget: Budget) -> list[Row]:
    def figures(port: int) -> dict[str, float]:
        sample = Sample()
        with sample.period():
            outcome = generate(
                budget, publish_ports=[port], subscribe_ports=[port], subscribers=1, window=WINDOW, bytes=100
            )
            sample["rate"] = outcome.must_be_complete().acked_rate
        return sample

    def peer(name: str) -> dict[str, float]:
        with redis_server(name) as port:
            return figures(port)

    def ours() -> dict[str, float]:
        with riverbus_node(RULES) as node:
            return figures(node.leader)

    pairs = interleave(ours, peer, (REDIS,), budget)
    text = f"1 node stores nothing, and has 1 subscriber. The publisher sends up to {WINDOW:,} messages ahead"
    return [pairs.fill(Row("publish_none", text, "messages/s", REDIS, "rate", aim=1.0))]
