"""How many entries of 100 B a second do four consumers of one group take from a stream and acknowledge?

Each consumer asks for 100 (XREADGROUP COUNT 100 BLOCK), acknowledges them by one XACK and waits for every answer.
The stream is filled beforehand. Against Streams of one redis-server with appendfsync always: both have what was handed
out and acknowledged on disk before they answer, Riverbus on two of its three nodes. All consumers are connected to the
node that leads; then they are dealt over the three nodes.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, interleave
from benchmarks.load import consume
from benchmarks.peers import CHANNEL, REDIS, redis_server, riverbus_cluster

CONSUMERS = 4
COUNT = 100
ENTRIES = 200_000
_LEADER, _SPREAD = "leader", "spread"


def measure(budget: Budget) -> list[Row]:
    def rate(figure: str, ports: list[int]) -> float:
        stream = f"{{{CHANNEL}}}.{figure}"  # of the channel's shard
        options = {"consumers": CONSUMERS, "count": COUNT, "bytes": 100, "entries": budget.scaled(ENTRIES)}
        return consume(budget, publish_port=ports[0], consume_ports=ports, stream=stream, **options)

    def peer(name: str) -> dict[str, float]:
        with redis_server(name, is_durable=True) as port:
            return {_LEADER: rate(_LEADER, [port])}

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            return {_SPREAD: rate(_SPREAD, cluster.all), _LEADER: rate(_LEADER, [cluster.leader])}

    pairs = interleave(ours, peer, (REDIS,), budget)
    question = f"3 nodes, {CONSUMERS} consumers of a group, {COUNT} a time, 100 B"
    return [
        pairs.fill(Row("streams_group", question, "entries/s", REDIS, aim=0.5), _LEADER),
        pairs.fill(Row("streams_group", f"{question}, over all nodes", "entries/s", REDIS), _SPREAD, _LEADER),
    ]
