"""To its clients, a node with workers is one server: they reach each other, and share one set of limits."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from itertools import batched
from pathlib import Path

import pytest
import pytest_asyncio

from riverbus.conformance.pusher.site import WebClient
from riverbus.conformance.redis.server import Refused
from tests.kit.cluster import Node, running
from tests.kit.half_close import half_closed
from tests.kit.waiting import until
from tests.runtime.pusher.serving import Backend
from tests.runtime.workers.servers import Clients, app, clients_of, hear, join, reload, worker_of

pytestmark = [pytest.mark.full, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Node]:
    async with running(tmp_path_factory.mktemp("workers"), 1, config=app(1), workers=2) as cluster:
        yield cluster.node(1)
        assert "a worker exited" not in cluster.node(1).log_text()


@pytest_asyncio.fixture(loop_scope="module")
async def clients(node: Node) -> AsyncIterator[Clients]:
    async with clients_of(node) as made:
        yield made
    await reload(node, app(1))


async def test_an_event_reaches_pages_streams_and_redis_clients_of_all_workers(clients: Clients) -> None:
    pages, listeners, backend = await clients.pages_of_two_workers(), clients.served(2), await clients.backend()
    for page in pages:
        await join(page, "cache-news")
    for listener in listeners:
        listener("SUBSCRIBE", "1:cache-test-news")
    async with backend.client.stream("GET", "/sse/key1/cache-test-news") as stream:

        async def are_all_counted() -> bool:
            found = await backend.get("/channels/cache-test-news", info="subscription_count")
            return found["subscription_count"] == 5

        await until(are_all_counted, "all subscribers are counted")
        answer = await backend.post("/events", {"name": "said", "channel": "cache-test-news", "data": "hello"})
        assert answer.status_code == 200
        assert await anext(line async for line in stream.aiter_lines() if "hello" in line)
    assert [(await hear(page, "said"))["data"] for page in pages] == ["hello", "hello"]
    assert all("hello" in listener.next()[2] for listener in listeners)
    assert (await backend.get("/channels/cache-test-news", info="cache"))["cache"]["data"] == "hello"
    assert list((await backend.get("/channels"))["channels"]) == ["cache-test-news"]
    assert (await backend.get("/connections"))["connections"] >= 2
    assert (await backend.client.get("/ready")).status_code == 200


async def test_a_worker_answers_the_pipelined_events_of_a_half_closed_backend(clients: Clients) -> None:
    backend = await clients.backend()
    request = Backend(backend.client, backend.app).request("/events", {"name": "a", "channel": "b", "data": "c"})
    responses = await half_closed(("127.0.0.1", clients.node.http_port), request * 16)
    assert responses.count(b"HTTP/1.1 200 ") == 16


async def test_members_of_different_workers_see_each_other_and_the_node_posts_webhooks(clients: Clients) -> None:
    posted: list[tuple[str, str]] = []

    async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        body = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
        posted.extend((each["name"], each["user_id"]) for each in json.loads(body)["events"])
        writer.write(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(take, "127.0.0.1", 0) as hook:
        url = f"http://127.0.0.1:{hook.sockets[0].getsockname()[1]}/"
        await reload(
            clients.node,
            app(2, "client_events = true", 'grace = "0s"', f'webhooks = [{{url = "{url}", events = ["member_*"]}}]'),
        )
        ann, bob = await clients.pages_of_two_workers(2)
        await join(ann, "presence-room", "ann")
        assert json.loads((await join(bob, "presence-room", "bob"))["data"])["presence"]["count"] == 2
        assert "bob" in (await hear(ann, "member_added"))["data"]
        backend = await clients.backend(2)
        assert await backend.get("/channels/presence-test-room/users") == {"users": [{"id": "ann"}, {"id": "bob"}]}
        await bob.say(bob.client_event("presence-room"), bob.unsubscribe("presence-room"))
        assert (await hear(ann, "client-a"))["user_id"] == "bob"
        assert "bob" in (await hear(ann, "member_removed"))["data"]
        await until(lambda: len(posted) >= 3, "the webhook has all")
        assert posted == [("member_added", "ann"), ("member_added", "bob"), ("member_removed", "bob")]


async def test_the_node_keeps_no_descriptor_of_a_client(clients: Clients) -> None:
    before = clients.node.descriptors()
    clients.served(50)
    assert clients.node.descriptors() < before + 5


@pytest.mark.parametrize(("limit", "text"), [("sessions", "clients reached"), ("connections_per_address", "address")])
async def test_the_limit_of_redis_clients_is_the_servers(tmp_path: Path, limit: str, text: str) -> None:
    """It has its own node, because a slow worker of the shared one may still count the clients of the last test."""
    async with running(tmp_path, 1, config=app(1), workers=2) as cluster, clients_of(cluster.node(1)) as clients:
        await reload(clients.node, f"{app(1)}[limits]\n{limit} = 5\n")
        served = clients.served(5)
        for _ in range(4):
            assert text in clients.redis().error()
        served[0]("QUIT")

        def has_room() -> bool:
            client = clients.redis()
            client.send(["PING"])
            return client.wire.read()[0] == "+"

        await until(has_room, "a place is free again")
        assert text in clients.redis().error()
        assert "a worker exited" not in clients.node.log_text()


def is_let_in(page: WebClient) -> bool:
    return page.first["event"] == "pusher:connection_established"


@pytest.mark.parametrize("config", [app(3, "connections = 5"), f"{app(3)}[limits]\nsessions = 5\n"], ids=["app", "all"])
async def test_the_limit_of_pages_is_the_servers(clients: Clients, config: str) -> None:
    await reload(clients.node, config)
    pages = [await clients.page(3) for _ in range(9)]
    assert [is_let_in(page) for page in pages] == [True] * 5 + [False] * 4
    assert len({worker_of(page) for page in pages[:5]}) == 2


async def test_an_apps_rates_are_the_servers(clients: Clients) -> None:
    await reload(clients.node, app(4, "connections_per_second = 3", "events_per_second = 3"))
    began, pages = time.monotonic(), [await clients.page(4) for _ in range(8)]
    assert 3 <= sum(map(is_let_in, pages)) <= 3 * (1 + int(time.monotonic() - began))
    backends = [await clients.backend(4) for _ in range(8)]
    began, event = time.monotonic(), {"name": "a", "channel": "b", "data": "c"}
    codes = [(await backend.post("/events", event)).status_code for backend in backends]
    assert 3 <= codes.count(200) <= 3 * (1 + int(time.monotonic() - began))
    prefix = dict(batched(clients.redis()("BUS.APP", 4), 2, strict=True))["prefix"]
    triggered = []
    for _ in range(8):
        with suppress(Refused):
            triggered.append(clients.redis()("BUS.PUBLISH", f"{prefix}b", "c", "EVENT"))
    assert codes.count(200) + len(triggered) <= 3 * (1 + int(time.monotonic() - began))


async def test_a_user_waits_at_one_worker_for_what_it_has_sent_to_another(clients: Clients) -> None:
    await reload(clients.node, f"{app(1)}[limits]\nuser_commands_per_second = 100\n")
    began, first = time.monotonic(), clients.redis()
    first.send(*[["PING"]] * 150)
    first.some(150)
    second = clients.redis()
    assert [second("PING"), second("PING")] == ["PONG", "PONG"]
    assert time.monotonic() - began >= 0.45, "the budget lacked 50 commands"


async def test_the_memory_of_clients_is_the_servers_and_the_node_warns_of_it(clients: Clients) -> None:
    await reload(clients.node, f'{app(1)}[limits]\nclient_memory = "64MiB"\n')
    writers = [(await asyncio.open_connection("127.0.0.1", clients.node.resp_port))[1] for _ in range(20)]
    try:
        for writer in writers:
            writer.write(b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$6000000\r\n" + bytes(5_000_000))

        async def is_short() -> bool:
            status = await clients.node.status()
            assert status["sessions"]["memory_bytes_max"] == 64 << 20
            is_kept = 0 < status["sessions"]["memory_bytes"] <= 64 << 20 and status["sessions"]["held_back"] > 0
            return is_kept and any("limits.client_memory" in text for text in status["warnings"])

        await until(is_short, "clients are held back")
    finally:
        for writer in writers:
            writer.transport.abort()
