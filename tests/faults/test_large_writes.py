"""The largest values and transactions on real nodes: through workers, to followers, and from the disk after a start."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
import redis

from riverbus.limits import VALUE_BYTES_MAX
from tests.kit.cluster import Node, operate, running
from tests.kit.deadlines import deadline
from tests.kit.waiting import pace

pytestmark = [pytest.mark.full, pytest.mark.long]

VALUE = bytes(range(256)) * (VALUE_BYTES_MAX // 256)


def client_of(node: Node) -> redis.Redis:
    return redis.Redis(port=node.resp_port, protocol=2, socket_timeout=deadline(120), retry=None)


def write_values(client: redis.Redis) -> None:
    assert client.set("string", VALUE)
    assert client.pipeline().hset("hash", "f", VALUE).rpush("list", VALUE).execute() == [1, 1]
    assert client.xadd("stream", {"f": VALUE})
    with pytest.raises(redis.ResponseError, match="the limit is"):
        client.set("string", VALUE + b"x")


def has_values(client: redis.Redis) -> bool:
    found = [client.get("string"), client.hget("hash", "f"), client.lindex("list", 0)]
    client.xgroup_create("stream", "group", "0")  # unlike XRANGE, its read waits for the disk however slow that is
    [[_, [(_, fields)]]] = client.xreadgroup("group", "consumer", {"stream": ">"})
    return [*found, fields[b"f"]] == [VALUE] * 4


async def test_the_largest_values_survive_a_backup_and_a_restart(tmp_path: Path) -> None:
    async with running(tmp_path, count=1, workers=1) as cluster:
        [node] = cluster.nodes
        await asyncio.to_thread(write_values, client_of(node))
        await operate(node, "backup", "save", str(tmp_path / "backup"))  # its snapshot flushes the history
        await node.kill()
        await node.start()
        await node.wait_ready()
        assert await asyncio.to_thread(has_values, client_of(node))


async def test_200000_commands_with_64_mib_are_one_transaction(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        leader = await cluster.busiest_leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        pipeline, onlooker = client_of(follower).pipeline(), client_of(leader)
        for number in range(200_000):
            pipeline.set(b"key:%d" % number, VALUE[:336])
        executed, seen = asyncio.create_task(asyncio.to_thread(pipeline.execute)), set()
        while not executed.done():
            seen.add(await asyncio.to_thread(onlooker.exists, "key:0", "key:199999"))
            await pace(0.05)
        assert await executed == [True] * 200_000
        assert seen <= {0, 2}
        await cluster.wait_converged(60)


MOVE_ALL = """
for _, id in ipairs(redis.call('lrange', KEYS[1], 0, -1)) do
  redis.call('lpop', KEYS[1])
  redis.call('zadd', KEYS[2], id, id)
  redis.call('del', 'task:' .. id)
end
return redis.call('zcard', KEYS[2])
"""


async def test_a_script_moves_a_backlog_of_10000(tmp_path: Path) -> None:
    async with running(tmp_path, count=1) as cluster:
        with client_of(cluster.nodes[0]) as client:
            client.rpush("from", *range(10_000))
            assert await asyncio.to_thread(client.eval, MOVE_ALL, 2, "from", "to") == 10_000
            assert (client.llen("from"), client.zcard("to")) == (0, 10_000)
