"""R1: in peace, every node has the subscriber counts of exactly the members that it is linked to."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from riverbus.core.model.levels import CLUSTER_COUNTS
from riverbus.sim.node import SimNode


def wrong_counts(nodes: Sequence[SimNode]) -> Iterator[str]:
    engines = {node.id: node.engine for node in nodes if node.is_serving and node.engine is not None}
    for node, engine in engines.items():
        peers = engine.members.peers if engine.members.membership.level >= CLUSTER_COUNTS else ()
        true = {
            (peer, space, name, engines[peer].fanout.count_in(space, name))
            for peer in peers
            if peer in engines and engine.links.is_up(peer)
            for space, name in engines[peer].fanout.subscribed()
        }
        remote = engine.fanout.remote
        copied = {
            (peer, space, name, count)
            for peer, tables in remote.tables.items()
            for space, table in tables.items()
            for name, count in table.items()
        }
        if copied != true:
            yield f"node {node} lacks {sorted(true - copied)}, and still counts {sorted(copied - true)}"
        if remote.partial:
            yield f"node {node} waits for counts of {sorted(remote.partial)}"
