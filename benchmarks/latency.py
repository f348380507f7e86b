"""How long from publish to delivery, at 1,000 and 10,000/s offered to a cluster of three, 100 B: p50, p99?

Open loop: message i is due at i/rate whatever happens to those before it, carries that time, and its latency counts
from it, so a stall is paid by every message that it delays (no coordinated omission). The publisher is at the node that
leads the channel, the subscriber at another. Against NATS JetStream with a stream of three replicas on file, with and
without its fsync, and a push consumer, so that all deliver only what is committed (a core NATS subscriber would get it
before). What NATS had not delivered five seconds after the end is missing from its percentiles, which are then lower
bounds; `details` says so.
"""

from __future__ import annotations

from dataclasses import replace

from benchmarks.harness import BenchmarkError, Budget, Row, Sample, interleave
from benchmarks.load import Outcome, generate
from benchmarks.peers import (
    DELIVERED,
    NATS,
    NATS_SYNCED,
    Cluster,
    nats_cluster,
    push_consumer,
    riverbus_cluster,
)

RATES = (1_000, 10_000)
SIZE = 100
_JETSTREAMS = (NATS_SYNCED, NATS)
_PERCENTILES = {"p50": "Median", "p99": "99th percentile of the"}


def measure(budget: Budget) -> list[Row]:
    details: dict[int, dict[str, object]] = {rate: {} for rate in RATES}

    def figures(system: str, cluster: Cluster, **options: str) -> dict[str, float]:
        sample = Sample()
        for rate in RATES:  # the highest one last: NATS doesn't recover from an overload within seconds
            with sample.period():
                outcome = generate(
                    budget,
                    protocol=cluster.protocol,
                    publish_ports=[cluster.leader],
                    subscribe_ports=cluster.others[:1],
                    subscribers=1,
                    stamps=1,
                    rate=rate,
                    bytes=SIZE,
                    **options,
                )
                if cluster.protocol == "resp":
                    outcome.must_be_complete()
                sample[f"{rate} p50"], sample[f"{rate} p99"] = _percentiles(outcome, details[rate], system)
        return sample

    def peer(name: str) -> dict[str, float]:
        with nats_cluster(name) as cluster:
            push_consumer(cluster)
            return figures(name, cluster, deliver=DELIVERED)

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            return figures("Riverbus", cluster)

    pairs = interleave(ours, peer, _JETSTREAMS, replace(budget, steal_max=100))  # bad seconds count too

    def row(rate: int, percentile: str, peer_name: str) -> Row:
        text = f"{_PERCENTILES[percentile]} time from publish to delivery, at {rate:,} messages/s on 3 nodes"
        made = Row("latency", text, "ms", peer_name, f"{rate} {percentile}", judged="ours", is_more_better=False)
        if (percentile, peer_name) == ("p99", NATS_SYNCED):
            made = replace(made, floor=50, aim=5, details=details[rate])
        return pairs.fill(made)

    return [row(rate, percentile, name) for rate in RATES for percentile in _PERCENTILES for name in _JETSTREAMS]


def _percentiles(outcome: Outcome, details: dict[str, object], system: str) -> tuple[float, float]:
    times = outcome.deliver_times
    if times is None:
        raise BenchmarkError("nothing was delivered in the measured time")
    text = f"{times.p50:.2f}/{times.p99:.2f}/{times.p999:.2f}/{times.max:.2f}"
    if outcome.undelivered:
        text += f" and {outcome.undelivered:,} of {outcome.undelivered + times.count:,} never delivered"
    samples = details.setdefault(f"{system}, p50/p99/p99.9/max in ms", [])
    assert isinstance(samples, list)
    samples.append(text)
    return times.p50, times.p99
