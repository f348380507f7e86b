"""A node that waits for the others says that it does, and what it knows."""

from __future__ import annotations

from pathlib import Path

import pytest

from riverbus import __version__
from tests.kit.cluster import KEEP_EVERYTHING, Node, make_cluster
from tests.kit.waiting import NO_ANSWER, until

pytestmark = pytest.mark.full


async def first_status(node: Node) -> dict[str, object]:
    return await until(node.status, "the node answers", ignoring=NO_ANSWER)


@pytest.mark.timeout(60)
async def test_a_node_alone_says_that_it_starts_and_then_that_it_runs(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, 3, 1, KEEP_EVERYTHING)
    one, *others = cluster.nodes
    try:
        await one.start()
        assert one.process is not None
        starting = await first_status(one)
        assert starting.pop("reasons")
        assert starting == {
            "state": "starting",
            "version": __version__,
            "process": one.process.pid,
            "node": 1,
            "voters": [1, 2, 3],
            "peers_up": [],
            "is_founded": False,
            "ready": False,
            "warnings": [],
        }
        assert (await one.get("/metrics"))[0] == 200
        for node in others:
            await node.start()
        await cluster.wait_ready()
        status = await one.status()
        assert (status["state"], status["node"], len(status["shards"])) == ("running", 1, 1)
    finally:
        await cluster.close()
