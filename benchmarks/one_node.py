"""What does one node need for a steady 10,000 messages of 100 B a second: processor time, and time to acknowledge?

Against Streams of redis-server with appendfsync always. Both get XADD in an open loop, and both answer when the message
is on their disk. The processor time is that of the whole machine without the load generator.
"""

from __future__ import annotations

from benchmarks.harness import BenchmarkError, Budget, Row, Sample, interleave
from benchmarks.labels import DURABLE_REDIS
from benchmarks.load import generate
from benchmarks.peers import redis_server, riverbus_node

RATE = 10_000
_FIGURES = {
    "cpu": ("CPU usage", "cores"),
    "p50": ("median time to the acknowledgement", "ms"),
    "p99": ("99th percentile of the time to the acknowledgement", "ms"),
}


def measure(budget: Budget) -> list[Row]:
    def figures(port: int) -> dict[str, float]:
        sample = Sample()
        with sample.period():
            outcome = generate(budget, publish_ports=[port], adds=1, rate=RATE).must_be_complete()
            if outcome.ack_times is None:
                raise BenchmarkError("nothing was acknowledged in the measured time")
            sample |= {"cpu": outcome.cores, "p50": outcome.ack_times.p50, "p99": outcome.ack_times.p99}
        return sample

    def peer(_: str) -> dict[str, float]:
        with redis_server(is_durable=True) as port:
            return figures(port)

    def ours() -> dict[str, float]:
        with riverbus_node() as node:
            return figures(node.leader)

    pairs = interleave(ours, peer, (DURABLE_REDIS,), budget)
    load = f"1 node appends {RATE:,} entries/s to a stream"
    return [
        pairs.fill(Row("one_node", f"{load}: {text}", unit, DURABLE_REDIS, key, is_more_better=False))
        for key, (text, unit) in _FIGURES.items()
    ]
