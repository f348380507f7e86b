"""What does one node need for a steady 10,000 messages of 100 B a second: processor time, and time to acknowledge?

Against Streams of redis-server with appendfsync always. Both get XADD in an open loop, and both answer when the message
is on their disk. The processor time is that of the whole machine without the load generator.
"""

from __future__ import annotations

from benchmarks.harness import BenchmarkError, Budget, Row, interleave
from benchmarks.load import generate
from benchmarks.peers import REDIS, redis_server, riverbus_node

RATE = 10_000


def measure(budget: Budget) -> list[Row]:
    def figures(port: int) -> dict[str, float]:
        outcome = generate(budget, publish_ports=[port], adds=1, rate=RATE).must_be_complete()
        if outcome.ack_times is None:
            raise BenchmarkError("nothing was acknowledged in the measured time")
        return {"processor time": outcome.cores, "p50": outcome.ack_times.p50, "p99": outcome.ack_times.p99}

    def peer(name: str) -> dict[str, float]:
        with redis_server(name, is_durable=True) as port:
            return figures(port)

    def ours() -> dict[str, float]:
        with riverbus_node() as node:
            return figures(node.leader)

    pairs = interleave(ours, peer, (REDIS,), budget)
    question = f"1 node, XADD at {RATE:,}/s; the peer with fsync always"
    return [
        pairs.fill(Row("one_node", f"{question}: {figure}", unit, REDIS, is_more_better=False), figure)
        for figure, unit in (("processor time", "cores"), ("p50", "ms"), ("p99", "ms"))
    ]
