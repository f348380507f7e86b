"""Finalizing an upgrade separates streams from channels, unless the unchanged configuration shares them."""

import pytest

from tests.kit.cluster import operate, supervised
from tests.kit.waiting import until
from tests.upgrade.test_rolling_upgrade import THIS, install
from tests.upgrade.test_scripts import cluster_before


async def mixed_length(bus, name):
    await bus.execute("XADD", name, "*", "f", "a")
    await bus.execute("PUBLISH", name, "x")
    return await bus.execute("XLEN", name)


@pytest.mark.long
@pytest.mark.parametrize(("mode", "before", "after"), [("", 2, 1), ("shared", 2, 2), ("apart", 1, 1)])
async def test_an_unchanged_configuration_agrees_and_keeps_its_data(tmp_path, mode, before, after):
    config = f'[history]\nstreams = "{mode}"\n' if mode else ""
    async with supervised(cluster_before(tmp_path, config=config)) as cluster:
        async with cluster.connect() as bus:
            assert await mixed_length(bus, "old") == before
            await bus.execute("XGROUP", "CREATE", "old", "g", "0")
            await bus.execute("PUBLISH", "chat", "hello")
            await bus.execute("BUS.RULE", "SET", "kept", "COUNT", 20_000)
        for node in cluster.nodes:
            await install(THIS, node)
            for status in await cluster.wait_converged():
                assert not {"channel rules", *(f"configuration of node {n}" for n in (1, 2, 3))} & set(
                    status["warnings_by_subject"]
                )
            async with cluster.connect() as bus:
                assert await mixed_length(bus, f"at-{node.id}") == before
        async with cluster.connect() as bus:
            await bus.execute("BUS.RULE", "SET", "kept", "AGE", "30d")
            await operate(cluster.nodes[0], "upgrade", "finalize")
            await cluster.wait_converged()

            async def is_finalized():
                return b"streams" in await bus.execute("BUS.RULE", "GET", "kept")

            await until(is_finalized, "the new format version")
            assert await mixed_length(bus, "new") == after
            assert await mixed_length(bus, "old") == before + after
            assert (
                len((await bus.execute("XREADGROUP", "GROUP", "g", "c", "STREAMS", "old", ">"))[b"old"])
                == before + after
            )
            assert [message.payload for message in await bus.history("chat")] == [b"hello"]
            assert (await bus.execute("BUS.RULE", "GET", "kept"))[b"count"] == 20_000
