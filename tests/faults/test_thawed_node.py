"""A node that continues after a freeze must not execute the commands that its clients have since resent elsewhere."""

import asyncio
import os
import re
import signal
import socket
from contextlib import ExitStack, asynccontextmanager, contextmanager

import pytest

import riverbus
from benchmarks.pages import pusher_request
from riverbus import limits
from riverbus.client.connection import encode_command
from tests.kit.cluster import READY_S, running
from tests.kit.deadlines import within
from tests.kit.edges import with_edges
from tests.kit.waiting import keep_up, until

pytestmark = pytest.mark.full

CROWD = 3 * limits.HTTP_ACCEPTS  # more than one poll accepts


@asynccontextmanager
async def about_to_freeze(path, role):
    """Yields a healthy node, the node or edge whose ports the clients use, and the processes to freeze."""
    if role == "edge":
        async with with_edges(path) as (cluster, [edge]):
            yield cluster.nodes[0], edge, [edge.process.pid]
        return
    async with running(path, workers=1 if "worker" in role else None) as cluster:
        leader = await cluster.busiest_leader()
        front = leader if role == "leader" else next(node for node in cluster.nodes if node is not leader)
        healthy = next(node for node in cluster.nodes if node is not front)
        yield healthy, front, [*front.workers().values()] if role == "worker" else [front.process.pid]


@contextmanager
def frozen(processes):
    try:
        for process in processes:
            os.kill(process, signal.SIGSTOP)
        yield
    finally:
        for process in processes:
            os.kill(process, signal.SIGCONT)


async def connected(stack, port, request, reply):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    stack.callback(writer.close)
    writer.write(request)
    if reply:
        await reader.readuntil(reply)
    return reader, writer


def send_and_leave(port, request):
    with socket.create_connection(("127.0.0.1", port)) as client:
        client.sendall(request)


async def abandoned_count(node):
    _, metrics = await node.get("/metrics")
    return float(re.search(rb'riverbus_dropped_total{.*"commands_abandoned".*} (.+)', metrics)[1])


@pytest.mark.timeout(90)
@pytest.mark.parametrize(
    "role",
    [
        "follower",
        "edge",
        *[pytest.param(each, marks=pytest.mark.variation) for each in ("leader", "worker", "node with a worker")],
    ],
)
async def test_only_the_commands_of_clients_that_stayed_are_executed(tmp_path, role):
    old, count = encode_command(b"SET", b"k", b"old"), encode_command(b"INCR", b"count")
    async with (
        about_to_freeze(tmp_path, role) as (healthy, front, processes),
        riverbus.connect(f"redis://127.0.0.1:{healthy.resp_port}") as bus,
        within(2 * READY_S),
    ):
        with ExitStack() as stack:
            get = (stack, front.resp_port, encode_command(b"GET", b"k"), b"$-1\r\n")
            (_, idle), (_, leaving), (replies, staying) = [await connected(*get) for _ in range(3)]
            _, backend = await connected(stack, front.http_port, pusher_request(0), b"{}")
            abandoning = [] if role == "node with a worker" else [(leaving, old), (backend, pusher_request(1))]
            with frozen(processes):
                await keep_up("the freeze", limits.FROZEN_S)
                for writer, request in abandoning:
                    writer.write(request)
                    writer.close()
                idle.close()
                for _ in range(CROWD):
                    send_and_leave(front.resp_port, old)
                send_and_leave(front.resp_port, b"")  # a health check
                send_and_leave(front.http_port, pusher_request(2))
                staying.write(count)
                late_replies, _ = await connected(stack, front.resp_port, count, None)
                await bus.execute("SET", "k", "new")
                await keep_up("the freeze", 0.05)
            assert {await replies.readline(), await late_replies.readline()} == {b":1\r\n", b":2\r\n"}
            await connected(stack, front.http_port, pusher_request(3), b"{}")

        for _ in range(CROWD):  # these clients do not wait for a reply, and the process is healthy again
            send_and_leave(front.resp_port, count)

        async def is_settled():
            has_all = await bus.execute("GET", "count") == b"%d" % (CROWD + 2)
            return has_all and await abandoned_count(front) >= CROWD + 1 + len(abandoning)

        await until(is_settled, "the new commands are executed, and the abandoned ones are counted")
        assert await bus.execute("GET", "k") == b"new"
        published = str(await bus.execute("XRANGE", "bench0", "-", "+", "CHANNEL"))
        assert re.findall(r"#0+(\d)#", published) == ["0", "3"]
        assert await abandoned_count(front) == CROWD + 1 + len(abandoning)
