"""A cluster whose disks a test can slow down, stop or fill."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from riverbus import __version__
from tests.faults.preload import Control, built
from tests.kit.cluster import KEEP_EVERYTHING, Cluster, Node, make_cluster, supervised
from tests.kit.waiting import until


@asynccontextmanager
async def with_disks(path: Path, config: str = KEEP_EVERYTHING) -> AsyncIterator[tuple[Cluster, list[Control]]]:
    """Three nodes, and their controls in the same order."""
    cluster = make_cluster(path, config=config)
    library = built(path)
    controls = [Control(library, path / f"node{node.id}.control") for node in cluster.nodes]
    for node, control in zip(cluster.nodes, controls, strict=True):
        node.environment |= control.environment
    async with supervised(cluster):
        for node in cluster.nodes:
            await wait_members_written(node)
        yield cluster, controls
    for control in controls:
        control.close()


async def wait_members_written(node: Node) -> None:
    """Who belongs to the cluster is written by the event loop, which a stuck disk holds: so let that be over."""

    def are_written() -> bool:
        written = b64decode(json.loads((node.data / "identity.json").read_text())["roster"])
        return written.count(__version__.encode()) == 3  # the last that is known of each is its release

    await until(are_written, "identity.json has all members")
