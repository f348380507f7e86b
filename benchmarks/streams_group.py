"""How many entries of 100 B a second do four consumers of one group take from a stream and acknowledge?

Each consumer asks for 100 (XREADGROUP COUNT 100 BLOCK), acknowledges them by one XACK and waits for every answer.
The stream is filled beforehand. Against Streams of one redis-server with appendfsync always: both have what was handed
out and acknowledged on disk before they answer, Riverbus on two of its three nodes. All consumers are connected to the
node that leads; then they are dealt over the three nodes.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, Sample, interleave
from benchmarks.labels import DURABLE_REDIS
from benchmarks.load import consume
from benchmarks.peers import CHANNEL, redis_server, riverbus_cluster

CONSUMERS = 4
COUNT = 100
ENTRIES = 200_000
_LEADER, _SPREAD = "leader", "spread"


def measure(budget: Budget) -> list[Row]:
    def rate(figure: str, ports: list[int]) -> float:
        stream = f"{{{CHANNEL}}}.{figure}"  # of the channel's shard
        options = {"consumers": CONSUMERS, "count": COUNT, "bytes": 100, "entries": budget.scaled(ENTRIES)}
        return consume(budget, publish_port=ports[0], consume_ports=ports, stream=stream, **options)

    def figures(ports_by_figure: dict[str, list[int]]) -> Sample:
        sample = Sample()
        for figure, ports in ports_by_figure.items():
            with sample.period():
                sample[figure] = rate(figure, ports)
        return sample

    def peer(_: str) -> dict[str, float]:
        with redis_server(is_durable=True) as port:
            return figures({_LEADER: [port]})

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            return figures({_SPREAD: cluster.all, _LEADER: [cluster.leader]})

    pairs = interleave(ours, peer, (DURABLE_REDIS,), budget)
    text = f"{CONSUMERS} consumers of one group read and acknowledge {COUNT} entries at a time"
    at_leader = Row("streams_group", f"{text}, at the leader of 3 nodes", "entries/s", DURABLE_REDIS, _LEADER, aim=0.5)
    spread = Row("streams_group", f"{text}, spread over 3 nodes", "entries/s", DURABLE_REDIS, _SPREAD)
    return [pairs.fill(at_leader), pairs.fill(spread, peer_figure=_LEADER)]
