"""Real nodes, workers and edges serve blocked clients in the same order as one Redis server does."""

import asyncio
from contextlib import ExitStack

import pytest

from riverbus.client.connection import encode_command
from tests.kit.cluster import READY_S, Cluster, make_cluster, supervised
from tests.kit.deadlines import within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.redis_server import redis_server
from tests.kit.waiting import keep_up


async def jobs_received(ports):
    """Blocks a client at each port in turn, pushes numbered jobs one by one, and returns each client's job."""
    with ExitStack() as stack:
        clients = [await asyncio.open_connection("127.0.0.1", port) for port in [ports[0], *ports]]
        for reader, writer in clients:
            stack.callback(writer.close)
            writer.write(encode_command(b"LLEN", b"jobs"))
            assert await reader.readline() == b":0\r\n"
        (lengths, pusher), *waiters = clients
        for _, writer in waiters:
            writer.write(encode_command(b"BLPOP", b"jobs", b"0"))
            await keep_up("the wait", 0.2)
        for number in range(len(waiters)):
            pusher.write(encode_command(b"RPUSH", b"jobs", b"%d" % number))
            await lengths.readline()
        return [int([await reader.readline() for _ in range(5)][-1]) for reader, _ in waiters]


@pytest.mark.needs("redis-server")
@pytest.mark.timeout(90)
async def test_the_client_that_has_waited_longest_receives_the_first_job(tmp_path):
    cluster = make_cluster(tmp_path)
    first, second, third = cluster.nodes
    second.arguments += ["--workers", "1"]
    take_edges(third)
    edge = new_edge(tmp_path, 101, [home_of(third)])
    ports = [each.resp_port for each in (edge, second, first, third)]
    with redis_server(tmp_path) as redis_port:
        async with supervised(Cluster([*cluster.nodes, edge])), within(READY_S):
            expected = await jobs_received([redis_port] * len(ports))
            assert expected == [0, 1, 2, 3]
            assert await jobs_received(ports) == expected
            assert await jobs_received(ports[::-1]) == expected
