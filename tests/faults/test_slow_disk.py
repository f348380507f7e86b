"""One of three disks is slow, or hangs: publishes wait for the other two, and the node with that disk leads no more."""

from __future__ import annotations

import json
from pathlib import Path
from time import monotonic

import pytest

from tests.faults.preload import Control, built
from tests.faults.workload import client_of
from tests.kit.cluster import KEEP_EVERYTHING, Node, make_cluster, supervised

DELAY_S = 0.4


@pytest.mark.timeout(90)
async def test_a_leader_with_a_bad_disk_delays_nobody_and_hands_over(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, 3, 1, KEEP_EVERYTHING)
    library = built(tmp_path)
    controls = {node.id: Control(library, tmp_path / f"node{node.id}.control") for node in cluster.nodes}
    for node in cluster.nodes:
        node.environment = controls[node.id].environment
    async with supervised(cluster):
        leader = await cluster.busiest_leader()
        other = next(node for node in cluster.nodes if node is not leader)

        async def publish(node: Node, seconds: float) -> list[float]:
            """One at a time. How long each of them took."""
            took, until_s = [], monotonic() + seconds
            async with client_of(node) as client:
                while monotonic() < until_s:
                    begun = monotonic()
                    await client.publish("c", "x")
                    took.append(monotonic() - begun)
            return sorted(took)

        controls[leader.id].set_disk(sync_delay_s=DELAY_S)
        took = await publish(leader, 3.0)
        assert took[len(took) * 9 // 10] < DELAY_S / 2, took[-10:]
        print(f"flushes take {DELAY_S * 1000:g} ms more, half of the publishes {took[len(took) // 2] * 1000:.1f} ms")
        controls[leader.id].set_disk(is_stuck=True)
        published = len(took) + len(await publish(other, 5.0))
        leading = await cluster.busiest_leader()
        assert leading is not leader
        code, body = await leader.get("/readyz")
        assert (code, json.loads(body)["reasons"][0]) == (503, "the log's disk does not answer")
        controls[leader.id].heal()
        await leader.wait_ready()
        await cluster.wait_converged()
        async with client_of(leader) as client:
            assert await client.xlen("c") == published
    for control in controls.values():
        control.close()
