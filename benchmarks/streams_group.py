"""How many entries of 100 B a second do four consumers of one group take from a stream and acknowledge?

Each consumer asks for 100 (XREADGROUP COUNT 100 BLOCK), acknowledges them by one XACK and waits for every answer.
First from a stream that was filled beforehand; then while a publisher keeps adding, 256 in flight, so that XADD is in
the figure too. Against Streams of one redis-server, and of one Valkey, with appendfsync always: all have what was
handed out and acknowledged on disk before they answer, Riverbus on two of its three nodes. All clients are connected
to the node that leads; shown once more with the consumers dealt over the three nodes.
"""

from __future__ import annotations

from benchmarks.harness import Budget, Row, interleave
from benchmarks.load import consume
from benchmarks.peers import CHANNEL, REDIS, VALKEY, redis_server, riverbus_cluster

CONSUMERS = 4
COUNT = 100
ENTRIES = 300_000
BEHIND_MAX = 20_000  # the publisher waits while the group is so many entries behind
_FILLED, _FED, _SPREAD = "filled", "fed", "spread"


def measure(budget: Budget) -> list[Row]:
    def rate(figure: str, ports: list[int], **options: int) -> float:
        stream = f"{{{CHANNEL}}}.{figure}"  # of the channel's shard
        options = {"consumers": CONSUMERS, "count": COUNT, "bytes": 100} | options
        return consume(budget, publish_port=ports[0], consume_ports=ports, stream=stream, **options)

    def figures(port: int) -> dict[str, float]:
        return {
            _FILLED: rate(_FILLED, [port], entries=budget.scaled(ENTRIES)),
            _FED: rate(_FED, [port], entries=BEHIND_MAX, feeds=1),
        }

    def peer(name: str) -> dict[str, float]:
        with redis_server(name, is_durable=True) as port:
            return figures(port)

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            spread = {_SPREAD: rate(_SPREAD, cluster.all, entries=budget.scaled(ENTRIES))}
            return figures(cluster.leader) | spread

    pairs = interleave(ours, peer, (REDIS, VALKEY), budget)
    question = f"3 nodes, {CONSUMERS} consumers of a group, {COUNT} a time, 100 B, stream filled beforehand"
    questions = {_FILLED: question, _FED: "the same, while a publisher adds, 256 in flight"}
    rows = [
        pairs.fill(Row("streams_group", text, "entries/s", name, floor=0.5), figure)
        for figure, text in questions.items()
        for name in pairs.peers
    ]
    spread = Row("streams_group", "the same, filled beforehand, consumers over all nodes", "entries/s", REDIS)
    return [*rows, pairs.fill(spread, _SPREAD, _FILLED)]
