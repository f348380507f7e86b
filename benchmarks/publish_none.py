"""How many publishes a second does one node take to a channel of durability `none`, which no log holds?

Against PUBLISH of redis-server, which is the same: at most once, to whoever listens. One publisher with
1,024 in flight, to one subscriber; the load generator is the same.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, interleave
from benchmarks.load import generate
from benchmarks.peers import CHANNEL, REDIS, redis_server, riverbus_node

WINDOW = 1024
RULES = f'[[channel]]\nmatch = "{CHANNEL}"\ndurability = "none"\n'


def measure(budget: Budget) -> list[Row]:
    def figures(port: int) -> dict[str, float]:
        outcome = generate(
            budget, publish_ports=[port], subscribe_ports=[port], subscribers=1, window=WINDOW, bytes=100
        )
        return {"rate": outcome.must_be_complete().acked_rate}

    def peer(name: str) -> dict[str, float]:
        with redis_server(name) as port:
            return figures(port)

    def ours() -> dict[str, float]:
        with riverbus_node(RULES) as node:
            return figures(node.leader)

    pairs = interleave(ours, peer, (REDIS,), budget)
    figure = f"1 node, durability none, 1 publisher with {WINDOW:,} in flight to 1 subscriber, 100 B"
    return [pairs.fill(Row("publish_none", figure, "publishes/s", REDIS, aim=1.0), "rate")]
