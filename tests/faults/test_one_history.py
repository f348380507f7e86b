"""Pipelines at real nodes, workers and edges form one history across keys, as they do on Redis."""

import asyncio
from contextlib import AsyncExitStack, suppress
from itertools import count, permutations
from random import Random
from time import monotonic

import pytest
from redis.asyncio import Connection
from redis.exceptions import ConnectionError as LostConnection
from redis.exceptions import RedisError

from riverbus.sim.order_checker import CounterStep, check_order
from riverbus.sim.order_workload import draw_pipeline
from tests.kit.cluster import make_cluster, running, supervised
from tests.kit.edges import with_edges
from tests.kit.redis_server import redis_server

pytestmark = pytest.mark.full

ROUNDS = 100
KEYS = b"x", b"y"


async def exchange(connection, commands):
    """Sends commands in one piece. Returns their replies, with errors as values."""
    await connection.send_packed_command(connection.pack_commands(commands))
    replies = []
    for _ in commands:
        try:
            replies.append(await connection.read_response())
        except LostConnection:
            raise
        except RedisError as error:
            replies.append(error)
    return replies


async def connected(stack, ports):
    connections = [Connection(port=port, protocol=2) for port in ports]
    for connection in connections:
        await connection.connect()
        stack.push_async_callback(connection.disconnect)
    return connections


async def missed_wakeups(ports):
    """Returns the rounds in which a waiter found no result, while the producer found no waiter."""
    missed = []
    async with AsyncExitStack() as stack:
        waiter, producer = await connected(stack, ports)
        for number in range(ROUNDS):
            waiters, result = f"waiters:{number}", f"result:{number}"
            padding = [("GET", "other")] * (number % 3)  # longer pipelines take another execution path
            waited, produced = await asyncio.gather(
                exchange(waiter, [("SADD", waiters, "ann"), ("GET", result), *padding]),
                exchange(producer, [("SET", result, "done"), ("SMEMBERS", waiters), *padding]),
            )
            assert (waited[0], produced[0]) == (1, b"OK")
            if not waited[1] and not produced[1]:
                missed.append(number)
    return missed


async def random_steps(ports, seed, halfway=None):
    """Runs rounds of random pipelines at all ports. A client whose server is gone sends nothing more."""
    random, numbers, steps = Random(seed), count(), []

    async def send(name, connection):
        requests, sent_at = draw_pipeline(random, KEYS), monotonic()
        with suppress(LostConnection):
            replies = iter(await exchange(connection, [words for each in requests for words in each.commands]))
            for request in requests:
                *_, reply = [next(replies) for _ in request.commands]
                steps.append(CounterStep(name, next(numbers), sent_at, monotonic(), request.accesses(reply)))

    async with AsyncExitStack() as stack:
        connections = await connected(stack, ports)
        for number in range(ROUNDS):
            sending = [send(f"client {at}", each) for at, each in enumerate(connections) if each.is_connected]
            await asyncio.gather(*sending, *([halfway()] if halfway and number == ROUNDS // 2 else []))
    successful = [step for step in steps if step.accesses]
    assert len(successful) > 2 * ROUNDS
    return successful


@pytest.mark.needs("redis-server")
async def test_redis_has_one_history(tmp_path):
    with redis_server(tmp_path) as port:
        assert await missed_wakeups([port, port]) == []
        assert list(check_order(await random_steps([port] * 3, seed=1))) == []


async def test_nodes_have_one_history_while_the_leader_is_killed(tmp_path):
    async with running(tmp_path, config="") as cluster:
        ports = [node.resp_port for node in cluster.nodes]
        assert await missed_wakeups(ports[:2]) == []
        leader = await cluster.busiest_leader()
        assert list(check_order(await random_steps(ports * 2, seed=2, halfway=leader.kill))) == []


async def test_workers_and_edges_have_one_history(tmp_path):
    async with with_edges(tmp_path, config="[node]\nworkers = 1\n") as (cluster, [edge]):
        ports = [edge.resp_port, *[node.resp_port for node in cluster.nodes]]
        assert await missed_wakeups(ports[:2]) == []
        assert list(check_order(await random_steps(ports, seed=3))) == []


async def test_a_read_that_overtakes_a_write_of_another_key_is_found(tmp_path):
    cluster = make_cluster(tmp_path, config="")
    for node in cluster.nodes:
        node.program = "tests.faults.planted_node", "a read overtakes the write of another key"
    async with supervised(cluster):
        ports = [node.resp_port for node in cluster.nodes]
        assert await missed_wakeups(ports[:2])
        assert [each.rule for each in check_order(await random_steps(ports * 2, seed=4))] == ["Q4"]


async def test_a_subscriber_of_any_process_has_an_acknowledged_message_before_it_leaves(tmp_path):
    async with with_edges(tmp_path, config="") as (cluster, [edge]), AsyncExitStack() as stack:
        connections = await connected(stack, [edge.resp_port, *[node.resp_port for node in cluster.nodes]])
        for publisher, subscriber in [*permutations(connections, 2)] * 10:
            await exchange(subscriber, [("SUBSCRIBE", "news")])
            await exchange(publisher, [("PUBLISH", "news", "last")])
            assert await exchange(subscriber, [("UNSUBSCRIBE",)]) == [[b"message", b"news", b"last"]]
            assert await subscriber.read_response() == [b"unsubscribe", b"news", 0]
