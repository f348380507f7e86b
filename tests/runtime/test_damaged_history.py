"""Real nodes with a flipped bit in the files of their history."""

import pytest
from redis import ResponseError
from redis.asyncio import Redis

from tests.kit.cluster import running
from tests.kit.waiting import until

pytestmark = pytest.mark.full

CONFIG = '[limits]\nsnapshot_age = "200ms"\n'


def client_of(node):
    return Redis(port=node.resp_port, host="127.0.0.1", protocol=2)


async def fill_and_damage(node):
    """The node is down afterwards."""

    async def has_snapshot():
        status = await node.status()
        return status["history"]["trees"] and status["shards"][0]["snapshot"] == status["shards"][0]["last"]

    async with client_of(node) as client:
        await client.set("kept", 0)
        await client.xadd("s", {"f": "old"})
        await until(has_snapshot, "a snapshot")
        await client.incr("kept")  # the snapshot's record reaches the disk with it
        await client.get("kept")
    await node.kill()
    for table in node.data.glob("history/*/*.table"):
        data = bytearray(table.read_bytes())
        data[40] ^= 1
        table.write_bytes(data)


async def test_a_lone_node_refuses_what_needs_the_file_and_starts_again(tmp_path):
    async with running(tmp_path, 1, config=CONFIG) as cluster:
        await fill_and_damage(node := cluster.node(1))
        for count in (2, 3):
            await cluster.start()
            await cluster.wait_ready()
            async with client_of(node) as client:
                with pytest.raises(ResponseError, match=rf"can't read its history: cannot read {node.data}/.*\.table"):
                    await client.xadd("s", {"f": "new"})
                assert await client.incr("kept") == count
            assert ".table" in (await node.status())["warnings_by_subject"]["damaged history"]
            await node.kill()


async def test_a_replica_repairs_itself_from_the_others(tmp_path):
    async def is_repaired():
        return (await node.status())["shards"][0]["snapshots_installed"] == 1

    async with running(tmp_path, 3, config=CONFIG) as cluster:
        await fill_and_damage(node := cluster.node(3))
        await node.start()
        await cluster.wait_ready()
        async with client_of(cluster.node(1)) as sound, client_of(node) as repaired:
            await sound.xadd("s", {"f": "new"})
            await until(is_repaired, "the repair")
            assert [fields[b"f"] for _, fields in await repaired.xrange("s")] == [b"old", b"new"]
        assert "damaged history" not in (await node.status())["warnings_by_subject"]
        await cluster.wait_converged()
