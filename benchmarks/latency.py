"""How long from publish to delivery, at 1,000, 10,000 and 50,000/s offered to a cluster of three, 100 B: p50, p99?

Open loop: message i is due at i/rate whatever happens to those before it, carries that time, and its latency counts
from it, so a stall is paid by every message that it delays (no coordinated omission). The publisher is at the node that
leads the channel, the subscriber at another. Against NATS JetStream with a stream of three replicas on file, with and
without its fsync, and a push consumer, so that all deliver only what is committed (a core NATS subscriber would get it
before). What NATS had not delivered five seconds after the end is missing from its percentiles, which are then lower
bounds; `details` says so. The processor time is that of the whole machine without the load generator, so it has the
kernel's work for disks and sockets. A bare relay in C (native/relay.c) shows what the machine asks of any three nodes
that flush.
"""

from __future__ import annotations

from dataclasses import replace

from benchmarks.harness import BenchmarkError, Budget, Row, interleave, processor_time, steal_since
from benchmarks.load import Outcome, generate
from benchmarks.peers import (
    DELIVERED,
    NATS,
    NATS_SYNCED,
    RELAYS,
    Cluster,
    bare_relay,
    nats_cluster,
    push_consumer,
    riverbus_cluster,
)

RATES = (1_000, 10_000, 50_000)
SIZE = 100
PAIRS = 10  # a quarter of an hour, with good minutes and bad ones
USUAL = 10_000  # the rate of the rows that have only one
IN_MEMORY = '[[channel]]\nmatch = "*"\ndurability = "memory"\n'
_JETSTREAMS = (NATS_SYNCED, NATS)
_FORWARDED, _MEMORY = "forwarded", "memory"


def measure(budget: Budget) -> list[Row]:
    details: dict[str, dict[str, object]] = {key: {} for key in (*map(str, RATES), _FORWARDED, _MEMORY)}

    def offer(
        system: str, cluster: Cluster, publish_port: int, key: str, rate: int, **options: str
    ) -> dict[str, float]:
        subscribe_port = cluster.others[1 if publish_port == cluster.others[0] else 0]
        before = processor_time()
        outcome = generate(
            budget,
            protocol=cluster.protocol,
            publish_ports=[publish_port],
            subscribe_ports=[subscribe_port],
            subscribers=1,
            stamps=1,
            rate=rate,
            bytes=SIZE,
            **options,
        )
        if cluster.protocol == "resp":
            outcome.must_be_complete()
        p50, p99 = _percentiles(outcome, details[key], system, steal_since(before))
        return {f"{key} p50": p50, f"{key} p99": p99, f"{key} cores": outcome.cores}

    def peer(name: str) -> dict[str, float]:
        if name in RELAYS:
            with bare_relay(name, SIZE) as relay:
                return offer(name, relay, relay.leader, str(USUAL), USUAL)
        result: dict[str, float] = {}
        with nats_cluster(name) as cluster:
            push_consumer(cluster)
            for rate in RATES:  # the highest one last: NATS doesn't recover from an overload within seconds
                result |= offer(name, cluster, cluster.leader, str(rate), rate, deliver=DELIVERED)
        return result

    def ours() -> dict[str, float]:
        result: dict[str, float] = {}
        with riverbus_cluster() as cluster:
            for rate in RATES:
                result |= offer("Riverbus", cluster, cluster.leader, str(rate), rate)
            result |= offer("Riverbus", cluster, cluster.others[0], _FORWARDED, USUAL)
        with riverbus_cluster(config=IN_MEMORY) as cluster:
            return result | offer("Riverbus", cluster, cluster.leader, _MEMORY, USUAL)

    all_minutes = budget if budget.is_quick else replace(budget, pairs=PAIRS, steal_max=100)
    pairs = interleave(ours, peer, (*_JETSTREAMS, *RELAYS), all_minutes)

    def row(question: str, peer_name: str, key: str, figure: str) -> Row:
        unit = "cores" if figure == "cores" else "ms"
        made = Row("latency", question, unit, peer_name, judged="ours", is_more_better=False)
        return pairs.fill(made, f"{key} {figure}", f"{key if key.isdigit() else USUAL} {figure}")

    rows = []
    for rate in RATES:
        question = f"3 nodes, publish to deliver at {rate:,}/s"
        names = pairs.peers if rate == USUAL else _JETSTREAMS
        rows += [row(f"{question}, p50", name, str(rate), "p50") for name in names]
        synced, as_it_comes = (row(f"{question}, p99", name, str(rate), "p99") for name in _JETSTREAMS)
        synced.floor, synced.aim, synced.details = 25, 5, details[str(rate)]
        rows += [synced, as_it_comes]
    same = f"the same at {USUAL:,}/s"
    rows += [row(f"{same}, processor time of all nodes", name, str(USUAL), "cores") for name in pairs.peers]
    forwarded = row(f"{same}, p99, publisher at a node that doesn't lead", NATS_SYNCED, _FORWARDED, "p99")
    in_memory = row(f"{same}, p50, durability memory", NATS, _MEMORY, "p50")
    forwarded.details, in_memory.details = details[_FORWARDED], details[_MEMORY]
    return [*rows, forwarded, in_memory]


def _percentiles(outcome: Outcome, details: dict[str, object], system: str, steal: float) -> tuple[float, float]:
    times = outcome.deliver_times
    if times is None:
        raise BenchmarkError("nothing was delivered in the measured time")
    text = f"{times.p50:.2f}/{times.p99:.2f}/{times.p999:.2f}/{times.max:.2f}"
    if outcome.undelivered:
        text += f" and {outcome.undelivered:,} of {outcome.undelivered + times.count:,} never"
    samples = details.setdefault(f"{system}, p50/p99/p99.9/max", [])
    assert isinstance(samples, list)
    samples.append(f"{text} (steal {steal:.0f} %)")
    return times.p50, times.p99
