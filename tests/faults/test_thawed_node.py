"""A node that continues after a freeze must not execute the commands that its clients have since resent elsewhere."""

import asyncio

import pytest

import riverbus
from riverbus import limits
from riverbus.client.connection import encode_command
from tests.kit.cluster import READY_S, running
from tests.kit.deadlines import within
from tests.kit.waiting import keep_up

pytestmark = pytest.mark.full


async def connected(node):
    reader, writer = await asyncio.open_connection("127.0.0.1", node.resp_port)
    writer.write(encode_command(b"GET", b"k"))
    assert await reader.readline() == b"$-1\r\n"
    return reader, writer


@pytest.mark.timeout(90)
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_only_the_commands_of_clients_that_stayed_are_executed(tmp_path, role):
    async with running(tmp_path) as cluster:
        leader = await cluster.busiest_leader()
        frozen = leader if role == "leader" else next(node for node in cluster.nodes if node is not leader)
        healthy = next(node for node in cluster.nodes if node is not frozen)
        (_, leaving), (replies, staying) = await connected(frozen), await connected(frozen)
        async with riverbus.connect(f"redis://127.0.0.1:{healthy.resp_port}") as bus:
            frozen.pause()
            try:
                await keep_up("the freeze", limits.FROZEN_S)
                leaving.write(encode_command(b"SET", b"k", b"old"))
                staying.write(encode_command(b"INCR", b"count"))
                leaving.close()
                await bus.execute("SET", "k", "new")
            finally:
                frozen.resume()
            async with within(READY_S):
                assert await replies.readline() == b":1\r\n"
                staying.write(encode_command(b"INCR", b"count"))
                assert await replies.readline() == b":2\r\n"
            assert await bus.execute("GET", "k") == b"new"
        staying.close()
