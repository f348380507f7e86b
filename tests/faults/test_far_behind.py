"""A node comes back and lacks more than many appends carry, but too little for a snapshot."""

from __future__ import annotations

from pathlib import Path

import pytest

from riverbus.limits import MIB
from tests.kit.cluster import running

pytestmark = pytest.mark.full


async def test_a_node_that_lacks_many_mebibytes_catches_up_and_its_leader_lives(tmp_path: Path) -> None:
    async with running(tmp_path, shards=1) as cluster:
        away = cluster.node(3)
        await away.kill()
        async with cluster.connect() as bus:
            for _ in range(32):
                await bus.publish("large", bytes(MIB))
        await away.start()
        await away.wait_ready()
        await cluster.wait_converged()
        assert "lost the link" not in away.log_text()
