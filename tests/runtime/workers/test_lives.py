"""How workers start, stall, die and stop, with real processes."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import ssl
from contextlib import closing
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed

from riverbus.conformance.redis.server import Client, Refused
from tests.kit.cluster import KEEP_EVERYTHING, READY_S, make_cluster, running, supervised
from tests.kit.deadlines import within
from tests.kit.waiting import pace, until
from tests.runtime.certificates import Authority
from tests.runtime.workers.servers import app, clients_of, hear, is_alive, join, reload

pytestmark = pytest.mark.full


def answers(client: Client) -> bool:
    try:
        return client("PING") == "PONG"
    except OSError, Refused:
        return False


async def test_a_dead_worker_is_started_again_until_too_many_have_died(tmp_path: Path) -> None:
    async with running(tmp_path, 1, config="[limits]\nsessions = 4", workers=2) as cluster:
        node = cluster.node(1)
        async with clients_of(node) as clients:
            served, first = clients.served(4), node.workers()
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                os.kill(first[2], number)
            os.kill(first[1], signal.SIGKILL)
            await until(lambda: node.workers()[1] != first[1], "it is started again")
            assert "it received SIGKILL" in node.log_text()
            assert sum(map(answers, served)) == 2
            assert await node.is_ready()
            await node.wait_says('"a worker is ready"', node.log_text().rindex("a worker starts"))
            clients.served(2)  # in the places of its clients
            assert not answers(clients.redis()), "the new worker knows the other's clients"
            assert node.workers()[2] == first[2]

        for deaths in range(2, 6):
            await until(lambda: node.log_text().count("a worker starts") == deaths + 1, "it starts")  # noqa: B023
            os.kill(node.workers()[1], signal.SIGKILL)
        assert await node.wait_exit() == 1
        assert "5 workers exited within a minute; the last was worker 1: it received SIGKILL" in node.log_text()
        assert "Traceback" not in node.log_text()
        assert not is_alive(first[2])


async def test_a_stalled_worker_gets_no_clients_and_workers_die_with_their_node(tmp_path: Path) -> None:
    async with running(tmp_path, 1, workers=2) as cluster:
        node = cluster.node(1)
        workers = node.workers()
        async with clients_of(node) as clients:
            for process in workers.values():
                os.kill(process, signal.SIGSTOP)
            try:

                async def is_unready() -> bool:
                    return (await node.status())["reasons"] == ["no worker is accepting clients"]

                await until(is_unready, "the node knows it")
                waiting = [clients.redis() for _ in range(40)]
                os.kill(workers[2], signal.SIGCONT)
                assert all(map(answers, waiting))
                clients.served(5)
            finally:
                for process in workers.values():
                    os.kill(process, signal.SIGCONT)
        await node.kill()
        await until(lambda: not any(map(is_alive, workers.values())), "the workers are gone")


async def test_workers_do_tls_and_take_new_certificates_and_users(tmp_path: Path) -> None:
    old, new = Authority(tmp_path / "old"), Authority(tmp_path / "new")
    cert, key = old.issue("node")
    config = app(1) + "".join(f'[{name}]\ncert = "{cert}"\nkey = "{key}"\n' for name in ("tls", "http.tls"))
    async with running(tmp_path, 1, config=config, workers=2) as cluster:
        node = cluster.node(1)
        async with clients_of(node, old.client()) as clients:
            staying, pages = clients.served(2), await clients.pages_of_two_workers()
            for page in pages:
                await join(page, "news")
            for path, made in zip((cert, key), new.issue("node"), strict=True):
                path.write_bytes(made.read_bytes())
            await reload(node, config)
            with pytest.raises(ssl.SSLCertVerificationError):
                clients.redis()
            clients.tls = new.client()
            clients.served(2)
            await (await clients.backend()).post("/events", {"name": "said", "channel": "test-news", "data": "hi"})
            assert [(await hear(page, "said"))["data"] for page in pages] == ["hi", "hi"]
            assert all(map(answers, staying))

            await reload(
                node, f'{config}[[user]]\nname = "ann"\npassword = "{"p" * 20}"\nrules = "allchannels +@all"\n'
            )
            for client in (clients.redis(), clients.redis()):
                assert client.error("PUBLISH", "a", "b").startswith("NOAUTH")
                assert client("AUTH", "ann", "p" * 20) == "OK"
        lines = [json.loads(line) for line in node.log_text().splitlines()]
        assert {line.get("worker") for line in lines if "certificate was reloaded" in line["event"]} == {None, 1, 2}
        assert await node.stop() == 0
        assert not any(map(is_alive, node.workers().values()))


@pytest.mark.parametrize("workers", [0, 2])
async def test_with_a_drain_delay_a_node_answers_checks_until_redis_clients_have_left(tmp_path: Path, workers) -> None:
    """HAProxy would take a closed port for a dead node, and cut off the commands of the remaining clients."""
    cluster = make_cluster(tmp_path, 3, config=f'{app(1)}[http]\ndrain_delay = "10ms"\n', workers=0)
    node = cluster.node(1)
    node.arguments[-1] = str(workers)

    async def is_ready() -> bool:
        reader, writer = await asyncio.open_connection("127.0.0.1", node.http_port)
        with closing(writer):
            writer.write(b"GET /ready HTTP/1.1\r\nHost: bus\r\n\r\n")
            return {b"200": True, b"503": False}[(await reader.readline()).split()[1]]

    async with supervised(cluster), clients_of(node) as clients:
        client = clients.redis()
        assert client("MULTI") == "OK"  # a stopping node waits for the end of a transaction
        stopping = asyncio.create_task(node.stop())
        async with within(READY_S):
            while await is_ready():
                await pace(0.05)
        for _ in range(5):
            await pace(0.1)
            assert not await is_ready()
        assert client("EXEC") == []
        assert await stopping == 0


async def test_a_node_that_stops_drains_the_clients_of_its_workers(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, 3, config=f'{KEEP_EVERYTHING}{app(1)}[http]\ndrain = "200ms"\n', workers=0)
    node = cluster.node(1)
    node.arguments[-1] = "2"
    async with supervised(cluster), clients_of(node) as clients, clients_of(cluster.node(2)) as elsewhere:
        told, durable = clients.served(2)
        told("HELLO", 3)
        told("CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "none")
        durable("CLIENT", "SETNAME", "durable:billing")
        durable("SUBSCRIBE", "orders")
        publisher = elsewhere.redis()
        publisher("PUBLISH", "orders", "before")
        assert durable.next() == ["message", "orders", "before"]
        pages = await clients.pages_of_two_workers()

        stopping = asyncio.create_task(node.stop())
        for page in pages:
            assert (await hear(page, "error"))["data"]["code"] == 4200
            with pytest.raises(ConnectionClosed):
                await hear(page, "nothing more")
        assert told.next()[0] == "MOVING"
        assert await stopping == 0
        assert not any(map(is_alive, node.workers().values()))
        assert "a worker exited" not in node.log_text()

        publisher("PUBLISH", "orders", "after")
        durable = elsewhere.redis()
        durable("CLIENT", "SETNAME", "durable:billing")
        durable("SUBSCRIBE", "orders")
        assert durable.next() == ["message", "orders", "after"]
